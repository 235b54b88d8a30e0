//! Replaces the signatures of the chunks and the trailer of a body in the encoding `aws-chunked`. Each
//! covers the one before it. `guard/chunks.rs` has checked the framing, and bounded the chunks.

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use memchr::memmem;
use s3s::Body;

use super::signer::{Signers, sha256_hex};

/// The length of a signature in hexadecimal.
const TAG_BYTES: usize = 64;
const CRLF: &[u8] = b"\r\n";
const TRAILER_SIGNATURE: &str = "x-amz-trailer-signature";
/// The most bytes after the last chunk, as in s3s.
const TRAILER_BYTES_MAX: usize = 16 << 10;

/// Returns the body with new signatures. `sent` and `new` are those of the request's head.
pub(super) fn sign_again(body: Body, signers: Signers, sent: String, new: String) -> Body {
    let chain = Chain {
        signers,
        sent,
        new,
        pending: BytesMut::new(),
        is_in_trailer: false,
    };
    let pieces = stream::unfold(Some((body, chain)), |state| async move {
        let (mut body, mut chain) = state?;
        loop {
            if let Some(chunk) = chain.next_chunk() {
                return Some((Ok(Frame::data(chunk)), Some((body, chain))));
            }
            // s3s rejects such a trailer.
            if chain.is_in_trailer && chain.pending.len() > TRAILER_BYTES_MAX {
                return Some((Ok(Frame::data(chain.pending.freeze())), None));
            }
            match body.next().await {
                Some(Ok(bytes)) => chain.pending.extend_from_slice(&bytes),
                Some(Err(error)) => return Some((Err(error), None)),
                None => return Some((Ok(Frame::data(chain.trailer())), None)),
            }
        }
    });
    Body::http_body_unsync(StreamBody::new(pieces))
}

struct Chain {
    signers: Signers,
    /// The latest signature, as the client has sent it and as s3s gets it.
    sent: String,
    new: String,
    /// What has arrived and is not passed on yet.
    pending: BytesMut,
    is_in_trailer: bool,
}

impl Chain {
    /// Returns the next chunk with its line, once all of it has arrived.
    fn next_chunk(&mut self) -> Option<Bytes> {
        let line_end = memmem::find(&self.pending, CRLF).filter(|_| !self.is_in_trailer)?;
        let digits = self.pending[..line_end]
            .split(|byte| *byte == b';')
            .next()?;
        let size = usize::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
        let start = line_end + CRLF.len();
        let data = self.pending.get(start..start.checked_add(size)?)?;
        let end = if size == 0 {
            start
        } else {
            start + size + CRLF.len()
        };
        if self.pending.len() < end {
            return None;
        }
        let hashes = format!("{}\n{}", sha256_hex(b""), sha256_hex(data));
        self.is_in_trailer = size == 0;
        self.replace("AWS4-HMAC-SHA256-PAYLOAD", &hashes, line_end);
        Some(self.pending.split_to(end).freeze())
    }

    /// Returns the rest of a body that has ended.
    fn trailer(mut self) -> Bytes {
        let text = String::from_utf8_lossy(&self.pending).into_owned();
        let mut fields = Vec::new();
        let mut tag_end = 0;
        for (name, value) in text.lines().filter_map(|line| line.split_once(':')) {
            let name = name.to_ascii_lowercase();
            let value = value.trim();
            if name == TRAILER_SIGNATURE {
                tag_end =
                    memmem::rfind(&self.pending, value.as_bytes()).map_or(0, |at| at + value.len());
            } else {
                fields.push((name, value));
            }
        }
        fields.sort();
        let lines = fields
            .iter()
            .map(|(name, value)| format!("{name}:{value}\n"));
        let hash = sha256_hex(String::from_iter(lines).as_bytes());
        self.replace("AWS4-HMAC-SHA256-TRAILER", &hash, tag_end);
        self.pending.freeze()
    }

    /// Replaces the signature that ends at `tag_end` of the pending bytes, if it is right.
    fn replace(&mut self, algorithm: &str, hashes: &str, tag_end: usize) {
        let tag = &mut self.pending[tag_end.saturating_sub(TAG_BYTES)..tag_end];
        if self
            .signers
            .sent
            .verifies(algorithm, &format!("{}\n{hashes}", self.sent), tag)
        {
            self.sent = String::from_utf8_lossy(tag).into_owned();
            self.new = self
                .signers
                .new
                .sign(algorithm, &format!("{}\n{hashes}", self.new));
            tag.copy_from_slice(self.new.as_bytes());
        }
    }
}
