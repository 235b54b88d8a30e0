//! Pure: what the absence of nodes means for the chunks of one redundancy. `dfs status`, the dry
//! runs and `dfs recover` share these calculations.

use crate::cluster::topology::domains::{Domains, Level};
use crate::cluster::topology::tolerance::Tolerance;
use dfs_core::types::{ChunkHash, ChunkId, NodeId, Redundancy};
use dfs_ring::Ring;

/// Sampled chunks for each node of a ring, and the bounds of their total. The estimate of one node's
/// share then has a standard error of a few percent.
const SAMPLES_PER_NODE: usize = 200;
const SAMPLES_MIN: usize = 2_000;
const SAMPLES_MAX: usize = 50_000;

/// Shares of the chunks of one redundancy, from 0 to 1.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Exposure {
    /// Chunks with too few owners left to be read.
    pub unreadable: f64,
    /// Chunks that need all of their remaining owners.
    pub at_minimum: f64,
}

impl Exposure {
    /// Estimates the shares from a sample. `owners_left` counts the remaining owners of a chunk.
    pub fn sample(
        ring: &Ring,
        redundancy: Redundancy,
        owners_left: &dyn Fn(ChunkId) -> usize,
    ) -> Exposure {
        let mut exposure = Exposure::default();
        for (share, chunk) in sample_chunks(ring, redundancy) {
            exposure.add(redundancy, share, owners_left(chunk));
        }
        exposure
    }

    /// Adds a share of the chunks, each of which has this many owners left.
    pub fn add(&mut self, redundancy: Redundancy, share: f64, owners_left: usize) {
        if owners_left < redundancy.needed() {
            self.unreadable += share;
        } else if owners_left == redundancy.needed() {
            self.at_minimum += share;
        }
    }
}

/// Returns pseudo-random chunk ids, each with the share of all chunks that it represents. Fragments
/// start at independent positions, so a sweep over the ring's ranges cannot enumerate their owners.
pub(crate) fn sample_chunks(ring: &Ring, redundancy: Redundancy) -> Vec<(f64, ChunkId)> {
    let count = (ring.nodes().len() * SAMPLES_PER_NODE).clamp(SAMPLES_MIN, SAMPLES_MAX);
    let sample = |number: u64| {
        let hash = ChunkHash::of(&number.to_le_bytes());
        (1.0 / count as f64, ChunkId { hash, redundancy })
    };
    (0..count as u64).map(sample).collect()
}

/// Returns how many node failures a chunk survives at the acknowledgement of its write.
pub(crate) fn acknowledged_tolerance(tolerance: Tolerance, redundancy: Redundancy) -> usize {
    redundancy.tolerance().min(tolerance.copies() - 1)
}

/// Returns how many of `writable` nodes can fail while new chunks are acknowledged, and those that
/// have just been acknowledged stay readable.
pub(crate) fn write_tolerance(
    tolerance: Tolerance,
    redundancy: Redundancy,
    writable: usize,
) -> usize {
    // An erasure code needs no more nodes than replicas: a degraded write stores several fragments
    // on one node.
    let failures = acknowledged_tolerance(tolerance, redundancy);
    writable.saturating_sub(failures + 1).min(failures)
}

/// Returns the widest level that separates these nodes. An unnamed zone is called a rack or a host.
pub(crate) fn widest_level(domains: &Domains, nodes: &[NodeId]) -> Option<Level> {
    let count = |level: &Level| domains.partition(*level, nodes).len();
    let narrowest_first = Level::ALL.into_iter().rev();
    narrowest_first.filter(|it| count(it) > 1).min_by_key(count)
}

/// Names the chunks of a redundancy in a message. The default needs no mention.
pub(crate) fn chunks_with(redundancy: Redundancy) -> String {
    if redundancy == Redundancy::DEFAULT {
        "chunks".into()
    } else {
        format!("chunks with redundancy {redundancy}")
    }
}
