//! Pure: divides equally endangered fragments into the jobs that restore them, and orders those.
//!
//! The packed fragments of one source disk form batches, in the order of that disk. Any other
//! fragment is a job of its own. The source disks take turns, so that all work at once.

use crate::chunk::fetch::fragment_len;
use dfs_core::limits::MIB;
use dfs_core::types::{FragmentId, NodeId};
use dfs_proto::FragmentPlace;
use dfs_store::chunks::{REPAIR_BATCH_BYTES, REPAIR_BYTES_PER_DISK};
use std::collections::{BTreeMap, VecDeque};

/// Fragments of one batch. If each takes a seek, a hard disk reads them in four seconds.
const BATCH_FRAGMENTS_MAX: usize = 512;
/// The least cost of a job, which bounds their number.
const COST_BYTES_MIN: u64 = MIB;
/// The least and the most bytes in flight on a node. One fast disk needs four large chunks.
const IN_FLIGHT_BYTES_MIN: u64 = 32 * MIB;
const IN_FLIGHT_BYTES_MAX: u64 = 256 * MIB;

/// A fragment that belongs on this node, with the length of its chunk.
pub(super) type Missing = (FragmentId, u32);

/// Fragments that are restored together.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Job {
    /// The source of a batch. `None`: one fragment, which is copied from any node or rebuilt.
    pub source: Option<NodeId>,
    pub fragments: Vec<Missing>,
    bytes: u64,
}

impl Job {
    pub fn single(missing: Missing) -> Job {
        Job {
            source: None,
            fragments: vec![missing],
            bytes: fragment_len(missing.0, missing.1).into(),
        }
    }

    /// Returns the bytes that count as in flight. Of a long fragment, two blocks are in memory.
    pub fn cost(&self) -> u64 {
        self.bytes.clamp(COST_BYTES_MIN, REPAIR_BATCH_BYTES)
    }

    fn has_space_for(&self, other: &Job) -> bool {
        self.source.is_some()
            && self.source == other.source
            && self.fragments.len() < BATCH_FRAGMENTS_MAX
            && self.bytes + other.bytes <= REPAIR_BATCH_BYTES
    }
}

/// Returns the cost of the jobs that a node with this many writable disks runs at once.
pub(super) fn in_flight_bytes_max(disks: usize) -> u64 {
    (disks as u64 * REPAIR_BYTES_PER_DISK).clamp(IN_FLIGHT_BYTES_MIN, IN_FLIGHT_BYTES_MAX)
}

/// Returns the jobs for these fragments, given the source of each if one is known.
pub(super) fn plan(
    missing: Vec<Missing>,
    sources: Vec<Option<(NodeId, FragmentPlace)>>,
) -> VecDeque<Job> {
    let mut located = Vec::from_iter(missing.into_iter().zip(sources));
    located.sort_by_key(|(_, source)| source.and_then(|(_, place)| place.record));
    let mut by_disk: BTreeMap<Option<(NodeId, u32)>, Vec<Job>> = BTreeMap::new();
    for (missing, source) in located {
        let job = Job {
            source: source.and_then(|(node, place)| place.record.and(Some(node))),
            ..Job::single(missing)
        };
        let disk = source.map(|(node, place)| (node, place.disk));
        let jobs = by_disk.entry(disk).or_default();
        match jobs.last_mut().filter(|last| last.has_space_for(&job)) {
            Some(batch) => {
                batch.fragments.push(missing);
                batch.bytes += job.bytes;
            }
            None => jobs.push(job),
        }
    }
    let numbered = by_disk
        .into_values()
        .flat_map(|jobs| jobs.into_iter().enumerate());
    let mut all = Vec::from_iter(numbered);
    all.sort_by_key(|(turn, _)| *turn);
    all.into_iter().map(|(_, job)| job).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkHash;

    fn missing(number: u64, len: u32) -> Missing {
        (ChunkHash::of(&number.to_le_bytes()).into(), len)
    }

    fn place(disk: u64, offset: Option<u64>) -> Option<(NodeId, FragmentPlace)> {
        let disk = disk as u32;
        let record = offset.map(|offset| (1, offset));
        Some((NodeId(2), FragmentPlace { disk, record }))
    }

    #[test]
    fn batches_are_bounded_follow_their_disk_and_alternate_between_disks() {
        for (len, per_batch) in [(64 << 10, 128), (100, BATCH_FRAGMENTS_MAX as u64)] {
            let numbers = || (0..4 * per_batch).rev();
            let jobs = plan(
                numbers().map(|it| missing(it, len)).collect(),
                numbers().map(|it| place(it % 2, Some(it))).collect(),
            );
            assert_eq!(jobs.len(), 4);
            for (job, first) in jobs.iter().zip([0, 1, 2 * per_batch, 2 * per_batch + 1]) {
                let expected = (0..per_batch).map(|at| missing(first + 2 * at, len));
                assert_eq!(job.fragments, Vec::from_iter(expected));
                assert_eq!(job.source, Some(NodeId(2)));
            }
        }
    }

    #[test]
    fn files_and_fragments_without_a_source_are_fetched_alone() {
        let all = Vec::from_iter((0..4).map(|it| missing(it, 9)));
        let jobs = plan(
            all.clone(),
            vec![None, None, place(0, None), place(0, None)],
        );
        assert_eq!(jobs, [0, 2, 1, 3].map(|at| Job::single(all[at])));
    }
}
