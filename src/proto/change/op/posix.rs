//! What a mount adds to an operation. `docs/design/interfaces/mount.md` has the rules.

use dfs_core::types::{ETag, FileId, Gid, Uid};
use serde::{Deserialize, Serialize};

/// The conditions and choices of an operation that runs as a system call. The default has none.
///
/// If the operation expects any id, here or in its precondition, and its path does not lead there,
/// it is rejected with `Reason::StalePath`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PosixOptions {
    /// The directory that must hold the name; of a rename, the source.
    pub dir: Option<FileId>,
    /// The directory that must hold the target of a rename.
    pub to_dir: Option<FileId>,
    /// What the name must refer to; of a rename, the source. `None`: the file that the
    /// precondition names, if it names one.
    pub entry: Option<FileId>,
    /// What the target of a rename must refer to.
    pub to_entry: Option<FileId>,
    /// A write that sends the entire content continues the file's generation, as an edit does.
    pub keeps_generation: bool,
    /// An earlier version that a write drops from the history. Ignored unless the caller wrote it
    /// within the last hour, and it is empty or of the new version's generation.
    pub discards: Option<ETag>,
    /// The times to set are the present, as in `utimensat(2)` without times. Write permission then
    /// suffices, but a user who is not the owner gets the leader's time.
    pub touch: bool,
    /// The sender is a command. Unlike a mount, it may write below a default retention.
    pub is_command: bool,
    /// The mode, owner and group that the entry must have, or else `Reason::PermissionsChanged`.
    pub permissions: Option<(u16, Uid, Gid)>,
}

impl PosixOptions {
    /// Returns the options for a command that expects a name to be in `dir`.
    pub fn for_command(dir: Option<FileId>) -> PosixOptions {
        PosixOptions {
            dir,
            is_command: true,
            ..PosixOptions::default()
        }
    }
}
