//! What a walk yields.

use crate::tree::entry::Pair;
use dfs_core::error::{Error, Result};
use futures::future::BoxFuture;

/// An event of a walk.
pub(in crate::tree) enum Step {
    /// A name below which the walk does not go.
    Leaf(Pair),
    /// A directory of either side. The steps below it follow, and then its `Leave`.
    Enter(Pair),
    Leave,
    /// A directory whose source cannot be listed.
    Unlisted(Pair, Box<Error>),
    /// An entry cannot be read, or the rest of the current directory cannot be listed.
    Failed(Box<Error>),
    /// An entry that must be neither copied nor removed, with a note for the user.
    Ignored(Option<String>),
}

/// A source of steps.
pub(in crate::tree) trait Walk: Send {
    /// Returns about `count` steps, and none only at the end.
    ///
    /// # Errors
    /// Only those that end the walk, such as an unavailable cluster.
    fn next_steps(&mut self, count: usize) -> BoxFuture<'_, Result<Vec<Step>>>;

    /// Returns how many files it has skipped because they are equal.
    fn unchanged_files(&self) -> u64;
}
