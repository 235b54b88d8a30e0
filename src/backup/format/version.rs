//! Pure: the fields of an entry that S3 and versioned trees add. They have types of their own, because
//! these names are part of the format.

use crate::format::values::{Base64, BlobRef, Hex};
use dfs_client::access::{Acl, CannedAcl, Document, Permissions, Superseded, User};
use dfs_client::{PublicAcl, VersionAttrs};
use dfs_core::limits::HISTORY_VERSIONS_MAX;
use dfs_core::types::{DfsPath, ETag, FileId, Gid, RetentionMode, Timestamp, Uid};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The largest part of a history. One line takes less than half of it.
pub const HISTORY_PART_BYTES_MAX: u32 = 2 << 20;

/// The field `version` of an entry. See [`VersionAttrs`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupVersion {
    #[serde(serialize_with = "write_id", deserialize_with = "read_id")]
    pub id: ETag,
    #[serde(default, skip_serializing_if = "is_false")]
    pub null: bool,
    pub file: FileId,
    author: Uid,
    #[serde(skip_serializing_if = "Option::is_none")]
    charged_to: Option<Uid>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retention: Option<BackupRetention>,
    #[serde(default, skip_serializing_if = "is_false")]
    legal_hold: bool,
    #[serde(default, skip_serializing_if = "is_false")]
    held_by_admin: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    superseded: Option<BackupSuperseded>,
    /// The blobs that list the older versions of the name, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<BlobRef>,
}

/// The field `public` of an entry. See [`PublicAcl`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPublicAcl {
    acl: String,
    bucket: DfsPath,
    key_depth: u16,
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
    admin: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BackupRetention {
    compliance: bool,
    until: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BackupSuperseded {
    closed_dirs: Option<Vec<ClosedDir>>,
    path_hash: Hex<8>,
    #[serde(default, skip_serializing_if = "is_false")]
    was_denied: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClosedDir {
    uid: Uid,
    gid: Gid,
    mode: u16,
    /// As the extended attribute of Linux has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    acl: Option<Base64>,
}

impl BackupVersion {
    /// Returns whether its number and its parts are in range.
    pub(super) fn is_valid(&self) -> bool {
        let is_part = |part: &BlobRef| (1..=HISTORY_PART_BYTES_MAX).contains(&part.len);
        self.id.version.0 > 0
            && self.history.len() <= HISTORY_VERSIONS_MAX as usize
            && self.history.iter().all(is_part)
    }
}

impl From<VersionAttrs> for BackupVersion {
    fn from(version: VersionAttrs) -> BackupVersion {
        let retention = |(mode, until)| BackupRetention {
            compliance: mode == RetentionMode::Compliance,
            until,
        };
        BackupVersion {
            id: version.id,
            null: version.is_null,
            file: version.file,
            author: version.author,
            charged_to: version.charged_to,
            retention: version.retention.map(retention),
            legal_hold: version.legal_hold,
            held_by_admin: version.is_held_by_admin,
            superseded: version.superseded.map(Into::into),
            history: Vec::new(),
        }
    }
}

impl From<&BackupVersion> for VersionAttrs {
    fn from(version: &BackupVersion) -> VersionAttrs {
        let retention = |it: BackupRetention| {
            if it.compliance {
                (RetentionMode::Compliance, it.until)
            } else {
                (RetentionMode::Governance, it.until)
            }
        };
        VersionAttrs {
            id: version.id,
            is_null: version.null,
            file: version.file,
            author: version.author,
            charged_to: version.charged_to,
            retention: version.retention.map(retention),
            legal_hold: version.legal_hold,
            is_held_by_admin: version.held_by_admin,
            superseded: version.superseded.as_ref().map(BackupSuperseded::decode),
        }
    }
}

impl From<Superseded> for BackupSuperseded {
    fn from(record: Superseded) -> BackupSuperseded {
        let encode = |dir: Permissions| ClosedDir {
            uid: dir.uid,
            gid: dir.gid,
            mode: dir.mode,
            acl: (dir.acl).map(|acl| Base64(Acl::of_mode(dir.mode, Some(&acl)).to_xattr().into())),
        };
        BackupSuperseded {
            closed_dirs: (record.closed_dirs).map(|dirs| dirs.into_iter().map(encode).collect()),
            path_hash: Hex(record.path_hash),
            was_denied: record.was_denied,
        }
    }
}

impl BackupSuperseded {
    /// A malformed record admits only the owner, and does not cost its version.
    fn decode(&self) -> Superseded {
        let decode = |dir: &ClosedDir| {
            let acl = dir.acl.as_ref().map(|acl| Acl::from_xattr(&acl.0));
            Some(Permissions {
                uid: dir.uid,
                gid: dir.gid,
                mode: dir.mode,
                acl: acl.transpose().ok()?.and_then(|acl| acl.to_stored()),
            })
        };
        let dirs = self.closed_dirs.as_ref();
        let record = Superseded {
            closed_dirs: dirs.and_then(|dirs| dirs.iter().map(decode).collect()),
            path_hash: self.path_hash.0,
            was_denied: self.was_denied,
        };
        if record.is_within_limit() {
            record
        } else {
            Superseded::CLOSED
        }
    }
}

impl From<PublicAcl> for BackupPublicAcl {
    fn from(public: PublicAcl) -> BackupPublicAcl {
        BackupPublicAcl {
            acl: public.acl.name().into(),
            bucket: public.bucket,
            key_depth: public.key_depth,
            uid: public.author.uid,
            gid: public.author.gid,
            groups: public.author.groups,
            admin: public.author.admin,
        }
    }
}

impl BackupPublicAcl {
    /// Returns whether its author has no more groups than a cluster stores.
    pub(super) fn is_valid(&self) -> bool {
        self.groups.len() <= Document::AUTHOR_GROUPS_MAX
    }

    /// Returns `None` for an unknown ACL, which leaves the object private.
    pub fn decode(self) -> Option<PublicAcl> {
        Some(PublicAcl {
            acl: CannedAcl::named(&self.acl)?,
            author: User {
                uid: self.uid,
                gid: self.gid,
                groups: self.groups,
                admin: self.admin,
            },
            bucket: self.bucket,
            key_depth: self.key_depth,
        })
    }
}

fn write_id<S: Serializer>(id: &ETag, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(id)
}

fn read_id<'de, D: Deserializer<'de>>(from: D) -> Result<ETag, D::Error> {
    ETag::parse(<&str>::deserialize(from)?).ok_or_else(|| D::Error::custom("invalid version id"))
}

fn is_false(flag: &bool) -> bool {
    !flag
}
