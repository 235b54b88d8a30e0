//! Splits a `multipart/form-data` body (RFC 7578) as it arrives. Only the file is unbounded, and it is
//! passed on piece by piece.

use std::ops::RangeInclusive;

use bytes::{Buf, Bytes, BytesMut};
use futures::{Stream, StreamExt};
use memchr::memmem;
use s3s::{S3Error, S3Result, s3_error};

/// The most bytes of a form apart from its file. They are read before the signature is known, so
/// they take no more than the connection's own buffer. AWS allows 20 KB.
pub(super) const TEXT_BYTES_MAX: usize = 64 << 10;
/// The most fields before the file. Each takes more memory than its text.
const FIELDS_MAX: usize = 200;
/// The most bytes of a boundary, by RFC 2046.
const BOUNDARY_BYTES_MAX: usize = 70;

/// A form that is being read.
pub(super) struct Parts {
    body: s3s::Body,
    /// A line break, two hyphens and the boundary.
    delimiter: Bytes,
    /// At most one piece of the body, after what may be the start of a delimiter.
    buffer: BytesMut,
    /// What is left of `TEXT_BYTES_MAX`.
    text_bytes_left: usize,
}

/// What the headers of a part say.
struct Heading {
    /// In lower case.
    name: String,
    filename: String,
}

impl Parts {
    pub(super) fn new(content_type: &str, body: s3s::Body) -> S3Result<Parts> {
        let boundary = parameter(content_type, "multipart/form-data", "boundary")
            .filter(|boundary| (1..=BOUNDARY_BYTES_MAX).contains(&boundary.len()))
            .ok_or_else(|| malformed("Content-Type is not that type with a boundary"))?;
        Ok(Parts {
            body,
            delimiter: format!("\r\n--{boundary}").into(),
            // The first delimiter needs no line break.
            buffer: BytesMut::from("\r\n"),
            text_bytes_left: TEXT_BYTES_MAX,
        })
    }

    /// Reads up to the content of the file. Returns the fields before it, and the file's name.
    pub(super) async fn fields(&mut self) -> S3Result<(Vec<(String, String)>, String)> {
        let delimiter = self.delimiter.clone();
        self.text_before(&delimiter).await?;
        let mut fields = Vec::new();
        while let Some(heading) = self.heading().await? {
            if heading.name == "file" {
                return Ok((fields, heading.filename));
            }
            if fields.len() == FIELDS_MAX {
                return Err(too_much_text());
            }
            fields.push((heading.name, self.text_before(&delimiter).await?));
        }
        Err(not_one_file())
    }

    /// Returns the content of the file. The stream ends without an error only if the file has one of
    /// these sizes and the form is complete.
    pub(super) fn file(self, sizes: RangeInclusive<u64>) -> impl Stream<Item = S3Result<Bytes>> {
        let (min, max) = sizes.into_inner();
        futures::stream::try_unfold((self, 0_u64), move |(mut parts, size)| async move {
            let delimiter = parts.delimiter.clone();
            let Some(piece) = parts.piece_before(&delimiter).await? else {
                if size < min {
                    return Err(s3_error!(
                        EntityTooSmall,
                        "the form's policy needs a file of at least {min} bytes; nothing was stored"
                    ));
                }
                return parts.finish().await.map(|()| None);
            };
            let size = size.saturating_add(piece.len() as u64);
            if size > max {
                return Err(s3_error!(
                    EntityTooLarge,
                    "the form's policy allows a file of at most {max} bytes; nothing was stored"
                ));
            }
            Ok(Some((piece, (parts, size))))
        })
    }

    /// Skips the fields after the file, such as the button, as AWS does.
    async fn finish(mut self) -> S3Result<()> {
        let delimiter = self.delimiter.clone();
        while let Some(heading) = self.heading().await? {
            if heading.name == "file" {
                return Err(not_one_file());
            }
            self.text_before(&delimiter).await?;
        }
        Ok(())
    }

    /// Reads from a delimiter to the content of its part; `None`: it was the last delimiter.
    async fn heading(&mut self) -> S3Result<Option<Heading>> {
        while self.buffer.len() < 2 {
            self.fill().await?;
        }
        if self.buffer.starts_with(b"--") {
            return Ok(None);
        }
        let text = self.text_before(b"\r\n\r\n").await?;
        let mut lines = text.split("\r\n");
        if lines.next().is_some_and(|rest| !rest.trim().is_empty()) {
            return Err(malformed("a part contains the boundary"));
        }
        let mut disposition = "";
        for (name, value) in lines.filter_map(|line| line.split_once(':')) {
            match name.to_ascii_lowercase().as_str() {
                "content-disposition" => disposition = value,
                "content-transfer-encoding" if is_encoded(value) => {
                    return Err(malformed("a part has a Content-Transfer-Encoding"));
                }
                _ => {}
            }
        }
        let name = parameter(disposition, "form-data", "name");
        let name = name.ok_or_else(|| malformed("a part has no name"))?;
        Ok(Some(Heading {
            name: name.to_ascii_lowercase(),
            filename: parameter(disposition, "form-data", "filename").unwrap_or_default(),
        }))
    }

    /// Returns the text before `end`, and skips `end`.
    async fn text_before(&mut self, end: &[u8]) -> S3Result<String> {
        let mut text = Vec::new();
        self.count_text(end.len())?;
        while let Some(piece) = self.piece_before(end).await? {
            self.count_text(piece.len())?;
            text.extend_from_slice(&piece);
        }
        String::from_utf8(text).map_err(|_| malformed("a field other than `file` is not UTF-8"))
    }

    fn count_text(&mut self, bytes: usize) -> S3Result<()> {
        let left = self.text_bytes_left.checked_sub(bytes);
        self.text_bytes_left = left.ok_or_else(too_much_text)?;
        Ok(())
    }

    /// Returns the next bytes before `end`. If there are none, skips `end` and returns `None`.
    async fn piece_before(&mut self, end: &[u8]) -> S3Result<Option<Bytes>> {
        loop {
            let length = match memmem::find(&self.buffer, end) {
                Some(0) => {
                    self.buffer.advance(end.len());
                    return Ok(None);
                }
                Some(length) => length,
                None => self.buffer.len().saturating_sub(end.len() - 1),
            };
            if length > 0 {
                return Ok(Some(self.buffer.split_to(length).freeze()));
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> S3Result<()> {
        // If the connection failed, the guard reports that instead.
        let Some(Ok(bytes)) = self.body.next().await else {
            return Err(malformed("it ends before its last boundary"));
        };
        self.buffer.extend_from_slice(&bytes);
        Ok(())
    }
}

fn is_encoded(transfer_encoding: &str) -> bool {
    let name = transfer_encoding.trim().to_ascii_lowercase();
    !matches!(name.as_str(), "binary" | "8bit" | "7bit")
}

/// Returns a parameter of a header of the form `KIND; NAME=VALUE; NAME="VALUE"`. A backslash escapes
/// only a quote, because browsers do not escape those of a file name.
fn parameter(header: &str, kind: &str, wanted: &str) -> Option<String> {
    let (first, mut rest) = header.split_once(';')?;
    if !first.trim().eq_ignore_ascii_case(kind) {
        return None;
    }
    loop {
        let (name, after) = rest.split_once('=')?;
        let (value, after) = match after.trim_start().strip_prefix('"') {
            Some(quoted) => {
                let mut quotes = quoted.match_indices('"').map(|(at, _)| at);
                quoted.split_at(quotes.find(|at| !quoted[..*at].ends_with('\\'))?)
            }
            None => (after.split(';').next()?.trim(), after),
        };
        if name.trim().eq_ignore_ascii_case(wanted) {
            return Some(value.replace("\\\"", "\""));
        }
        rest = after.split_once(';')?.1;
    }
}

fn malformed(why: &str) -> S3Error {
    s3_error!(
        MalformedPOSTRequest,
        "the body is not multipart/form-data ({why}); nothing was stored"
    )
}

fn not_one_file() -> S3Error {
    s3_error!(
        IncorrectNumberOfFilesInPostRequest,
        "a form needs exactly one field `file`; nothing was stored"
    )
}

pub(super) fn too_much_text() -> S3Error {
    s3_error!(
        MaxPostPreDataLengthExceededError,
        "a form has at most {FIELDS_MAX} fields and {TEXT_BYTES_MAX} bytes apart from the field \
         `file`; nothing was stored"
    )
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, TryStreamExt};
    use http_body::Frame;
    use http_body_util::StreamBody;
    use proptest::prelude::*;

    use super::*;

    fn part(name: &str, content: &str) -> String {
        format!("--bb\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{content}\r\n")
    }

    /// Returns the file of a form that arrives in pieces of this size, or the name of the error.
    fn read(form: &str, piece_bytes: usize, sizes: RangeInclusive<u64>) -> String {
        let frame = |piece| std::io::Result::Ok(Frame::data(Bytes::copy_from_slice(piece)));
        let frames = Vec::from_iter(form.as_bytes().chunks(piece_bytes).map(frame));
        let body = s3s::Body::http_body(StreamBody::new(futures::stream::iter(frames)));
        let reading = async {
            let mut parts = Parts::new("multipart/form-data; boundary=bb", body)?;
            parts.fields().await?;
            parts.file(sizes).try_collect::<Vec<_>>().await
        };
        match reading.now_or_never().unwrap() {
            Ok(pieces) => String::from_utf8(pieces.concat()).unwrap(),
            Err(error) => error.code().as_str().to_owned(),
        }
    }

    #[test]
    fn a_file_ends_without_an_error_only_in_a_complete_form_and_with_an_allowed_size() {
        let form = part("file", "abc") + &part("submit", "") + "--bb--";
        assert_eq!(read(&form, 1, 3..=3), "abc");
        assert_eq!(read(&form, 1, 0..=2), "EntityTooLarge");
        assert_eq!(read(&form, 1, 4..=9), "EntityTooSmall");
        for length in 0..form.len() {
            assert_eq!(read(&form[..length], 7, 0..=9), "MalformedPOSTRequest");
        }
    }

    #[test]
    fn everything_but_the_file_is_bounded() {
        let long = "x".repeat(2 * TEXT_BYTES_MAX);
        for form in [
            long.clone(),
            part(&long, ""),
            part("a", &long),
            part("a", "").repeat(FIELDS_MAX + 1),
            part("file", "") + &part("a", &long),
        ] {
            assert_eq!(read(&form, 999, 0..=9), "MaxPostPreDataLengthExceededError");
        }
    }

    #[test]
    fn a_quoted_parameter_may_contain_what_looks_like_another() {
        let header = r#" form-data; filename="c:\a\"; name=b"; NAME=file"#;
        let get = |name| parameter(header, "form-data", name).unwrap();
        assert_eq!(get("name"), "file");
        assert_eq!(get("filename"), r#"c:\a"; name=b"#);
    }

    proptest! {
        #[test]
        fn a_file_survives_any_split(file in "(\r|\n|-|x|\r\n--b){0,30}", piece_bytes in 1..40_usize) {
            let form = part("key", &file) + &part("file", &file) + "--bb--\r\n";
            prop_assert_eq!(read(&form, piece_bytes, 0..=999), file);
        }
    }
}
