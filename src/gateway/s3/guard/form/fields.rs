//! Pure: the fields of a form, and the headers of PutObject that they stand for.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::xml::{Deserialize, Deserializer};
use s3s::{S3Error, S3Result, dto, s3_error};

use super::parts::{TEXT_BYTES_MAX, too_much_text};
use crate::error::not_implemented;
use crate::guard::xml::reject_cdata;
use crate::headers::tags;

/// Stands for the name of the file, in any field.
const FILENAME: &str = "${filename}";

/// The values by their names, which are in lower case. `bucket` is always the bucket of the URL.
pub(super) struct Fields(BTreeMap<String, String>);

impl Fields {
    pub(super) fn new(sent: Vec<(String, String)>, path: &str, bucket: &str) -> S3Result<Fields> {
        let filename = path.rsplit(['/', '\\']).next().unwrap_or_default();
        let mut fields = BTreeMap::new();
        let mut bytes = 0;
        for (name, value) in sent {
            if name.starts_with("x-ignore-") {
                continue;
            }
            let uses = value.matches(FILENAME).count();
            if uses > 0 && filename.is_empty() {
                return Err(invalid(&name, "needs the file's name; choose a file"));
            }
            bytes += value.len() + uses * filename.len();
            if bytes > TEXT_BYTES_MAX {
                return Err(too_much_text());
            }
            if fields.contains_key(&name) {
                return Err(invalid(&name, "occurs twice; send it once"));
            }
            fields.insert(name, value.replace(FILENAME, filename));
        }
        match fields.insert("bucket".into(), bucket.into()) {
            Some(named) if named != bucket => Err(s3_error!(
                AccessDenied,
                "the form is for the bucket {named:?}; send it to that bucket's URL"
            )),
            _ => Ok(Fields(fields)),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns a field that must not be missing or empty.
    pub(super) fn require(&self, name: &str) -> S3Result<&str> {
        let value = self.get(name).filter(|value| !value.is_empty());
        value.ok_or_else(|| invalid(name, "is missing; send it before the file"))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns the headers of the PutObject that the form asks for.
    pub(super) fn to_headers(&self) -> S3Result<HeaderMap> {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.0 {
            // A browser also sends the inputs that were left empty.
            let is_set = !value.is_empty() || name.starts_with("x-amz-meta-");
            let Some(header) = header_of(name)?.filter(|_| is_set) else {
                continue;
            };
            let value = match name.as_str() {
                "tagging" => HeaderValue::from_maybe_shared(tags_of(value.as_bytes())?),
                _ => HeaderValue::from_bytes(value.as_bytes()),
            };
            let parsed = HeaderName::try_from(header).ok().zip(value.ok());
            let (header, value) = parsed.ok_or_else(|| invalid(name, "cannot be a header"))?;
            if headers.insert(header, value).is_some() {
                return Err(invalid(name, "repeats another field; send only one"));
            }
        }
        Ok(headers)
    }
}

/// Returns the header that a field stands for, if any.
fn header_of(field: &str) -> S3Result<Option<&str>> {
    Ok(match field {
        "acl" => Some("x-amz-acl"),
        "tagging" => Some("x-amz-tagging"),
        "x-amz-checksum-algorithm" => Some("x-amz-sdk-checksum-algorithm"),
        "x-amz-algorithm" | "x-amz-credential" | "x-amz-date" | "x-amz-signature" => None,
        // These would select another operation, or another encoding of the body.
        "x-amz-copy-source"
        | "x-amz-content-sha256"
        | "x-amz-decoded-content-length"
        | "x-amz-trailer" => return Err(not_implemented(format_args!("{field} in a form"))),
        _ if field.starts_with("x-minio-") => {
            return Err(not_implemented(format_args!(
                "this extension of MinIO ({field})"
            )));
        }
        "cache-control"
        | "content-disposition"
        | "content-encoding"
        | "content-language"
        | "content-md5"
        | "content-type"
        | "expires"
        | "if-match"
        | "if-none-match" => Some(field),
        _ => field.starts_with("x-amz-").then_some(field),
    })
}

fn tags_of(xml: &[u8]) -> S3Result<bytes::Bytes> {
    reject_cdata(xml)?;
    let mut reader = Deserializer::new(xml);
    let parsed = dto::Tagging::deserialize(&mut reader)
        .and_then(|tagging| reader.expect_eof().map(|()| tagging))
        .map_err(|_| s3_error!(MalformedXML, "the field `tagging` is no Tagging document"))?;
    tags::from_set(parsed.tag_set, tags::OBJECT_TAGS_MAX)
}

pub(super) fn invalid(field: &str, why: &str) -> S3Error {
    s3_error!(InvalidArgument, "the form's field {field:?} {why}")
}
