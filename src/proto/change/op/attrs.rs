//! The changes of attributes that an operation can carry.

use bytes::Bytes;
use dfs_core::types::{Gid, MODE_BITS, Timestamp, Uid, Xattrs};
use serde::{Deserialize, Serialize};

/// The attributes to change; the default changes none. Changing the owner or group of a regular
/// file clears its set-id bits before `mode` is applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttrChanges {
    pub mode: ModeChange,
    pub uid: Option<Uid>,
    pub gid: Option<Gid>,
    pub mtime: Option<Timestamp>,
    pub atime: Option<Timestamp>,
    pub xattrs: Option<Box<XattrChange>>,
}

impl AttrChanges {
    /// Returns the change that sets only the mode.
    pub fn mode(mode: u16) -> AttrChanges {
        AttrChanges {
            mode: ModeChange::to(mode),
            ..AttrChanges::default()
        }
    }
}

/// Clears and then sets permission bits, so that `u+x` cannot undo a concurrent `go-w`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeChange {
    pub clear: u16,
    pub set: u16,
}

impl ModeChange {
    /// Returns the change that results in exactly `mode`.
    pub fn to(mode: u16) -> ModeChange {
        ModeChange {
            clear: MODE_BITS,
            set: mode,
        }
    }

    /// Returns the changed mode.
    pub fn apply(self, mode: u16) -> u16 {
        mode & !self.clear | self.set
    }
}

/// A change of extended attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum XattrChange {
    /// Replaces all of them.
    Replace(Xattrs),
    Set {
        name: String,
        value: Bytes,
    },
    /// Rejected if there is no such attribute.
    Remove(String),
}
