//! Estimates the bytes that a long repair has left. A scan knows them only at its end, because it
//! fetches while it lists. So a second listing runs ahead of it, and only counts. Nothing but the
//! display depends on the result.

use crate::chunk::fetch::fragment_len;
use crate::repair::backfill::scan::ColocatedShards;
use crate::repair::component::Repair;
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_core::types::{ChunkHash, Epoch, GroupId};
use std::collections::BTreeSet;
use std::convert::Infallible;

/// A repair is long once its scan has fetched this much without reaching its end.
const LONG_REPAIR_BYTES: u64 = 32 * MIB;

impl Repair {
    /// Runs beside a scan until it is dropped, and sets the estimate once the repair turns out long.
    pub(super) async fn estimate_if_long(&self, epoch: Epoch) -> Infallible {
        let copied = || self.backfill.lock().copied_bytes;
        let before_scan = copied();
        // Fragments that were handed off would count as missing.
        while copied() - before_scan < LONG_REPAIR_BYTES
            || self.backfill.lock().missing_bytes.is_some()
            || self.uses_handoff_nodes()
        {
            self.env.wait_for_tick(super::POLL_INTERVAL).await;
        }
        let before_count = copied();
        match self.count_missing_bytes(epoch).await {
            Ok(bytes) => {
                let left = bytes.saturating_sub(copied() - before_count);
                self.backfill.lock().missing_bytes.get_or_insert(left);
            }
            Err(error) => tracing::debug!(%error, "cannot estimate the size of a repair"),
        }
        std::future::pending().await
    }

    /// A chunk that several shards list counts several times.
    async fn count_missing_bytes(&self, epoch: Epoch) -> Result<u64> {
        let began = self.env.clock.now();
        let mut bytes = 0;
        let mut pending = vec![GroupId::FIRST];
        let mut visited = BTreeSet::new();
        let mut covered = BTreeSet::new();
        while let Some(group) = pending.pop() {
            if !visited.insert(group) {
                continue;
            }
            let mut from = (!covered.contains(&group)).then_some(ChunkHash([0; 32]));
            let mut colocated = ColocatedShards::default();
            while let Some(start) = from {
                let asked = self.throttle.now();
                let page = self
                    .fetch_reference_page(group, start, epoch, began)
                    .await?;
                from = page.next;
                colocated.record(page.colocated);
                let missing = self.filter_missing(&page.chunks).await?;
                for (id, len) in self
                    .storage
                    .chunk_store()
                    .without_unverified(missing)
                    .await?
                {
                    bytes += u64::from(fragment_len(id, len));
                }
                self.throttle.pause(asked).await;
            }
            covered.extend(colocated.fully_covered());
            let (children, moved_children) = self.cluster.child_shards_of(group).await?;
            pending.extend(children.into_iter().chain(moved_children));
        }
        Ok(bytes)
    }
}
