//! Pure: the operations of an atomic batch, and how they may depend on each other.

use crate::upload::options::Overwrite;
use bytes::Bytes;
use dfs_core::error::{Error, Reason};
use dfs_core::types::{DfsPath, FileVersion, Replacement};
use dfs_proto::Op;
use serde::Serialize;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ffi::OsString;

/// One operation of an atomic batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum BatchOp {
    /// An operation that is sent as it is. It must have a path, and cannot refer to chunks.
    Plain(Op),
    /// Creates a file or replaces its content.
    Put {
        /// The remote path.
        to: DfsPath,
        /// What the file will hold.
        content: BatchContent,
        /// Permission bits. `None`: those of the source, if it has any.
        mode: Option<u16>,
        /// The state that `to` must be in.
        overwrite: Overwrite,
    },
    /// Adds to the end of a file, or creates it.
    Append {
        /// The remote path.
        to: DfsPath,
        /// The bytes to add.
        content: BatchContent,
    },
    /// Makes the content of an old version current again.
    Restore {
        /// The remote path.
        path: DfsPath,
        /// The old version.
        version: FileVersion,
    },
}

/// What an operation of a batch writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum BatchContent {
    /// These bytes.
    Bytes(Bytes),
    /// The local regular file with this path.
    LocalFile(OsString),
    /// A symbolic link with this target.
    Symlink(Bytes),
    /// A file of the cluster, as the earlier operations of the batch leave it.
    Copy {
        /// The remote path.
        from: DfsPath,
        /// `None`: the current one.
        version: Option<FileVersion>,
    },
}

/// The reason why an atomic batch failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchError {
    /// Index of the rejected operation, from 0; `None` if the error concerns the whole batch.
    pub index: Option<u32>,
    /// Index of the operation that it conflicts with, if any.
    pub conflicts_with: Option<u32>,
    /// The reason for the rejection or failure.
    pub error: Box<Error>,
}

impl BatchError {
    /// Returns the error of one operation. Its index is at most `ATOMIC_BATCH_OPS_MAX`.
    pub(super) fn at(index: usize, error: Error) -> BatchError {
        BatchError {
            index: Some(index as u32),
            conflicts_with: None,
            error: Box::new(error),
        }
    }

    fn conflict(index: usize, other: usize, error: Error) -> BatchError {
        BatchError {
            conflicts_with: Some(other as u32),
            ..BatchError::at(index, error)
        }
    }
}

impl From<Error> for BatchError {
    fn from(error: Error) -> BatchError {
        BatchError {
            index: None,
            conflicts_with: None,
            error: Box::new(error),
        }
    }
}

impl BatchOp {
    /// Returns the path that the operation is about: of two, the target. `None` is not valid.
    pub fn path(&self) -> Option<&DfsPath> {
        match self {
            BatchOp::Plain(op) => op.facts().paths().last(),
            BatchOp::Put { to, .. } | BatchOp::Append { to, .. } => Some(to),
            BatchOp::Restore { path, .. } => Some(path),
        }
    }

    /// Returns the source of a rename, link or copy.
    pub fn from(&self) -> Option<&DfsPath> {
        match (self, self.content()) {
            (BatchOp::Plain(op), _) => op.facts().target.and(op.path()),
            (_, Some(BatchContent::Copy { from, .. })) => Some(from),
            _ => None,
        }
    }

    pub(super) fn content(&self) -> Option<&BatchContent> {
        match self {
            BatchOp::Put { content, .. } | BatchOp::Append { content, .. } => Some(content),
            BatchOp::Plain(_) | BatchOp::Restore { .. } => None,
        }
    }

    fn changed_paths(&self) -> Vec<&DfsPath> {
        match self {
            BatchOp::Plain(Op::Check { .. }) => Vec::new(),
            BatchOp::Plain(op) => {
                let mut paths = Vec::from_iter(op.facts().paths());
                paths.dedup();
                paths
            }
            _ => self.path().into_iter().collect(),
        }
    }
}

/// A batch in which no operation changes a path that another depends on. Only the source of a copy
/// is exempt.
pub(super) struct Independent<'a> {
    batch: &'a [BatchOp],
    /// The operation that changes each path.
    changed: BTreeMap<&'a DfsPath, usize>,
    /// For each path of the batch that has one, its nearest ancestor that is changed.
    above: BTreeMap<&'a DfsPath, &'a DfsPath>,
}

impl<'a> Independent<'a> {
    /// Checks a batch; the error is `usage`, or `denied` for a change below `.snap`.
    pub(super) fn new(batch: &'a [BatchOp]) -> Result<Independent<'a>, BatchError> {
        let reject = |at: usize, other: usize, path: &DfsPath, reason: &str| {
            let why = format!(
                "{reason} (each operation is validated against the state before the batch)"
            );
            Err(BatchError::conflict(at, other, Error::usage(why).at(path)))
        };
        let mut changed = BTreeMap::new();
        for (at, op) in batch.iter().enumerate() {
            for path in op.changed_paths() {
                path.ensure_live()
                    .map_err(|error| BatchError::at(at, error))?;
                if let Some(other) = changed.insert(path, at) {
                    return reject(at, other, path, "another operation changes it too");
                }
            }
        }
        let above = changed_ancestors(batch, &changed);
        let is_mkdir = |at: usize| matches!(batch[at], BatchOp::Plain(Op::Mkdir { .. }));
        for (at, op) in batch.iter().enumerate() {
            let mut paths = op.changed_paths();
            if let BatchOp::Plain(Op::Check { path, .. }) = op {
                if let Some(other) = changed.get(path) {
                    return reject(at, *other, path, "another operation changes it");
                }
                paths.push(path);
            }
            for path in paths {
                // If the nearest is an earlier mkdir, its own ancestors were checked already.
                let nearest = above.get(path).map(|dir| changed[dir]);
                if let Some(other) = nearest.filter(|other| !is_mkdir(*other) || *other > at) {
                    let reason = "another operation changes one of its ancestors";
                    return reject(at, other, path, reason);
                }
            }
        }
        Ok(Independent {
            batch,
            changed,
            above,
        })
    }

    /// Returns the batch with each copy's source described by the state before the batch.
    ///
    /// # Errors
    /// `not_found` if an earlier operation removes a source; `usage` if one changes it in a way that
    /// only the shard can work out.
    pub(super) fn trace_copies(&self) -> Result<Vec<BatchOp>, BatchError> {
        let mut traced: Vec<BatchOp> = Vec::with_capacity(self.batch.len());
        for op in self.batch {
            let mut op = op.clone();
            match &mut op {
                BatchOp::Put { content, mode, .. } => self.trace(&traced, content, mode)?,
                BatchOp::Append { content, .. } => self.trace(&traced, content, &mut None)?,
                BatchOp::Plain(_) | BatchOp::Restore { .. } => {}
            }
            traced.push(op);
        }
        Ok(traced)
    }

    /// Rewrites the content of the operation that follows `earlier`, if it is a copy.
    fn trace(
        &self,
        earlier: &[BatchOp],
        content: &mut BatchContent,
        mode: &mut Option<u16>,
    ) -> Result<(), BatchError> {
        let BatchContent::Copy { from, version } = content else {
            return Ok(());
        };
        // No path is changed twice, so one step leads back to the state before the batch.
        let mut paths = std::iter::successors(Some(&*from), |path| self.above.get(*path).copied());
        let changer = |path: &DfsPath| Some((*self.changed.get(path)?, path.clone()));
        let is_earlier = |(other, _): &(usize, DfsPath)| *other < earlier.len();
        let Some((other, path)) = paths.find_map(|path| changer(path).filter(is_earlier)) else {
            return Ok(());
        };
        let reject = |error: Error| BatchError::conflict(earlier.len(), other, error);
        match &earlier[other] {
            BatchOp::Plain(Op::Rename {
                from: old,
                to: new,
                replace,
                ..
            }) if path == *new || *replace == Replacement::Exchange => {
                let before = if path == *new { old } else { new };
                let rest = &from.as_str()[path.as_str().len()..];
                *from = DfsPath::parse(&format!("{before}{rest}")).map_err(reject)?;
            }
            BatchOp::Plain(Op::Rename { .. } | Op::Remove { .. }) => {
                return Err(reject(Reason::NoSuchEntry.at(from)));
            }
            BatchOp::Plain(Op::Mkdir { .. } | Op::SetAttrs { .. }) if path != *from => {}
            BatchOp::Put {
                content: written,
                mode: written_mode,
                ..
            } if path == *from && version.is_none() => {
                *content = written.clone();
                *mode = mode.or(*written_mode);
            }
            _ => {
                let error = Error::usage("an earlier operation changes the source").at(from);
                return Err(reject(error));
            }
        }
        Ok(())
    }
}

/// Finds the nearest changed ancestor of each path in one pass over the sorted paths. Looking up
/// every ancestor of 10,000 deep paths would take seconds.
fn changed_ancestors<'a>(
    batch: &'a [BatchOp],
    changed: &BTreeMap<&'a DfsPath, usize>,
) -> BTreeMap<&'a DfsPath, &'a DfsPath> {
    let paths = batch
        .iter()
        .flat_map(|op| op.path().into_iter().chain(op.from()));
    let mut paths = Vec::from_iter(paths);
    paths.sort_by(|one, other| tree_order(one, other));
    paths.dedup();
    let mut nearest = BTreeMap::new();
    let mut ancestors: Vec<&DfsPath> = Vec::new();
    for path in paths {
        while ancestors.pop_if(|dir| !path.is_at_or_below(dir)).is_some() {}
        nearest.extend(ancestors.last().map(|dir| (path, *dir)));
        if changed.contains_key(path) {
            ancestors.push(path);
        }
    }
    nearest
}

/// Orders paths so that a directory is followed directly by all that is below it.
fn tree_order(one: &DfsPath, other: &DfsPath) -> Ordering {
    /// Paths often share a long prefix, which is skipped in blocks of this many bytes.
    const BLOCK: usize = 32;
    let one = one.as_str().as_bytes();
    let other = other.as_str().as_bytes();
    let blocks = std::iter::zip(one.as_chunks::<BLOCK>().0, other.as_chunks::<BLOCK>().0);
    let same = blocks.take_while(|(one, other)| one == other).count() * BLOCK;
    let rank = |byte: &u8| if *byte == b'/' { 0 } else { *byte };
    Iterator::cmp(one[same..].iter().map(rank), other[same..].iter().map(rank))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;
    use dfs_core::types::Precondition;
    use dfs_proto::{AttrChanges, Removal};

    fn path(text: &str) -> DfsPath {
        DfsPath::parse(text).unwrap()
    }

    #[test]
    fn a_directory_sorts_directly_before_its_entries() {
        for len in [1, 30, 31, 32, 70] {
            let sorted = ["", "/x", "/x/y", "/x-", "-", "0"]
                .map(|end| path(&format!("/{}{end}", "d".repeat(len))));
            assert!(sorted.is_sorted_by(|one, other| tree_order(one, other).is_lt()));
        }
    }

    fn put(to: &str, content: BatchContent) -> BatchOp {
        BatchOp::Put {
            to: path(to),
            content,
            mode: None,
            overwrite: Overwrite::IfAbsent,
        }
    }

    fn text(to: &str) -> BatchOp {
        put(to, BatchContent::Bytes("text".into()))
    }

    fn cp(from: &str, to: &str) -> BatchOp {
        let from = path(from);
        let version = None;
        put(to, BatchContent::Copy { from, version })
    }

    fn rename(from: &str, to: &str, replace: Replacement) -> BatchOp {
        let from = path(from);
        let to = path(to);
        BatchOp::Plain(Op::Rename {
            from,
            to,
            replace,
            posix: None,
        })
    }

    fn mv(from: &str, to: &str) -> BatchOp {
        rename(from, to, Replacement::Never)
    }

    fn mkdir(at: &str) -> BatchOp {
        BatchOp::Plain(Op::Mkdir {
            path: path(at),
            parents: false,
            attrs: AttrChanges::default(),
            posix: None,
        })
    }

    fn rm(at: &str) -> BatchOp {
        BatchOp::Plain(Op::Remove {
            path: path(at),
            what: Removal::Tree,
            precondition: Precondition::Any,
            purge: false,
            posix: None,
        })
    }

    fn check(at: &str) -> BatchOp {
        let path = path(at);
        let precondition = Precondition::Any;
        BatchOp::Plain(Op::Check {
            path,
            precondition,
            posix: None,
        })
    }

    fn conflict(batch: &[BatchOp]) -> Option<(u32, u32)> {
        let rejected = Independent::new(batch).err()?;
        rejected.index.zip(rejected.conflicts_with)
    }

    #[test]
    fn a_link_changes_both_of_its_paths() {
        let link = BatchOp::Plain(dfs_shard::testing::hard_link("/a", "/b"));
        for at in ["/a", "/b"] {
            assert_eq!(conflict(&[link.clone(), text(at)]), Some((1, 0)));
        }
    }

    #[test]
    fn path_may_be_changed_by_only_one_operation() {
        assert_eq!(
            conflict(&[text("/a"), text("/b"), text("/a")]),
            Some((2, 0))
        );
        assert_eq!(conflict(&[mv("/a", "/b"), text("/b")]), Some((1, 0)));
        assert_eq!(conflict(&[mv("/a", "/a"), text("/ab")]), None);
        assert_eq!(conflict(&[text("/a"), check("/a")]), Some((1, 0)));
        assert_eq!(conflict(&[check("/a"), check("/a"), text("/b")]), None);
    }

    #[test]
    fn path_may_lead_only_through_a_directory_created_earlier() {
        assert_eq!(conflict(&[mkdir("/a"), text("/a/b/c")]), None);
        assert_eq!(conflict(&[text("/a/b"), mkdir("/a")]), Some((0, 1)));
        assert_eq!(conflict(&[rm("/a"), text("/a/b/c")]), Some((1, 0)));
        assert_eq!(
            conflict(&[rm("/a"), text("/a.b"), text("/a/c")]),
            Some((2, 0))
        );
        assert_eq!(conflict(&[mv("/a", "/x"), text("/x/b")]), Some((1, 0)));
        assert_eq!(conflict(&[mv("/a/b", "/x"), mv("/c", "/a/d")]), None);
    }

    #[test]
    fn copy_sees_the_earlier_operations_but_not_the_later_ones() {
        let traced = |batch: &[BatchOp], at: usize| {
            let traced = Independent::new(batch).unwrap().trace_copies();
            traced.map(|ops| ops[at].clone()).map_err(|e| e.error.code)
        };
        let chain = [text("/a"), cp("/a", "/b"), cp("/b", "/c")];
        assert_eq!(traced(&chain, 2), Ok(text("/c")));
        assert_eq!(traced(&[cp("/a", "/b"), text("/a")], 0), Ok(cp("/a", "/b")));
        let moved = [mv("/d", "/e"), cp("/e/f", "/b")];
        assert_eq!(traced(&moved, 1), Ok(cp("/d/f", "/b")));
        let swapped = [rename("/d", "/e", Replacement::Exchange), cp("/d/f", "/b")];
        assert_eq!(traced(&swapped, 1), Ok(cp("/e/f", "/b")));
        for gone in [rm("/d"), mv("/d", "/e")] {
            assert_eq!(traced(&[gone, cp("/d/f", "/b")], 1), Err(Code::NotFound));
        }
        assert_eq!(traced(&[mkdir("/a"), cp("/a", "/b")], 1), Err(Code::Usage));
    }
}
