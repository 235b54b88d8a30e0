//! Pure: the paths at which a leader delays writes while they are copied to another shard.
//!
//! A write barrier only lets a rename make progress; the fingerprint keeps it correct. So barriers
//! are not replicated, and may be lost.

use dfs_core::types::DfsPath;
use dfs_proto::Op;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A barrier ends after this time even if its coordinator has failed. It is a third of a client's
/// default timeout, so a delayed write still succeeds.
const BARRIER_TTL: Duration = Duration::from_secs(10);

/// The barriers by their ids, each with its end on the monotonic clock.
#[derive(Default)]
pub(super) struct BarrierTable(BTreeMap<u64, (Duration, BTreeSet<String>)>);

impl BarrierTable {
    /// Replaces the paths of a barrier. Without any, the barrier ends.
    pub fn set(&mut self, id: u64, paths: &[DfsPath], now: Duration) {
        let paths = paths.iter().map(DfsPath::to_string).collect();
        self.0.insert(id, (now + BARRIER_TTL, paths));
        self.0
            .retain(|_, (end, paths)| now < *end && !paths.is_empty());
    }

    /// Returns whether an operation must wait. One on a lease never does: the lease could expire.
    pub fn delays(&self, op: &Op, now: Duration) -> bool {
        !matches!(op, Op::Lease(_)) && op.facts().paths().any(|path| self.covers(path, now))
    }

    fn covers(&self, path: &DfsPath, now: Duration) -> bool {
        let path = path.as_str();
        self.0.values().any(|(end, paths)| {
            let ancestors = path.match_indices('/').map(|(at, _)| &path[..at]);
            now < *end && ancestors.chain([path]).any(|it| paths.contains(it))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_shard::testing::{hard_link, mkdir, path};

    #[test]
    fn a_barrier_covers_both_paths_of_a_link() {
        let mut table = BarrierTable::default();
        table.set(1, &[path("/a")], Duration::ZERO);
        for op in [hard_link("/a", "/b"), hard_link("/b", "/a")] {
            assert!(table.delays(&op, Duration::ZERO));
        }
    }

    #[test]
    fn a_barrier_covers_its_subtree_until_it_is_released_or_expires() {
        let mut table = BarrierTable::default();
        let start = Duration::ZERO;
        table.set(1, &[path("/a/b")], start);
        let delayed = ["/a", "/a/b", "/a/b/c", "/a/bc"].map(|at| table.delays(&mkdir(at), start));
        assert_eq!(delayed, [false, true, true, false]);
        assert!(!table.delays(&mkdir("/a/b"), BARRIER_TTL));
        table.set(1, &[], start);
        assert!(!table.delays(&mkdir("/a/b"), start));
    }
}
