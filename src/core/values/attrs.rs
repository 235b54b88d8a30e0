//! The attributes that files and directories have in common.

use crate::values::extensions::Extensions;
use crate::values::ids::{BlobId, FileId, Gid, Uid};
use crate::values::time::Timestamp;
use serde::{Deserialize, Serialize};

/// All POSIX permission bits, including set-user-id, set-group-id and sticky.
pub const MODE_BITS: u16 = 0o7777;
/// The set-user-id and set-group-id bits.
pub const SET_ID_BITS: u16 = 0o6000;

/// The type of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A regular file.
    File,
    Dir,
    Symlink,
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
    /// Marks a file as removed while its versions are kept, as in a versioned S3 bucket.
    DeleteMarker,
}

impl Kind {
    /// Returns the kind as a noun for messages, such as `symbolic link`.
    pub fn noun(self) -> &'static str {
        match self {
            Kind::File => "file",
            Kind::Dir => "directory",
            Kind::Symlink => "symbolic link",
            Kind::Fifo => "FIFO",
            Kind::Socket => "socket",
            Kind::CharDevice => "character device",
            Kind::BlockDevice => "block device",
            Kind::DeleteMarker => "delete marker",
        }
    }
}

/// The attributes of a directory or of one version of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredAttrs", into = "StoredAttrs")]
pub struct Attrs {
    pub id: FileId,
    pub uid: Uid,
    pub gid: Gid,
    /// At most [`MODE_BITS`].
    pub mode: u16,
    /// When the entry was created, by the leader's clock.
    pub created: Timestamp,
    /// When its content or attributes last changed, by the leader's clock.
    pub ctime: Timestamp,
    /// The modification time: what a client has set, or else the time of the last change of its
    /// content or entries. It may go backwards.
    pub mtime: Timestamp,
    /// The record of its [`Xattrs`](crate::types::Xattrs); `None`: it has none.
    pub xattrs: Option<BlobId>,
    pub extensions: Extensions,
}

/// The encoding of [`Attrs`]. A timestamp takes ten bytes, so one that equals the previous one is
/// left out.
#[derive(Serialize, Deserialize)]
struct StoredAttrs {
    id: FileId,
    uid: Uid,
    gid: Gid,
    mode: u16,
    created: Timestamp,
    ctime: Option<Timestamp>,
    mtime: Option<Timestamp>,
    xattrs: Option<BlobId>,
    extensions: Extensions,
}

impl From<Attrs> for StoredAttrs {
    fn from(attrs: Attrs) -> StoredAttrs {
        StoredAttrs {
            id: attrs.id,
            uid: attrs.uid,
            gid: attrs.gid,
            mode: attrs.mode,
            created: attrs.created,
            ctime: (attrs.ctime != attrs.created).then_some(attrs.ctime),
            mtime: (attrs.mtime != attrs.ctime).then_some(attrs.mtime),
            xattrs: attrs.xattrs,
            extensions: attrs.extensions,
        }
    }
}

impl From<StoredAttrs> for Attrs {
    fn from(stored: StoredAttrs) -> Attrs {
        let ctime = stored.ctime.unwrap_or(stored.created);
        Attrs {
            id: stored.id,
            uid: stored.uid,
            gid: stored.gid,
            mode: stored.mode,
            created: stored.created,
            ctime,
            mtime: stored.mtime.unwrap_or(ctime),
            xattrs: stored.xattrs,
            extensions: stored.extensions,
        }
    }
}
