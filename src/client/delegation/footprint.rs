//! Pure: the paths that an operation changes, and the reads that this affects.

use dfs_core::types::{DfsPath, FileId, Replacement};
use dfs_proto::{LeaseOp, Op, Removal};

/// A path whose entry an operation creates, changes or removes.
#[derive(Clone, Debug)]
pub(super) struct Footprint {
    pub path: DfsPath,
    /// A directory may appear or disappear there, which changes the link counts of its ancestors.
    pub changes_dirs: bool,
}

impl Footprint {
    /// Returns those of an operation; `None` if the holder cannot tell what it changes. `is_file`
    /// says whether the entry with this path and id is known to be no directory.
    pub fn of(op: &Op, is_file: impl Fn(&DfsPath, FileId) -> bool) -> Option<Vec<Footprint>> {
        let (paths, changes_dirs) = match op {
            _ if op.is_for_objects() => return None,
            Op::Mkdir { path, parents, .. } if !parents => (vec![path], true),
            Op::Write(_) | Op::SetAttrs { .. } => (vec![op.path()?], false),
            Op::Remove { path, what, .. } => (vec![path], *what != Removal::File),
            Op::Link { from, to, .. } => (vec![from, to], false),
            Op::Rename {
                from,
                to,
                replace,
                posix,
            } => {
                let id = posix.as_ref().and_then(|options| options.entry);
                let moves_file = id.is_some_and(|id| is_file(from, id));
                (
                    vec![from, to],
                    !moves_file || *replace == Replacement::Exchange,
                )
            }
            // A lock on a path could reject queued changes.
            Op::Lease(lease) if matches!(**lease, LeaseOp::Acquire { .. }) => return None,
            Op::Lease(_) | Op::Check { .. } | Op::Skip => (Vec::new(), false),
            Op::Reserve { .. } | Op::Stage { .. } | Op::Abort(_) => (Vec::new(), false),
            _ => return None,
        };
        let paths = paths.into_iter().cloned();
        Some(paths.map(|path| Footprint { path, changes_dirs }).collect())
    }

    /// Returns whether the change may alter the result of a stat of `path`.
    pub fn affects(&self, path: &DfsPath) -> bool {
        path.is_at_or_below(&self.path)
            || self.path.is_at_or_below(path)
                && (self.changes_dirs || self.path.depth() == path.depth() + 1)
    }

    /// Returns whether the shard recalls the holder's own delegation of `dir` for the change.
    pub fn recalls(&self, dir: &DfsPath) -> bool {
        dir.is_at_or_below(&self.path) && (self.changes_dirs || *dir != self.path)
    }

    /// Returns whether the change is at, above or below `path`.
    pub fn overlaps(&self, path: &DfsPath) -> bool {
        are_nested(&self.path, path)
    }
}

/// Returns whether one path is at or below the other.
pub(super) fn are_nested(one: &DfsPath, other: &DfsPath) -> bool {
    one.is_at_or_below(other) || other.is_at_or_below(one)
}
