//! Drains the cross-shard transactions of a shard that this node leads: rejects new ones while a
//! snapshot or a split waits for the open ones. Otherwise a steady stream of renames would always
//! leave some intent in its way.
//!
//! A drain only ensures progress, and the state machine still checks for intents. So drains are not
//! replicated.

use dfs_core::types::{DfsPath, GroupId};
use dfs_proto::Op;
use dfs_shard::schema::snapshot_home::SnapshotTask;
use dfs_shard::schema::steps::TxnStep;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for open transactions. It covers two commits on slow disks, and is short because
/// other shards may be frozen meanwhile.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the pauses between the checks for intents. They double, and add up to almost `total`.
pub(super) fn drain_pauses(total: Duration) -> Vec<Duration> {
    (1..=9)
        .rev()
        .map(|halvings| total / 2_u32.pow(halvings))
        .collect()
}

/// What is drained: a directory of a shard or, for `None`, the entire shard.
type Scope = (GroupId, Option<DfsPath>);

/// The drains in progress on this node.
#[derive(Clone, Default)]
pub(super) struct Drains(Arc<Mutex<Vec<Scope>>>);

/// Ends a drain when it is dropped.
pub(super) struct DrainGuard {
    drains: Drains,
    scope: Scope,
    /// No other drain had the same scope at the start of this one.
    pub is_first: bool,
}

impl Drains {
    /// Starts to drain a directory or, for `None`, an entire shard.
    pub fn start(&self, shard: GroupId, dir: Option<&DfsPath>) -> DrainGuard {
        let scope = (shard, dir.cloned());
        let mut scopes = self.0.lock();
        let is_first = !scopes.contains(&scope);
        scopes.push(scope.clone());
        DrainGuard {
            drains: self.clone(),
            scope,
            is_first,
        }
    }

    /// Returns whether a step would start a transaction in something that is being drained.
    pub fn rejects(&self, shard: GroupId, step: &TxnStep) -> bool {
        let scopes = self.0.lock();
        scopes
            .iter()
            .any(|(drained, dir)| *drained == shard && takes_intent(step, dir.as_ref()))
    }
}

impl Drop for DrainGuard {
    fn drop(&mut self) {
        let mut scopes = self.drains.0.lock();
        if let Some(at) = scopes.iter().position(|scope| *scope == self.scope) {
            scopes.swap_remove(at);
        }
    }
}

fn takes_intent(step: &TxnStep, dir: Option<&DfsPath>) -> bool {
    match step {
        TxnStep::Prepare(prepare) => {
            dir.is_none_or(|dir| prepare.ops.iter().any(|(op, _)| is_within(op, dir)))
        }
        TxnStep::Freeze(_) => dir.is_none(),
        _ => false,
    }
}

fn is_within(op: &Op, dir: &DfsPath) -> bool {
    op.facts().paths().any(|path| path.is_at_or_below(dir))
}

/// Returns whether a step waits for the shard's intents: it freezes the shard for a snapshot or a
/// split. Neither holds an intent on a name, so the wait cannot deadlock.
pub(super) fn needs_drain(step: &TxnStep) -> bool {
    match step {
        TxnStep::Snapshot(task) => matches!(**task, SnapshotTask::Freeze(_)),
        TxnStep::Freeze(freeze) => match (&freeze.reattachment.from, &freeze.reattachment.to) {
            (Some(from), Some(to)) => from.parent != to.parent && from.dirs == to.dirs,
            _ => false,
        },
        _ => false,
    }
}
