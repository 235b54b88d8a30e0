//! A tagged list of optional fields. Postcard structs cannot grow, so the records that are likely
//! to need more fields end in such a list. An absent field costs nothing.

use crate::values::ids::{ClusterIncarnation, FileVersion, Uid, UploadId};
use crate::values::time::Timestamp;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Tags below this describe a file's content, and are dropped whenever the content changes.
const CONTENT_TAGS_END: u16 = 64;

/// A field that can be stored in [`Extensions`].
pub trait Extension: Serialize + DeserializeOwned {
    /// Identifies the field in all records. Never reused.
    const TAG: u16;
}

/// Optional fields by tag. Fields that this build does not know are kept and passed on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Extensions(BTreeMap<u16, Bytes>);

impl Extensions {
    /// Returns a field, or `None` if it is absent or malformed.
    pub fn get<T: Extension>(&self) -> Option<T> {
        postcard::from_bytes(self.0.get(&T::TAG)?).ok()
    }

    /// Like [`get`](Self::get), and removes the field.
    pub fn take<T: Extension>(&mut self) -> Option<T> {
        postcard::from_bytes(&self.0.remove(&T::TAG)?).ok()
    }

    /// Returns whether a field is present, even if it is malformed.
    pub fn contains<T: Extension>(&self) -> bool {
        self.0.contains_key(&T::TAG)
    }

    /// Adds or replaces a field.
    pub fn set<T: Extension>(&mut self, field: &T) {
        let bytes = postcard::to_vec(field).expect("encoding to memory cannot fail");
        self.0.insert(T::TAG, bytes.into());
    }

    /// Like [`Self::set`], but removes a field that has its default value.
    pub fn set_or_remove<T: Extension + Default + PartialEq>(&mut self, field: &T) {
        if *field == T::default() {
            drop(self.0.remove(&T::TAG))
        } else {
            self.set(field)
        }
    }

    /// Adds or replaces all fields of `other`.
    pub fn extend(&mut self, other: &Extensions) {
        self.0.extend(other.0.clone());
    }

    /// Drops the fields that describe a file's content. Every change of content must call this, or
    /// a condition on an old checksum would still hold.
    pub fn clear_content_fields(&mut self) {
        self.0.retain(|tag, _| *tag >= CONTENT_TAGS_END);
    }

    /// Returns whether there are no fields.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The S3 ETag of a file version or of one part of an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Checksum {
    /// MD5 of the content, or of the parts' MD5s.
    pub md5: [u8; 16],
    /// Number of parts; 0: not a multipart upload.
    pub parts: u16,
}

impl Extension for S3Checksum {
    const TAG: u16 = 1;
}

/// The multipart upload that made a file version, so that completing it again succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultipartUpload(pub UploadId);

impl Extension for MultipartUpload {
    const TAG: u16 = 2;
}

/// The byte ranges, as (start, end), in which a file version differs from its predecessor. Absent:
/// any byte may differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedRanges(pub Vec<(u64, u64)>);

impl Extension for ChangedRanges {
    const TAG: u16 = 3;
}

/// The numbers of a file's versions that were erased out of order, as ascending ranges (start, end)
/// without `end`. Only the current version has this field. The last range may be above that version:
/// its numbers are not used again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasedVersions(pub Vec<(u64, u64)>);

impl Extension for ErasedVersions {
    const TAG: u16 = 4;
}

/// The object of another S3 store, or the file of a backup or a snapshot, that a file version is a copy
/// of. It is the writer's claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedFrom {
    /// Its `Last-Modified`, which S3 shows for the copy too.
    pub modified: Timestamp,
    /// The XXH3-64 of its ETag without quotes. That ETag can be any text. 0: it is no such object.
    pub etag_hash: u64,
}

impl ImportedFrom {
    /// Returns a record that keeps `Last-Modified`, but matches no object of an import's source.
    #[must_use]
    pub fn time_only(modified: Timestamp) -> ImportedFrom {
        ImportedFrom {
            modified,
            etag_hash: 0,
        }
    }
}

impl Extension for ImportedFrom {
    const TAG: u16 = 6;
}

/// The access time, if a client has set one. Reads never change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessTime(pub Timestamp);

impl Extension for AccessTime {
    const TAG: u16 = CONTENT_TAGS_END;
}

/// Names the version at which a file's content was last replaced as a whole. Edits keep it. It is
/// stored only in later versions; see [`FileInfo::generation`](crate::types::FileInfo::generation).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Generation {
    pub version: FileVersion,
    pub incarnation: ClusterIncarnation,
}

impl Extension for Generation {
    const TAG: u16 = 65;
}

/// Says that mounts have started all generations after this version, by `O_TRUNC`. Unlike a put, that
/// changes a file for those who have it open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TruncatedSince(pub FileVersion);

impl Extension for TruncatedSince {
    const TAG: u16 = 69;
}

/// The user against whose quota a version or directory counts instead of its owner's: the one who has
/// written it under a bucket's grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChargedTo(pub Uid);

impl Extension for ChargedTo {
    const TAG: u16 = 68;
}

/// The number of names of a file with hard links: 2 to `LINKS_MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkCount(pub u32);

impl Extension for LinkCount {
    const TAG: u16 = 220;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn unknown_fields_survive_and_content_fields_are_cleared() {
        let newer = codec::encode(&vec![(9u16, vec![1u8]), (900, vec![2, 3])]);
        let mut fields: Extensions = codec::decode(&newer).unwrap();
        assert_eq!(codec::encode(&fields), newer);

        fields.set(&ChangedRanges(vec![(0, 1)]));
        fields.set(&AccessTime(Timestamp::MIN));
        fields.clear_content_fields();
        assert_eq!(fields.get::<ChangedRanges>(), None);
        assert_eq!(fields.get(), Some(AccessTime(Timestamp::MIN)));
        assert_eq!(fields.0.keys().collect::<Vec<_>>(), [&64, &900]);
    }
}
