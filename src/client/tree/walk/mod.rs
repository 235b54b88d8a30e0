//! Pairs the entries of trees, depth first and in name order.
//!
//! - `diff`: the differences between two trees of one cluster, for callers that copy nothing
//! - `survey`: finds the renames between two such trees
//! - `merge`: merges the listings of two trees; `stream`: reads a backup
//! - `listing`: the entries of one directory; `side`: a tree that can be listed
//! - `renames`: shows a tree as if renames had been applied to it; `step`: what a walk yields

mod diff;
mod listing;
mod merge;
mod renames;
mod side;
mod step;
mod stream;
mod survey;
#[cfg(test)]
mod tests;

pub(crate) use diff::{DiffWalk, EntryDiff};
pub(super) use merge::{MergeOptions, MergeWalk};
pub(crate) use renames::RenameMap;
pub(super) use side::{Side, SideRoot};
pub(super) use step::{Step, Walk};
pub(super) use stream::StreamWalk;
pub(crate) use survey::{Rename, find_renames};
