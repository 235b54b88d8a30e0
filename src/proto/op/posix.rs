//! What a mount adds to an operation. `docs/design/posix.md` has the rules.

use dfs_core::types::{ETag, FileId};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use std::cell::Cell;

/// The conditions and choices of an [`Op::Posix`](crate::Op::Posix). The default has none.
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
}

thread_local! {
    static IS_NESTED: Cell<bool> = const { Cell::new(false) };
}

/// Decodes a value that must not contain another call of this function. Otherwise a request could
/// nest operations until the decoder's stack overflows.
pub(super) fn not_nested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<T, D::Error> {
    if IS_NESTED.replace(true) {
        return Err(D::Error::custom("operations are nested"));
    }
    let decoded = T::deserialize(input);
    IS_NESTED.set(false);
    decoded
}
