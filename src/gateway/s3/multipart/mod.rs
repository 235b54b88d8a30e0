//! Multipart uploads. The shard of the key holds the upload and its parts, so each request may reach
//! another node. `docs/design/interfaces/s3.md` has the design.
//!
//! - `upload`: CreateMultipartUpload, UploadPart, UploadPartCopy and AbortMultipartUpload.
//! - `complete`: CompleteMultipartUpload.
//! - `list`: ListParts and ListMultipartUploads.
//! - `target`: the upload that a request names.
//! - `layout`: the sizes and checksums of the parts of a completed object.
//! - `scheme`: how the checksum of an object follows from those of its parts.

mod complete;
mod layout;
mod list;
mod scheme;
mod target;
mod upload;

pub(crate) use complete::complete_multipart_upload;
pub(crate) use layout::{StoredPart, parts_of, record as record_parts};
pub(crate) use list::{list_multipart_uploads, list_parts};
pub(crate) use upload::{
    abort_multipart_upload, create_multipart_upload, upload_part, upload_part_copy,
};
