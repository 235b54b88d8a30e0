//! Turns the entries of a backup into steps.

use crate::transfer::restore::RestoreEntry;
use crate::tree::entry::{Pair, TreeEntry};
use crate::tree::walk::step::{Step, Walk};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Kind};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Fuse};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// A walk reads no further entry while the files in progress have this many parts, at 48 bytes each.
/// A small hostile repository can describe any number of files with millions of parts each.
/// Extended attributes and histories count as parts too.
pub(super) const HELD_PARTS_MAX: usize = 1 << 18;

/// The walk of a depth-first stream. It holds fewer than twice [`HELD_PARTS_MAX`] parts, plus those
/// of one file.
pub(in crate::tree) struct StreamWalk<'a> {
    entries: Fuse<BoxStream<'a, Result<RestoreEntry>>>,
    /// The directories that were entered and not left.
    open_dirs: Vec<DfsPath>,
    budget: Arc<Semaphore>,
}

impl<'a> StreamWalk<'a> {
    pub(in crate::tree) fn new(entries: BoxStream<'a, Result<RestoreEntry>>) -> Self {
        StreamWalk {
            entries: entries.fuse(),
            open_dirs: Vec::new(),
            budget: Arc::new(Semaphore::new(HELD_PARTS_MAX)),
        }
    }

    fn leave_dirs(&mut self, depth: usize, steps: &mut Vec<Step>) {
        while self.open_dirs.len() > depth {
            self.open_dirs.pop();
            steps.push(Step::Leave);
        }
    }
}

impl Walk for StreamWalk<'_> {
    fn next_steps(&mut self, count: usize) -> BoxFuture<'_, Result<Vec<Step>>> {
        Box::pin(async move {
            let mut steps = Vec::new();
            while steps.is_empty() {
                drop(self.budget.acquire().await);
                let mut batch = Vec::new();
                let mut parts = 0;
                while batch.len() < count
                    && parts < HELD_PARTS_MAX
                    && let Some(entry) = self.entries.next().await
                {
                    parts += entry.as_ref().map_or(0, RestoreEntry::weight);
                    batch.push(entry);
                }
                if batch.is_empty() {
                    self.leave_dirs(0, &mut steps);
                    break;
                }
                let permits = parts.min(HELD_PARTS_MAX) as u32;
                let held = self.budget.clone().acquire_many_owned(permits).await;
                let held = Arc::new(held.expect("it is never closed"));
                for entry in batch {
                    let Ok(entry) = entry.map_err(|it| steps.push(Step::Failed(it.into()))) else {
                        continue;
                    };
                    let path = entry.path.clone();
                    let outer = entry.path_in_live_dir();
                    self.leave_dirs(outer.depth(), &mut steps);
                    // The stream has reported why it lacks the entry's directory.
                    if self.open_dirs.last() != outer.parent().as_ref() {
                        continue;
                    }
                    if entry.kind() == Kind::Dir {
                        self.open_dirs.push(path.clone());
                        let source = TreeEntry::in_backup(entry, None);
                        steps.push(Step::Enter(Pair::new(path, Some(source), None)));
                    } else {
                        let source = TreeEntry::in_backup(entry, Some(held.clone()));
                        steps.push(Step::Leaf(Pair::new(path, Some(source), None)));
                    }
                }
            }
            Ok(steps)
        })
    }

    fn unchanged_files(&self) -> u64 {
        0
    }
}
