//! Pure: the open ring epochs, and the nodes that a reader tries. `node` builds this from each view
//! of the root group, which opens and closes epochs. The crate documentation describes the
//! protocol.

use crate::fragments::Placement;
use crate::walk::Ring;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::RING_EPOCHS_OPEN_MAX;
use dfs_core::types::{self, ChunkId, NodeId};
use std::sync::Arc;

/// The open epochs, newest first.
///
/// Invariants:
/// 1. There is at least one, and at most `RING_EPOCHS_OPEN_MAX`.
/// 2. Epoch numbers are strictly decreasing.
#[derive(Clone)]
pub struct OpenEpochs {
    rings: Vec<Arc<Ring>>,
}

impl OpenEpochs {
    /// Builds the list from rings in any order. Requires at least one ring and no duplicate epochs.
    pub fn new(mut rings: Vec<Arc<Ring>>) -> Result<OpenEpochs> {
        rings.sort_by_key(|ring| std::cmp::Reverse(ring.epoch()));
        let has_duplicate = rings
            .windows(2)
            .any(|pair| pair[0].epoch() == pair[1].epoch());
        if rings.is_empty() || rings.len() > RING_EPOCHS_OPEN_MAX || has_duplicate {
            let numbers: Vec<String> = rings
                .iter()
                .map(|ring| ring.epoch().0.to_string())
                .collect();
            let numbers = numbers.join(", ");
            return Err(Error::new(
                Code::Corrupt,
                format!(
                    "bad list of open ring epochs [{numbers}] (expected 1 to \
                     {RING_EPOCHS_OPEN_MAX}, without duplicates)"
                ),
            ));
        }
        Ok(OpenEpochs { rings })
    }

    /// Returns whether writes and commits that carry this epoch are accepted.
    pub fn is_open(&self, epoch: types::Epoch) -> bool {
        self.get(epoch).is_some()
    }

    /// Returns the ring of an open epoch.
    pub fn get(&self, epoch: types::Epoch) -> Option<&Arc<Ring>> {
        self.rings.iter().find(|ring| ring.epoch() == epoch)
    }

    /// Returns the newest ring, which places new chunks.
    pub fn newest(&self) -> &Arc<Ring> {
        self.rings.first().expect("invariant 1")
    }

    /// Iterates over the rings, newest first.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Ring>> {
        self.rings.iter()
    }

    /// Returns where to look for a chunk's fragments, each pair once: the live owners in all open
    /// epochs, newest epoch first; then the handoff nodes for owners that are `down`; then the
    /// owners that are down, because failure detection can be wrong and they may have the only copy.
    pub fn read_candidates(&self, chunk: ChunkId, down: &dyn Fn(NodeId) -> bool) -> Placement {
        let mut candidates = Placement::new();
        let mut down_owners = Placement::new();
        for ring in &self.rings {
            for (node, fragment) in ring.placement(chunk) {
                let list = if down(node) {
                    &mut down_owners
                } else {
                    &mut candidates
                };
                if !list.contains(&(node, fragment)) {
                    list.push((node, fragment));
                }
            }
        }
        if !down_owners.is_empty() {
            for ring in &self.rings {
                for pair in ring.placement_without(chunk, down) {
                    if !candidates.contains(&pair) {
                        candidates.push(pair);
                    }
                }
            }
        }
        candidates.extend(down_owners);
        candidates
    }
}
