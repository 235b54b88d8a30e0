//! Pure: the changes that were reported as done and are not committed yet, in the order of their calls.

use super::footprint::Footprint;
use super::leases::Delegation;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};
use dfs_core::types::FileId;
use dfs_proto::delegation::Stamp;
use dfs_proto::{Op, OpOutput, RequestedRole};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Batches that the queue holds: one in flight, and the next.
const BATCHES_MAX: usize = 2;
/// How long a batch should take. A recall then waits about a second, which is not held against the user.
const BATCH_TIME_MAX: Duration = Duration::from_millis(500);
/// The size of a batch before any was measured. Two take 8 s on the slowest supported link.
const BATCH_BYTES_FIRST: usize = 512 << 10;
/// A smaller batch would take hardly less time.
const BATCH_BYTES_MIN: usize = 16 << 10;

/// The queue.
pub(super) struct Queue {
    changes: VecDeque<QueuedChange>,
    pub bytes: usize,
    /// The size of a batch that takes at most `BATCH_TIME_MAX`, as measured.
    batch_bytes: usize,
    /// The number of the last change that was queued. They are numbered from 1.
    pub last: u64,
    /// The number of the last change that a caller waits for.
    pub wanted: u64,
    /// A task is committing the changes.
    pub has_sender: bool,
}

/// One change in the queue.
#[derive(Clone)]
pub(super) struct QueuedChange {
    pub number: u64,
    /// Together with `check`, it holds only if no other client has changed what it acts on.
    pub op: Op,
    /// An `Op::Check` that precedes it.
    pub check: Option<Box<Op>>,
    pub role: RequestedRole,
    pub stamp: Stamp,
    /// What its caller was told.
    pub output: OpOutput,
    pub footprints: Vec<Footprint>,
    /// The cached directories above its paths, the deepest first.
    pub dirs: Vec<FileId>,
    /// The entire content of the file after a write.
    pub content: Option<Bytes>,
    pub delegation: Arc<Delegation>,
}

impl Queue {
    pub fn new() -> Queue {
        Queue {
            changes: VecDeque::new(),
            bytes: 0,
            batch_bytes: BATCH_BYTES_FIRST,
            last: 0,
            wanted: 0,
            has_sender: false,
        }
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &QueuedChange> {
        self.changes.iter()
    }

    /// Returns the number of the last change that matches; 0 if none does.
    pub fn last_where(&self, matches: impl Fn(&QueuedChange) -> bool) -> u64 {
        let found = self.changes.iter().rfind(|change| matches(change));
        found.map_or(0, |change| change.number)
    }

    /// Returns whether the changes up to this one have left the queue.
    pub fn is_past(&self, number: u64) -> bool {
        self.changes.front().is_none_or(|it| it.number > number)
    }

    /// Returns whether a new change must wait.
    pub fn is_full(&self) -> bool {
        self.has_batches(BATCHES_MAX)
    }

    /// Returns whether the next batch should be sent without waiting for further changes.
    pub fn is_due(&self) -> bool {
        !self.is_past(self.wanted) || self.has_batches(1)
    }

    fn has_batches(&self, count: usize) -> bool {
        self.changes.len() >= count * BATCH_ITEMS_MAX || self.bytes >= count * self.batch_bytes
    }

    pub fn push(&mut self, change: QueuedChange) {
        self.bytes += change.bytes();
        self.last = change.number;
        self.changes.push_back(change);
    }

    /// Returns the first changes, up to `limit`, that fit in one request under one delegation and role.
    pub fn next_batch(&self, limit: usize) -> Vec<QueuedChange> {
        let mut bytes = 0;
        let mut ops = 0;
        let fits = |change: &&QueuedChange| {
            let first = &self.changes[0];
            bytes += change.bytes();
            ops += change.ops().count();
            (bytes <= self.batch_bytes || change.number == first.number)
                && ops <= BATCH_ITEMS_MAX
                && change.role == first.role
                && Arc::ptr_eq(&change.delegation, &first.delegation)
        };
        self.iter().take(limit).take_while(fits).cloned().collect()
    }

    /// Records that the changes up to `number` are committed, and how long their batch has taken.
    pub fn pop(&mut self, number: u64, took: Duration) {
        let before = self.bytes;
        while let Some(change) = self.changes.pop_front_if(|it| it.number <= number) {
            self.bytes -= change.bytes();
        }
        self.batch_bytes = next_batch_bytes(self.batch_bytes, before - self.bytes, took);
    }

    /// Removes the changes that match, and those that depend on them. Returns them in order.
    pub fn remove(&mut self, matches: impl Fn(&QueuedChange) -> bool) -> Vec<QueuedChange> {
        let mut removed: Vec<QueuedChange> = Vec::new();
        for change in std::mem::take(&mut self.changes) {
            if matches(&change) || removed.iter().any(|earlier| change.depends_on(earlier)) {
                self.bytes -= change.bytes();
                removed.push(change);
            } else {
                self.changes.push_back(change);
            }
        }
        removed
    }
}

impl QueuedChange {
    /// Returns the operations to send.
    pub fn ops(&self) -> impl Iterator<Item = &Op> {
        self.check.as_deref().into_iter().chain([&self.op])
    }

    /// An append holds more memory than it sends.
    fn bytes(&self) -> usize {
        codec::encoded_len(&self.op).max(self.content.as_ref().map_or(0, Bytes::len))
    }

    /// Returns whether it acts on the entry of an earlier change or below it, or moves or removes an
    /// ancestor of that.
    fn depends_on(&self, earlier: &QueuedChange) -> bool {
        let only_sets_attrs = matches!(self.op, Op::SetAttrs { .. });
        self.footprints.iter().any(|own| {
            earlier.footprints.iter().any(|other| {
                own.path.is_at_or_below(&other.path)
                    || !only_sets_attrs && other.path.is_at_or_below(&own.path)
            })
        })
    }
}

/// Returns the size of the next batches, after one of `sent` bytes. It grows only if it was needed.
fn next_batch_bytes(limit: usize, sent: usize, took: Duration) -> usize {
    let next = if took > BATCH_TIME_MAX {
        (sent as f64 * BATCH_TIME_MAX.div_duration_f64(took)) as usize
    } else if 2 * took <= BATCH_TIME_MAX {
        limit.max(2 * sent)
    } else {
        limit
    };
    next.clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_a_batch_settles_at_what_the_link_moves_in_time() {
        for bytes_per_ms in [100, 2_000, 1_000_000] {
            let took = |bytes: usize| Duration::from_millis((bytes / bytes_per_ms) as u64 + 1);
            let next = |limit, _| next_batch_bytes(limit, limit, took(limit));
            let limit = (0..8).fold(BATCH_BYTES_FIRST, next);
            assert!(took(limit) <= BATCH_TIME_MAX, "{bytes_per_ms}");
            assert!(limit == BATCH_BYTES_MAX || 2 * took(limit) > BATCH_TIME_MAX);
        }
    }
}
