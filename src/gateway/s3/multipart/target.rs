//! The upload that a request names.
//!
//! An upload id is 32 hexadecimal digits. Its last byte is the label of the checksum scheme, so that
//! UploadPart knows what to compute without asking the cluster.

use crate::context::{Context, not_public};
use crate::key::Key;
use crate::multipart::scheme::Scheme;
use dfs_client::types::UploadId;
use dfs_client::{Error, MultipartRef, Reason};
use hex_simd::AsciiCase;
use s3s::{S3Error, S3Result};

/// A key with a well-formed upload id.
pub(super) struct Target {
    pub key: Key,
    pub upload: MultipartRef,
}

impl Target {
    /// Parses the names in a request. A malformed id is `NoSuchUpload`, like any unknown one.
    pub async fn new(cx: &Context, bucket: &str, key: &str, id: &str) -> S3Result<Target> {
        let key = cx.key(bucket, key)?;
        let bytes = hex_simd::decode_to_vec(id).ok();
        let id = bytes.and_then(|bytes| <[u8; 16]>::try_from(bytes).ok());
        let path = key.path.clone();
        match id.map(UploadId).filter(|_| !key.is_marker) {
            Some(id) => {
                let upload = MultipartRef { path, id };
                Ok(Target { key, upload })
            }
            None if cx.access_key.is_none() => Err(not_public()),
            None => Err(translate(cx, &key, Reason::NoSuchMultipartUpload.at(&path)).await),
        }
    }

    /// Returns the scheme with which the upload was created.
    pub fn scheme(&self) -> Option<Scheme> {
        scheme_of(self.upload.id)
    }

    /// Translates the error of a request about the upload.
    pub async fn error(&self, cx: &Context, error: Error) -> S3Error {
        translate(cx, &self.key, error).await
    }
}

/// Returns an upload id as S3 shows it.
pub(super) fn id_text(id: UploadId) -> String {
    hex_simd::encode_to_string(id.0, AsciiCase::Lower)
}

/// Returns the scheme with which the upload of this id was created.
pub(super) fn scheme_of(id: UploadId) -> Option<Scheme> {
    let [.., label] = id.0;
    Scheme::of_label(label)
}

/// The cluster does not tell a missing upload from a missing bucket.
async fn translate(cx: &Context, key: &Key, error: Error) -> S3Error {
    if error.is(Reason::NoSuchMultipartUpload)
        && let Err(no_bucket) = cx.explain_missing(&key.bucket).await
    {
        return no_bucket;
    }
    key.error(error)
}
