//! Pure: the queued changes that could not be committed, until their programs and the mount know of them.

use super::queue::QueuedChange;
use super::tree::ancestors;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::DEPTH_MAX;
use dfs_core::types::{DfsPath, FileId, Precondition, Uid};
use dfs_proto::{Effect, Op, RequestedRole};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Nothing is queued while this many paths have a loss that no call has reported.
const UNREPORTED_MAX: usize = 65_536;

/// A queued change that could not be committed, with those that depend on it.
#[derive(Debug)]
pub struct LostChanges {
    /// Why. With `may_have_happened`, the cluster may have some of the first ones after all.
    pub cause: Error,
    /// In the order of their calls, each with the entry that it changes.
    pub ops: Vec<(FileId, Op)>,
    /// The last content of each file that they wrote and did not remove or empty.
    pub files: Vec<LostFile>,
}

/// A content that only a queue has held.
#[derive(Debug, PartialEq, Eq)]
pub struct LostFile {
    /// The file's id, which the cluster may not know.
    pub id: FileId,
    /// Its path after all queued renames.
    pub path: DfsPath,
    /// All its bytes.
    pub content: Bytes,
    /// A user who may read them: the holder, or on a shared mount the file's owner.
    pub reader: Uid,
}

/// As Linux does for a failed write-back, each loss fails one `fsync` of its path and of each ancestor.
#[derive(Default)]
pub(super) struct Losses {
    /// Those that the mount has not taken yet.
    pub new: Vec<Arc<LostChanges>>,
    unreported: BTreeMap<DfsPath, Mark>,
    /// The same entries and directories by id, because another client may have moved them.
    unreported_ids: BTreeMap<FileId, Arc<Error>>,
    /// Those of them whose ancestors may be missing, because only the mount knows their ids.
    tops: BTreeSet<FileId>,
    /// Files that lack a change. One rename of each fails, because it could replace a complete file.
    incomplete: BTreeMap<FileId, Arc<Error>>,
    /// Files whose handles may be at a lost version. Another client's can have the same number.
    unwritable: BTreeMap<FileId, Arc<Error>>,
}

/// The part of [`Losses`] that outlasts a takeover. The causes are in the log.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct UnreportedLosses {
    /// Each with whether it is an ancestor.
    pub paths: Vec<(DfsPath, bool)>,
    pub ids: Vec<FileId>,
    pub tops: BTreeSet<FileId>,
    pub incomplete: Vec<FileId>,
}

struct Mark {
    error: Arc<Error>,
    is_ancestor: bool,
}

impl Losses {
    /// Returns whether no further change may be queued.
    pub fn is_full(&self) -> bool {
        self.unreported.len().max(self.unreported_ids.len()) + self.incomplete.len()
            >= UNREPORTED_MAX
    }

    /// Records changes that were removed from the queue, if there are any.
    pub fn add(&mut self, changes: Vec<QueuedChange>, cause: Error) {
        if changes.is_empty() {
            return;
        }
        let error = Arc::new(loss_error(&cause.message));
        for change in &changes {
            let ids = change.dirs.iter().chain([&change.output.etag.id]);
            (self.unreported_ids).extend(ids.map(|id| (*id, error.clone())));
            self.tops.extend(change.dirs.last());
        }
        let lost = LostChanges::new(changes, cause);
        for (id, op) in &lost.ops {
            for path in op.facts().paths() {
                self.mark(path.clone(), false, &error);
                ancestors(path).for_each(|dir| self.mark(dir, true, &error));
            }
            if matches!(op, Op::Write(_) | Op::SetAttrs { .. }) {
                self.incomplete.insert(*id, error.clone());
            }
        }
        (self.unwritable).extend(lost.written().into_iter().map(|id| (id, error.clone())));
        self.new.push(Arc::new(lost));
    }

    fn mark(&mut self, path: DfsPath, is_ancestor: bool, error: &Arc<Error>) {
        let error = error.clone();
        let mark = (self.unreported.entry(path)).or_insert(Mark { error, is_ancestor });
        mark.is_ancestor |= is_ancestor;
    }

    /// Fails once if a change at or below the path was lost.
    pub fn report(&mut self, path: &DfsPath) -> Result<()> {
        let mark = self.unreported.remove(path);
        mark.map_or(Ok(()), |mark| Err((*mark.error).clone().at(path)))
    }

    /// Like [`report`](Self::report), for the entry `id`, which may have had another path.
    pub fn report_entry(
        &mut self,
        path: &DfsPath,
        id: FileId,
        parent_of: &dyn Fn(FileId) -> Option<FileId>,
    ) -> Result<()> {
        for top in std::mem::take(&mut self.tops) {
            if let Some(error) = self.unreported_ids.get(&top).cloned() {
                let above = std::iter::successors(parent_of(top), |dir| parent_of(*dir));
                let above = above.take(DEPTH_MAX).map(|dir| (dir, error.clone()));
                self.unreported_ids.extend(above);
            }
        }
        let error = self.unreported_ids.remove(&id);
        self.report(path)?;
        error.map_or(Ok(()), |error| Err((*error).clone().at(path)))
    }

    /// Fails if an operation depends on a lost change. Call it just before the operation is queued or sent.
    pub fn admit(&mut self, op: &Op) -> Result<()> {
        let Some(path) = op.path().filter(|_| !self.is_empty()) else {
            return Ok(());
        };
        let error = match op {
            Op::Write(write) => match write.precondition {
                Precondition::Is(id) => self.unwritable.get(&id).cloned(),
                Precondition::Matches(etag) => self.unwritable.get(&etag.id).cloned(),
                _ => None,
            },
            Op::Rename { from, .. } | Op::Link { from, .. } => {
                if self.unreported.get(from).is_some_and(|it| it.is_ancestor) {
                    return self.report(from);
                }
                let id = op.posix_options().and_then(|options| options.entry);
                id.and_then(|id| self.incomplete.remove(&id))
            }
            Op::Remove { .. } => {
                self.unreported.remove(path);
                let id = op.posix_options().and_then(|options| options.entry);
                if let Some(id) = id {
                    self.unreported_ids.remove(&id);
                }
                None
            }
            _ => None,
        };
        error.map_or(Ok(()), |error| Err((*error).clone().at(path)))
    }

    /// Records that no handle is at a lost version of these files any more.
    pub fn allow_writes(&mut self, ids: &BTreeSet<FileId>) {
        let is_lost_again = |id: &FileId| self.new.iter().any(|it| it.written().contains(id));
        for id in ids.iter().filter(|id| !is_lost_again(id)) {
            self.unwritable.remove(id);
        }
    }

    pub fn save(&self) -> UnreportedLosses {
        let paths = self.unreported.iter();
        UnreportedLosses {
            paths: Vec::from_iter(paths.map(|(path, it)| (path.clone(), it.is_ancestor))),
            ids: self.unreported_ids.keys().copied().collect(),
            tops: self.tops.clone(),
            incomplete: self.incomplete.keys().copied().collect(),
        }
    }

    pub fn restore(&mut self, saved: UnreportedLosses) {
        let error = Arc::new(loss_error("before a takeover"));
        for (path, is_ancestor) in saved.paths {
            self.mark(path, is_ancestor, &error);
        }
        (self.unreported_ids).extend(saved.ids.iter().map(|id| (*id, error.clone())));
        self.tops.extend(saved.tops);
        let incomplete = saved.incomplete.into_iter();
        (self.incomplete).extend(incomplete.map(|id| (id, error.clone())));
    }

    fn is_empty(&self) -> bool {
        self.unreported.is_empty() && self.incomplete.is_empty() && self.unwritable.is_empty()
    }
}

impl LostChanges {
    fn new(changes: Vec<QueuedChange>, cause: Error) -> LostChanges {
        let mut files: Vec<LostFile> = Vec::new();
        let mut ops = Vec::new();
        for change in changes {
            let id = change.output.etag.id;
            match (&change.op, change.op.path()) {
                (Op::Rename { from, to, .. }, _) => {
                    files.retain(|file| file.path != *to);
                    files.iter_mut().for_each(|file| file.follow(from, to));
                }
                (Op::Write(_) | Op::Remove { .. }, Some(path)) => {
                    files.retain(|file| file.id != id);
                    let content = change.content.clone().filter(|it| !it.is_empty());
                    files.extend(content.map(|content| LostFile {
                        id,
                        path: path.clone(),
                        content,
                        reader: reader_of(&change),
                    }));
                }
                _ => {}
            }
            ops.push((id, change.op));
        }
        LostChanges { cause, ops, files }
    }

    /// Returns the files that have lost a version.
    pub fn written(&self) -> BTreeSet<FileId> {
        let writes = self.ops.iter().filter(|(_, op)| matches!(op, Op::Write(_)));
        writes.map(|(id, _)| *id).collect()
    }

    /// Returns the error of the calls that depend on them.
    pub fn error(&self) -> Error {
        loss_error(&self.cause.message)
    }
}

impl LostFile {
    fn follow(&mut self, from: &DfsPath, to: &DfsPath) {
        if self.path.is_at_or_below(from)
            && let Ok(path) = DfsPath::parse(&format!(
                "{to}{}",
                &self.path.as_str()[from.as_str().len()..]
            ))
        {
            self.path = path;
        }
    }
}

fn loss_error(why: &str) -> Error {
    Error::failed(format!("a queued change could not be committed ({why})"))
        .hint("the mount's log lists the lost changes, and names the copies of their contents")
}

/// The role is only that of the last writer, who may not have written all bytes.
fn reader_of(change: &QueuedChange) -> Uid {
    match (change.role, change.output.effect) {
        (RequestedRole::SharedMount { .. }, Effect::Attrs(attrs)) => attrs.uid,
        _ => change.delegation.grant.uid,
    }
}
