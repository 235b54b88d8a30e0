//! Pure: how delete markers are stored, and how directories count them and their locked files.
//!
//! A name whose latest version is a delete marker has no entry, but a *marker row*: a row of the
//! trash that is never due. So lookups and listings never meet a marker.
//! A *hidden directory*, which was removed with markers below it, has such a row under a key of its own.

use crate::schema::keys;
use crate::schema::records::{Deleted, DirRecord, Entry, decode};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Extension, FileInfo, Inode, Kind, Name, ShardTime, Usage};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};

/// The sequence number in the key of a marker row, which no deletion reaches.
pub(crate) const MARKER_SEQUENCE: u64 = u64::MAX;
/// The same for the marker row of a hidden directory.
pub(crate) const HIDDEN_DIR_SEQUENCE: u64 = u64::MAX - 1;
/// The due time of a marker row.
pub(crate) const NEVER: ShardTime = ShardTime(u64::MAX);
/// The latest due time of what a user has moved to the trash.
pub(crate) const DUE_MAX: ShardTime = ShardTime(u64::MAX - 1);

/// Returns the key of a name's marker row. It precedes the deletions of that name.
pub(crate) fn marker_key(dir: Inode, name: &Name) -> Bytes {
    keys::deleted(dir, name, MARKER_SEQUENCE)
}

/// Returns the key of a hidden directory's marker row. It follows that of the file with its name.
pub(crate) fn hidden_dir_key(dir: Inode, name: &Name) -> Bytes {
    keys::deleted(dir, name, HIDDEN_DIR_SEQUENCE)
}

/// Returns the entry of the hidden directory with a name.
pub(crate) fn hidden_dir(
    view: &dyn KeyspaceRead,
    dir: Inode,
    name: &Name,
) -> Result<Option<Entry>> {
    let raw = view.get(&hidden_dir_key(dir, name))?;
    raw.map(|raw| Ok(decode::<Deleted>(&raw)?.entry))
        .transpose()
}

/// Returns the sequence number of the marker row for an entry; `None` if it cannot have one.
pub(crate) fn marker_sequence(entry: &Entry) -> Option<u64> {
    match entry {
        Entry::Dir { .. } => Some(HIDDEN_DIR_SEQUENCE),
        _ => (entry.kind() == Kind::DeleteMarker).then_some(MARKER_SEQUENCE),
    }
}

/// Returns whether a key is that of a marker row, of a file or a hidden directory.
pub(crate) fn is_marker_key(key: &[u8]) -> bool {
    let inverted = key.last_chunk().copied().map(u64::from_be_bytes);
    key.starts_with(&[keys::DELETED]) && inverted.is_some_and(|it| !it >= HIDDEN_DIR_SEQUENCE)
}

/// Returns whether a key is that of a row which counts in `Header::deletions`.
pub(crate) fn is_deletion_key(key: &[u8]) -> bool {
    key.starts_with(&[keys::DELETED]) && !is_marker_key(key)
}

/// Why locked versions may be dropped.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bypass {
    /// The caller has asked to bypass governance mode.
    Governance,
    /// They are hidden copies of versions that another shard has.
    Copies,
}

/// Returns whether a version is locked at a shard time, whatever the wall clock shows. That clock can
/// go back, so only this can tell afterwards that a version should not have been removed.
pub(crate) fn is_locked_at(file: &FileInfo, time: ShardTime) -> bool {
    file.has_legal_hold() || file.retention().is_some_and(|it| time < it.elapses)
}

impl Deleted {
    /// Returns whether this is a marker row, of a file or a hidden directory.
    pub fn is_marker(&self) -> bool {
        // A staged tree is not due either while a transaction holds it.
        self.due == NEVER && !self.is_hidden() && marker_sequence(&self.entry).is_some()
    }
}

/// The extension field of a directory that continues its recursive stats. It does not count in the
/// record's own hash, and clients never get it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionStats {
    /// Marker rows, including those of hidden directories.
    pub markers: u64,
    /// Entries and marker rows that have `VersionHistory::may_be_locked`.
    pub locked: u64,
    /// Directories with an administrator's setting.
    pub admin_dirs: u64,
    /// Directories with documents.
    pub buckets: u64,
    /// Directories whose own policy converts cold files.
    pub cold_dirs: u64,
    /// What quotas count beyond the entries: old versions, marker rows and uploads.
    pub unlisted: Usage,
}

impl Extension for VersionStats {
    const TAG: u16 = 201;
}

impl VersionStats {
    /// Returns what an entry or the entry of a marker row adds itself.
    pub(crate) fn of(entry: &Entry) -> VersionStats {
        let is_marker = entry.kind() == Kind::DeleteMarker;
        let name = Usage {
            entries: is_marker.into(),
            ..Usage::ZERO
        };
        VersionStats {
            markers: is_marker.into(),
            unlisted: entry
                .version_charges()
                .fold(name, |sum, (_, usage)| sum + usage),
            locked: entry
                .file()
                .is_some_and(|file| file.history().may_be_locked)
                .into(),
            ..VersionStats::default()
        }
    }

    /// Returns the wrapping sum of two totals.
    pub(crate) fn plus(self, other: VersionStats) -> VersionStats {
        VersionStats {
            markers: self.markers.wrapping_add(other.markers),
            locked: self.locked.wrapping_add(other.locked),
            admin_dirs: self.admin_dirs.wrapping_add(other.admin_dirs),
            buckets: self.buckets.wrapping_add(other.buckets),
            cold_dirs: self.cold_dirs.wrapping_add(other.cold_dirs),
            unlisted: self.unlisted + other.unlisted,
        }
    }

    /// Returns the totals that subtract these.
    pub(crate) fn negated(self) -> VersionStats {
        VersionStats {
            markers: self.markers.wrapping_neg(),
            locked: self.locked.wrapping_neg(),
            admin_dirs: self.admin_dirs.wrapping_neg(),
            buckets: self.buckets.wrapping_neg(),
            cold_dirs: self.cold_dirs.wrapping_neg(),
            unlisted: -self.unlisted,
        }
    }
}

impl DirRecord {
    /// Like [`version_stats`](Self::version_stats), with the directory itself.
    pub(crate) fn tree_stats(&self) -> VersionStats {
        let own = VersionStats {
            admin_dirs: self.settings.has_admin_setting().into(),
            buckets: self.settings.documents.is_some().into(),
            cold_dirs: self.settings.policy.cold().is_some().into(),
            ..VersionStats::default()
        };
        self.version_stats().plus(own)
    }

    /// Returns the totals below the directory in its own shard, without removed subtrees.
    pub fn version_stats(&self) -> VersionStats {
        self.attrs.extensions.get().unwrap_or_default()
    }
}
