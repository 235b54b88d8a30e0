//! What a run needs from its target.

use crate::tree::directory::{Directory, Item, OpenDir};
use crate::tree::entry::{Pair, TreeEntry};
use dfs_core::error::Result;
use futures::future::BoxFuture;
use std::sync::Arc;

/// Changes a tree, and tells the tally the results. A method returns an error only to end the run.
/// A dry run calls only those that read.
pub(in crate::tree) trait Target: Sync {
    /// Creates directories, or opens and updates those that exist. Parents come first.
    fn enter<'a>(&'a self, dirs: &'a [Arc<OpenDir>]) -> BoxFuture<'a, Result<()>>;

    /// Lets the user write in one of their own directories that is read-only. A failure shows in the
    /// writes.
    fn make_writable<'a>(&'a self, dir: &'a Directory) -> BoxFuture<'a, Result<()>>;

    /// Gives directories the rest of their attributes and settings. Children come first.
    fn finish<'a>(&'a self, dirs: &'a [Directory]) -> BoxFuture<'a, Result<()>>;

    /// Returns whether each item's target has the content of its source. One that cannot be read has not.
    fn have_content<'a>(&'a self, items: &'a [Item]) -> BoxFuture<'a, Result<Vec<bool>>>;

    /// Divides files into the batches that [`copy`](Self::copy) takes.
    fn in_batches(&self, items: Vec<Item>) -> Vec<Vec<Item>>;

    /// Writes files, links and special files.
    fn copy<'a>(&'a self, items: &'a [Item]) -> BoxFuture<'a, Result<()>>;

    /// Restores names of a backup with all their versions. It takes care of a dry run itself.
    fn restore_histories<'a>(&'a self, _items: &'a [Item]) -> BoxFuture<'a, Result<()>> {
        unreachable!("only a cluster keeps histories")
    }

    /// Returns whether an existing copy is more public than its source, or less.
    fn lacks_public_acl(&self, _item: &Item) -> bool {
        false
    }

    /// Gives files the attributes that they lack.
    fn set_attrs<'a>(&'a self, items: &'a [Item]) -> BoxFuture<'a, Result<Vec<Result<()>>>>;

    /// Makes each item a further name of the file beside it, in place of its target.
    fn link<'a>(&'a self, items: &'a [(Item, TreeEntry)])
    -> BoxFuture<'a, Result<Vec<Result<()>>>>;

    /// Removes files and empty directories. One that is gone already is a success.
    fn remove<'a>(&'a self, items: &'a [Item]) -> BoxFuture<'a, Result<Vec<Result<()>>>>;
}

/// Returns the target of a pair that has one.
pub(super) fn target_of(pair: &Pair) -> &TreeEntry {
    let target = pair.target.as_ref();
    target.expect("only an existing entry is compared or removed")
}
