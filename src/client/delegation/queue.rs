//! Pure: the changes that were reported as done and are not committed yet, in the order of their calls.

use super::footprint::Footprint;
use super::leases::Delegation;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::Error;
use dfs_core::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};
use dfs_core::types::{DfsPath, FileId};
use dfs_proto::delegation::Stamp;
use dfs_proto::{Op, OpOutput, RequestedRole};
use std::collections::VecDeque;
use std::sync::Arc;

/// Batches that the queue holds: one in flight, and the next.
const BATCHES_MAX: usize = 2;

/// The queue. Its changes are numbered from 1.
#[derive(Default)]
pub(super) struct Queue {
    changes: VecDeque<QueuedChange>,
    pub bytes: usize,
    /// The number of the last committed change.
    pub committed: u64,
    /// The number of the last change that a caller waits for.
    pub wanted: u64,
    /// A task is committing the changes.
    pub has_sender: bool,
    pub lost: Option<Arc<LostChanges>>,
}

/// One change in the queue.
#[derive(Clone)]
pub(super) struct QueuedChange {
    pub op: Op,
    pub role: RequestedRole,
    pub stamp: Stamp,
    /// What its caller was told.
    pub output: OpOutput,
    pub footprints: Vec<Footprint>,
    /// The entire content of the file after a write.
    pub content: Option<Bytes>,
    pub delegation: Arc<Delegation>,
}

/// The queued changes that could not be committed. The cluster has all earlier ones.
#[derive(Debug)]
pub struct LostChanges {
    /// Why. With `may_have_happened`, the cluster may have some of the first ones too.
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
}

impl Queue {
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &QueuedChange> {
        self.changes.iter()
    }

    /// Returns the number of the last change that matches; 0 if none does.
    pub fn last_where(&self, matches: impl Fn(&QueuedChange) -> bool) -> u64 {
        let index = self.changes.iter().rposition(matches);
        index.map_or(0, |index| self.committed + 1 + index as u64)
    }

    /// Returns whether a new change must wait.
    pub fn is_full(&self) -> bool {
        self.has_batches(BATCHES_MAX)
    }

    /// Returns whether the next batch should be sent without waiting for further changes.
    pub fn is_due(&self) -> bool {
        self.wanted > self.committed || self.has_batches(1)
    }

    fn has_batches(&self, count: usize) -> bool {
        self.changes.len() >= count * BATCH_ITEMS_MAX || self.bytes >= count * BATCH_BYTES_MAX
    }

    pub fn push(&mut self, change: QueuedChange) {
        self.bytes += change.bytes();
        self.changes.push_back(change);
    }

    /// Returns the first changes, up to `limit`, that fit in one request under one delegation and role.
    pub fn next_batch(&self, limit: usize) -> Vec<QueuedChange> {
        let mut bytes = 0;
        let fits = |change: &&QueuedChange| {
            bytes += change.bytes();
            bytes <= BATCH_BYTES_MAX
                && change.role == self.changes[0].role
                && Arc::ptr_eq(&change.delegation, &self.changes[0].delegation)
        };
        self.iter().take(limit).take_while(fits).cloned().collect()
    }

    /// Records that the first change is committed.
    pub fn pop(&mut self) {
        if let Some(change) = self.changes.pop_front() {
            self.bytes -= change.bytes();
            self.committed += 1;
        }
    }

    /// Gives up all changes, if there are any.
    pub fn fail(&mut self, cause: Error) {
        let mut files: Vec<LostFile> = Vec::new();
        let mut ops = Vec::new();
        for QueuedChange {
            op,
            output,
            content,
            ..
        } in self.changes.drain(..)
        {
            let id = output.etag.id;
            match (&op, op.path()) {
                (Op::Rename { from, to, .. }, _) => {
                    files.retain(|file| file.path != *to);
                    files.iter_mut().for_each(|file| file.follow(from, to));
                }
                (Op::Write(_) | Op::Remove { .. }, Some(path)) => {
                    files.retain(|file| file.id != id);
                    let path = path.clone();
                    let content = content.filter(|content| !content.is_empty());
                    files.extend(content.map(|content| LostFile { id, path, content }));
                }
                _ => {}
            }
            ops.push((id, op));
        }
        self.bytes = 0;
        if !ops.is_empty() {
            self.lost = Some(Arc::new(LostChanges { cause, ops, files }));
        }
    }
}

impl QueuedChange {
    /// An append holds more memory than it sends.
    fn bytes(&self) -> usize {
        codec::encoded_len(&self.op).max(self.content.as_ref().map_or(0, Bytes::len))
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

impl LostChanges {
    /// Returns the error of every later change and flush.
    pub fn error(&self) -> Error {
        let message = format!(
            "{} of the queued changes could not be committed ({})",
            self.ops.len(),
            self.cause.message
        );
        Error::failed(message).hint("the mount's log lists them and names the saved copies; mount again to continue writing")
    }
}
