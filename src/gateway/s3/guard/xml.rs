//! Pure: the checks of an XML body that s3s lacks.

use http::{HeaderMap, Method};
use s3s::S3Result;

use super::query::Query;
use crate::body::Checks;
use crate::error::not_implemented;

/// Begins a CDATA section. s3s drops its text; see `findings/s3s-cdata.sh`.
const CDATA_START: [u8; 3] = *b"<![";

/// s3s parses XML without comparing it with its digests, and drops some of its text.
pub(super) struct XmlChecks {
    digests: Checks,
    /// The bytes that arrived last.
    recent: [u8; 3],
}

impl XmlChecks {
    /// Returns `None` unless the request's body is XML that names keys, parts or tags.
    pub(super) fn of(
        method: &Method,
        query: &Query<'_>,
        headers: &HeaderMap,
    ) -> Option<S3Result<XmlChecks>> {
        let digests = if query.has("delete") || query.has("tagging") {
            Checks::new(headers, None)
        } else if method == Method::POST && query.has("uploadId") {
            // The other checksums of CompleteMultipartUpload are those of the object.
            let md5 = headers.iter().filter(|(name, _)| *name == "content-md5");
            let md5 = md5.map(|(name, value)| (name.clone(), value.clone()));
            Checks::new(&HeaderMap::from_iter(md5), None)
        } else {
            return None;
        };
        let recent = [0; 3];
        Some(digests.map(|digests| XmlChecks { digests, recent }))
    }

    /// Takes the next bytes. Fails with 501 at a CDATA section.
    pub(super) fn update(&mut self, bytes: &[u8]) -> S3Result<()> {
        self.digests.update(bytes);
        for byte in bytes {
            self.recent = [self.recent[1], self.recent[2], *byte];
            if self.recent == CDATA_START {
                return Err(not_implemented("CDATA sections (escape the text instead)"));
            }
        }
        Ok(())
    }

    /// Compares the digests after the last byte.
    pub(super) fn finish(self) -> S3Result<()> {
        self.digests.finish(&HeaderMap::new()).map(drop)
    }
}
