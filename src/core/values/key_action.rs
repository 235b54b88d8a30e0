//! The actions to which an access key can be limited.

use serde::{Deserialize, Serialize};

/// One part of a key's scope. Stored by position: append only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyAction {
    /// Read content, old versions and extended attributes.
    Read,
    /// List, search and watch directories, and read their settings.
    List,
    /// Create and overwrite entries, set their times, tags and extended attributes, and lock them.
    Write,
    /// Remove entries in a way that can be undone.
    Delete,
    /// Erase versions, and bypass the trash.
    Erase,
    /// Change the mode, group or ACL of a file, or publish it.
    Share,
    /// Set retentions and legal holds.
    Retain,
    /// Bypass governance mode, and release legal holds.
    Bypass,
    /// Change the settings, permissions and snapshots of directories and buckets. Without a prefix,
    /// also manage keys and administer the cluster.
    Settings,
}

impl KeyAction {
    /// All of them, in order.
    pub const ALL: [KeyAction; 9] = [
        Self::Read,
        Self::List,
        Self::Write,
        Self::Delete,
        Self::Erase,
        Self::Share,
        Self::Retain,
        Self::Bypass,
        Self::Settings,
    ];

    /// Returns the name that users see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::List => "list",
            Self::Write => "write",
            Self::Delete => "delete",
            Self::Erase => "erase",
            Self::Share => "share",
            Self::Retain => "retain",
            Self::Bypass => "bypass",
            Self::Settings => "settings",
        }
    }
}
