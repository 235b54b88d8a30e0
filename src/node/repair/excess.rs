//! Deletes excess replicas: local chunk copies that belong on other nodes. Called at the end of a
//! backfill scan.
//!
//! A copy is deleted only if every node of the acting set has confirmed its own copy, which
//! protects that copy for the grace period, and the local copy has been unused for that long. Each
//! chunk is decided on its own, regardless of other chunks that are missing here; only that lets a
//! full disk regain space. While owners are down and no handoff nodes can replace them, the copy is
//! kept, because it may be one of the last.

use crate::chunk::confirm::CopyCount;
use crate::repair::backfill::ScanTopology;
use crate::repair::component::Repair;
use crate::repair::scan::BackfillScan;
use dfs_core::error::Result;
use dfs_core::limits::COPIES;
use dfs_core::types::ChunkHash;
use dfs_proto::ChunkCheck;
use dfs_store::chunks;
use std::time::Duration;

/// Stored chunks listed per page.
const PAGE_CHUNKS: usize = 1_024;
/// A copy is kept for this long after its last use.
const GRACE: Duration = Duration::from_secs(60);

impl Repair {
    /// Deletes the excess replicas whose acting set has them. Keeps those that were used recently
    /// or are not fully replicated yet.
    pub(super) async fn delete_excess_replicas(
        &self,
        topology: &ScanTopology,
        scan: &mut BackfillScan,
    ) -> Result<()> {
        let mut from = Some(ChunkHash([0; 32]));
        while let Some(start) = from {
            let view = self.cluster.view();
            if ScanTopology::of(&view) != *topology {
                return Ok(());
            }
            let as_of = self.env.clock.now();
            let page = self
                .storage
                .chunk_store()
                .list(start, None, PAGE_CHUNKS)
                .await?;
            let last = page.last().filter(|_| page.len() >= PAGE_CHUNKS);
            from = last.and_then(|(hash, _)| chunks::next_hash(*hash));
            let excess: Vec<(ChunkHash, u64)> = page
                .into_iter()
                .filter(|(hash, _)| !view.acting_set(hash).contains(&self.local.id))
                .collect();
            scan.excess += excess.len() as u64;
            if !excess.is_empty() {
                let (dropped, recent) = self.delete_excess_page(excess, as_of, topology).await?;
                scan.excess -= dropped;
                scan.recently_used += recent;
                scan.moved += dropped;
            }
            self.throttle.pause(as_of).await;
        }
        self.backfill.set_excess(scan.excess);
        Ok(())
    }

    /// Deletes those of these copies that are safe to delete. Returns how many were deleted, and
    /// how many were kept because of recent use.
    async fn delete_excess_page(
        &self,
        excess: Vec<(ChunkHash, u64)>,
        as_of: Duration,
        topology: &ScanTopology,
    ) -> Result<(u64, u64)> {
        let all = excess.len();
        let old: Vec<_> = excess
            .into_iter()
            .filter(|(hash, _)| self.chunks.pins().is_old(hash, as_of, GRACE))
            .collect();
        let mut recent = (all - old.len()) as u64;
        if old.is_empty() {
            return Ok((0, recent));
        }
        let count = match self
            .chunks
            .confirm_on_acting_sets(&old, ChunkCheck::Present)
            .await
        {
            Ok(count) => count,
            Err(error) => {
                tracing::debug!(
                    %error,
                    "cannot confirm excess replicas with any node of their acting sets"
                );
                return Ok((0, recent));
            }
        };
        let mut dropped = 0;
        for ((hash, _), count) in old.into_iter().zip(count) {
            // The whole acting set must have confirmed the chunk with the right length. If the ring
            // has changed since the page was filtered, this node may have counted its own copy.
            let view = self.cluster.view();
            let changed = ScanTopology::of(&view) != *topology;
            if changed || !is_redundant(count, view.rings.newest().nodes().len()) {
                continue;
            }
            let Some(lock) = self.chunks.pins().try_lock_for_delete(hash, as_of, GRACE) else {
                recent += 1;
                continue;
            };
            self.storage.chunk_store().remove(hash).await?;
            drop(lock);
            dropped += 1;
        }
        Ok((dropped, recent))
    }
}

/// Returns whether there are enough copies without the excess one. `ring` is the number of ring
/// nodes, up or down. Nodes that are down are not in the acting set, so it may be smaller than the
/// required number of copies.
fn is_redundant(count: CopyCount, ring: usize) -> bool {
    let wanted = count.acting_set_size.max(COPIES.min(ring));
    count.acting_set_size > 0 && count.copies >= wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excess_replica_is_kept_while_owners_are_down() {
        let count = |copies, acting_set_size| CopyCount {
            copies,
            acting_set_size,
            unresponsive: 0,
        };
        assert!(is_redundant(count(3, 3), 5));
        assert!(!is_redundant(count(2, 3), 5));
        // Two of three owners are down, and there are no handoff nodes.
        assert!(!is_redundant(count(1, 1), 3));
        // The ring is smaller because one or two of three nodes are being drained.
        assert!(is_redundant(count(2, 2), 2));
        assert!(is_redundant(count(1, 1), 1));
        assert!(!is_redundant(count(0, 0), 0), "no node stores chunks");
    }
}
