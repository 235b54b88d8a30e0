//! Pure: the rows of a multipart upload. They are [`Upload`] records, so whatever moves, counts or
//! checks the uploads of a directory handles them too. An extension field holds what they add.
//!
//! ```text
//! 08, directory, name, 00, upload id, part number u16    a part, with its pages
//! 08, directory, name, 00, upload id, ff ff              the upload itself, without pages
//! ```
//!
//! 1. The operations of ordinary uploads cannot name these rows, because their keys are longer.
//! 2. A part never exists without its upload's row. That row sorts last, so a purge drops it last.
//! 3. Only the upload's row expires. The parts are dropped with it.

use crate::schema::keys;
use crate::schema::records::Upload;
use crate::schema::reject::corrupt_record;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Extension, Inode, Name, Timestamp, UploadId, Xattrs};
use dfs_proto::{PartDigests, PartInfo};
use serde::{Deserialize, Serialize};

/// The number in the key of the upload's own row.
const UPLOAD_NUMBER: u16 = u16::MAX;

/// The extension field of a multipart upload's own row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadDetails {
    /// By the leader's clock.
    pub created: Timestamp,
    pub xattrs: Xattrs,
}

impl Extension for UploadDetails {
    const TAG: u16 = 80;
}

/// The extension field of a part's row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartDetails {
    /// By the leader's clock.
    pub modified: Timestamp,
    pub digests: PartDigests,
}

impl Extension for PartDetails {
    const TAG: u16 = 81;
}

/// The keys of one multipart upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MultipartKeys {
    /// What all of them start with.
    prefix: Bytes,
}

impl MultipartKeys {
    /// Returns the keys of the upload `id` for a name in a directory.
    pub fn new(dir: Inode, name: &Name, id: UploadId) -> MultipartKeys {
        let prefix = keys::upload(dir, name, id);
        MultipartKeys { prefix }
    }

    /// Parses a key of the uploads table. Returns `None` for that of an ordinary upload; else the
    /// upload's keys, its id, and the part's number unless the row is the upload's own.
    pub fn parse(key: &[u8]) -> Option<(MultipartKeys, UploadId, Option<u16>)> {
        let after_dir = key.get(1 + size_of::<Inode>()..)?;
        let name_len = after_dir.iter().position(|byte| *byte == 0)?;
        let (id, number) = after_dir[name_len + 1..].split_first_chunk()?;
        let number = u16::from_be_bytes(number.try_into().ok()?);
        let prefix = Bytes::copy_from_slice(&key[..key.len() - size_of::<u16>()]);
        let part = (number != UPLOAD_NUMBER).then_some(number);
        Some((MultipartKeys { prefix }, UploadId(*id), part))
    }

    /// Returns the key of a part.
    pub fn part(&self, number: u16) -> Bytes {
        [&self.prefix[..], &number.to_be_bytes()].concat().into()
    }

    /// Returns the key of the upload's own row, which ends the range of the parts.
    pub fn upload(&self) -> Bytes {
        self.part(UPLOAD_NUMBER)
    }
}

impl Upload {
    /// Returns the details of a multipart upload's own row.
    ///
    /// # Errors
    /// `corrupt` if it has none.
    pub fn details(&self) -> Result<UploadDetails> {
        let details = self.extensions.get();
        details.ok_or_else(|| corrupt_record("a multipart upload has no details"))
    }

    /// Describes the part whose row this is.
    ///
    /// # Errors
    /// `corrupt` unless the key and the row are those of a part.
    pub fn part_info(&self, key: &[u8]) -> Result<PartInfo> {
        let number = MultipartKeys::parse(key).and_then(|(.., number)| number);
        let found = number.zip(self.extensions.get::<PartDetails>());
        let (number, details) = found.ok_or_else(|| corrupt_record("a part has no details"))?;
        Ok(PartInfo {
            number,
            size: self.size,
            digests: details.digests,
            modified: details.modified,
        })
    }
}
