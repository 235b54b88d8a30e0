//! The arguments of a sync.

use crate::download::GetOptions;
use crate::transfer::exclude::Excludes;
use crate::upload::options::PutOptions;

/// Which side of a sync is the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The remote path becomes like the local one.
    Push,
    /// The local path becomes like the remote one.
    Pull,
}

impl Direction {
    /// Converts (local, remote) into (source, target).
    pub(super) fn order<T>(self, local: T, remote: T) -> (T, T) {
        match self {
            Direction::Push => (local, remote),
            Direction::Pull => (remote, local),
        }
    }
}

/// Options for a sync. All flags are off by default.
#[derive(Clone, Debug)]
pub struct SyncOptions {
    /// Also keeps owners, set-id bits, extended attributes and special files, as far as the caller
    /// may set them.
    pub archive: bool,
    /// Removes what the source lacks, and lets files and directories replace each other.
    pub delete: bool,
    /// Reports and counts the changes, but makes none.
    pub dry_run: bool,
    /// Compares the content of files of equal size, even if their modification times are equal.
    pub checksum: bool,
    /// A source that is not a directory goes into the target, which is created if it is missing.
    pub into_dir: bool,
    /// The entries that are neither copied nor removed. Default: none.
    pub excludes: Excludes,
    /// Maximum bytes in flight; one chunk is always allowed. Default: 128 MiB.
    pub window_bytes: u64,
    /// Maximum bytes of content per second. `None`: no limit.
    pub bytes_per_second: Option<u64>,
    /// Directories, large files or batches of small files in flight. Default: 16; 0 counts as 1.
    pub jobs: usize,
}

impl SyncOptions {
    pub(super) fn for_put(&self) -> PutOptions {
        PutOptions {
            archive: self.archive,
            window_bytes: self.window_bytes,
            bytes_per_second: self.bytes_per_second,
            jobs: self.jobs,
            ..PutOptions::default()
        }
    }

    pub(super) fn for_get(&self) -> GetOptions {
        GetOptions {
            archive: self.archive,
            window_bytes: self.window_bytes,
            bytes_per_second: self.bytes_per_second,
            jobs: self.jobs,
            ..GetOptions::default()
        }
    }
}

impl Default for SyncOptions {
    fn default() -> Self {
        SyncOptions {
            archive: false,
            delete: false,
            dry_run: false,
            checksum: false,
            into_dir: false,
            excludes: Excludes::default(),
            window_bytes: PutOptions::default().window_bytes,
            bytes_per_second: None,
            jobs: 16,
        }
    }
}
