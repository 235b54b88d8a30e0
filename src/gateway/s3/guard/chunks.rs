//! Pure: bounds the chunks of the encoding `aws-chunked`, because s3s holds a whole chunk in memory.
//! Some SDKs send an entire object as one unsigned chunk, so those are cut into the pieces in which
//! they arrive. A signed chunk cannot be cut, and has a limit instead.
//!
//! ```text
//! SIZE[;chunk-signature=HEX] CRLF DATA CRLF  ...  0[;chunk-signature=HEX] CRLF TRAILERS
//! ```

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use s3s::{S3Error, S3Result, s3_error};

/// The most bytes of a signed chunk. SDKs send 64 to 128 KiB.
const SIGNED_CHUNK_BYTES_MAX: u64 = 4 << 20;

/// The most bytes of the line before a chunk. With a signature it has under 100.
const LINE_BYTES_MAX: usize = 256;

/// The most digits of a chunk's size. s3s reads no more, and must find the same chunks.
const SIZE_DIGITS_MAX: usize = 8;
const CRLF: &[u8] = b"\r\n";

/// Follows the framing of one body.
pub(super) struct Chunks {
    is_signed: bool,
    state: State,
    /// The size of the latest signed chunk, until it is taken.
    announced: Option<u64>,
}

enum State {
    /// In the line before a chunk, of which these bytes have arrived.
    Line(Vec<u8>),
    Data {
        remaining: u64,
    },
    /// After the data; these bytes must follow.
    End(&'static [u8]),
    /// After the last chunk. s3s bounds the rest.
    Trailers,
}

impl Chunks {
    pub(super) fn new(is_signed: bool) -> Chunks {
        Chunks {
            is_signed,
            state: State::Line(Vec::new()),
            announced: None,
        }
    }

    /// Returns the size of the current signed chunk, if it has started since the last call.
    pub(super) fn take_announced(&mut self) -> Option<u64> {
        self.announced.take()
    }

    /// Takes the next bytes of the body, and adds those for s3s to `out`.
    pub(super) fn push(&mut self, mut bytes: Bytes, out: &mut VecDeque<Bytes>) -> S3Result<()> {
        let whole = self.is_signed.then(|| bytes.clone());
        let mut emit = |piece: Bytes| {
            if whole.is_none() {
                out.push_back(piece);
            }
        };
        while !bytes.is_empty() {
            match &mut self.state {
                State::Line(line) => {
                    line.push(bytes.get_u8());
                    if let Some(line) = line.strip_suffix(CRLF) {
                        let size = size_of_chunk(line, self.is_signed)?;
                        self.announced = self.is_signed.then_some(size);
                        self.state = match size {
                            0 => {
                                emit(Bytes::from_static(b"0\r\n"));
                                State::Trailers
                            }
                            remaining => State::Data { remaining },
                        };
                    } else if line.len() > LINE_BYTES_MAX {
                        return Err(malformed());
                    }
                }
                State::Data { remaining } => {
                    let piece = bytes.split_to((*remaining).min(bytes.len() as u64) as usize);
                    *remaining -= piece.len() as u64;
                    emit(format!("{:x}\r\n", piece.len()).into());
                    emit(piece);
                    emit(Bytes::from_static(CRLF));
                    if *remaining == 0 {
                        self.state = State::End(CRLF);
                    }
                }
                State::End(expected) => {
                    self.state = match expected.strip_prefix(&[bytes.get_u8()]) {
                        Some([]) => State::Line(Vec::new()),
                        Some(rest) => State::End(rest),
                        None => return Err(malformed()),
                    };
                }
                State::Trailers => emit(std::mem::take(&mut bytes)),
            }
        }
        out.extend(whole);
        Ok(())
    }

    /// Fails unless the last chunk has arrived.
    pub(super) fn finish(&self) -> S3Result<()> {
        match self.state {
            State::Trailers => Ok(()),
            _ => Err(s3_error!(
                IncompleteBody,
                "the body ends before its last chunk; nothing was stored"
            )),
        }
    }
}

fn size_of_chunk(line: &[u8], is_signed: bool) -> S3Result<u64> {
    let digits = line.split(|byte| *byte == b';').next().unwrap_or_default();
    if is_signed && digits.len() > SIZE_DIGITS_MAX {
        return Err(malformed());
    }
    let digits = str::from_utf8(digits).map_err(|_| malformed())?;
    let size = u64::from_str_radix(digits, 16).map_err(|_| malformed())?;
    if is_signed && size > SIGNED_CHUNK_BYTES_MAX {
        return Err(s3_error!(
            InvalidRequest,
            "a signed chunk has {size} bytes; send chunks of at most {SIGNED_CHUNK_BYTES_MAX}"
        ));
    }
    Ok(size)
}

fn malformed() -> S3Error {
    s3_error!(
        IncompleteBody,
        "the encoding aws-chunked is malformed; nothing was stored"
    )
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn encode(chunks: &[Vec<u8>]) -> Vec<u8> {
        let mut body = Vec::new();
        for chunk in chunks {
            body.extend(format!("{:x}\r\n", chunk.len()).bytes());
            body.extend(chunk.iter().chain(CRLF));
        }
        body.extend(b"0\r\nname:value\r\n\r\n");
        body
    }

    /// Returns the chunks of a body that `encode` could have written.
    fn decode(mut body: &[u8]) -> Vec<Vec<u8>> {
        let mut chunks = Vec::new();
        loop {
            let end = body.iter().position(|byte| *byte == b'\r').unwrap();
            let size = size_of_chunk(&body[..end], false).unwrap() as usize;
            if size == 0 {
                return chunks;
            }
            chunks.push(body[end + 2..][..size].to_vec());
            body = &body[end + size + 4..];
        }
    }

    fn pass(body: &[u8], piece: usize, is_signed: bool) -> S3Result<Vec<u8>> {
        let mut chunks = Chunks::new(is_signed);
        let mut out = VecDeque::new();
        for piece in body.chunks(piece) {
            chunks.push(Bytes::copy_from_slice(piece), &mut out)?;
        }
        chunks.finish()?;
        Ok(out.into_iter().flatten().collect())
    }

    proptest! {
        #[test]
        fn unsigned_chunks_are_cut_and_signed_ones_unchanged(
            chunks in vec(vec(any::<u8>(), 1..40), 0..5),
            piece in 1..30_usize,
        ) {
            let body = encode(&chunks);
            prop_assert_eq!(&pass(&body, piece, true).unwrap(), &body);
            let out = pass(&body, piece, false).unwrap();
            let cut = decode(&out);
            prop_assert_eq!(encode(&cut), out);
            prop_assert_eq!(cut.concat(), chunks.concat());
            prop_assert!(cut.iter().all(|chunk| chunk.len() <= piece));
        }

        #[test]
        fn a_body_without_its_last_chunk_is_rejected(body in "[1-3\r\n;x]{0,30}", is_signed: bool) {
            prop_assert!(pass(body.as_bytes(), 3, is_signed).is_err());
        }
    }

    #[test]
    fn only_a_signed_chunk_is_announced_and_only_once() {
        for is_signed in [true, false] {
            let mut chunks = Chunks::new(is_signed);
            let mut announced = |piece: &'static str| {
                chunks.push(piece.into(), &mut VecDeque::new()).unwrap();
                chunks.take_announced()
            };
            assert_eq!(announced("1\r\na\r\n3\r\na"), is_signed.then_some(3));
            assert_eq!(announced("bc\r\n0"), None);
            assert_eq!(announced("\r\n"), is_signed.then_some(0));
        }
    }

    #[test]
    fn a_signed_chunk_has_a_limit() {
        let line = format!("{:x}", SIGNED_CHUNK_BYTES_MAX + 1);
        assert!(size_of_chunk(line.as_bytes(), true).is_err());
        assert!(size_of_chunk(line.as_bytes(), false).is_ok());
    }
}
