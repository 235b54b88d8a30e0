//! Finds the files that this node's lost chunks belong to, for its heartbeat; without lost chunks,
//! those of its unavailable chunks. It asks the leader of every shard, and repeats that while it has
//! such chunks, because files get renamed, replaced and removed.

use crate::cluster::view::locations::all_locations_known;
use crate::status::chunk_files::files_of;
use crate::status::component::Status;
use dfs_core::codec;
use dfs_core::error::Result;
use dfs_core::limits::PAGE_BYTES_MAX;
use dfs_core::types::{ChunkId, GroupId};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::{LOST_CHUNKS_MAX, LostFile, LostFiles, call};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks for lost chunks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A search reads all entries of the affected shards, so it pauses this many times its duration.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Time that a shard's leader has for its search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);

/// Keeps the names of the lost files up to date.
#[derive(Default)]
pub(crate) struct LostFilesWorker {
    /// No search starts before this time.
    not_before: Duration,
}

impl Worker for LostFilesWorker {
    type Component = Status;
    const NAME: &'static str = "lost files";

    async fn wait(&mut self, status: &Arc<Status>) {
        status.env.wait_for_tick(POLL_INTERVAL).await;
    }

    async fn work(&mut self, status: &Arc<Status>, errors: &Errors) {
        let unreadable = status.repair.unreadable_chunks();
        let began = status.env.clock.now();
        // The last result is kept: one timeout makes a scan miss a loss that the next finds again.
        if unreadable.reported().is_empty() || began < self.not_before {
            return;
        }
        let chunks: Vec<ChunkId> = unreadable.reported().iter().map(|it| it.chunk).collect();
        let found = match status.search_all_shards(&chunks).await {
            Ok(found) => found,
            // The last result stands.
            Err(error) => return errors.record(&error),
        };
        let now = status.env.clock.now();
        self.not_before = now + (now.saturating_sub(began) * PAUSE_FACTOR).min(PAUSE_MAX);
        let (_, before) =
            std::mem::replace(&mut *status.lost_files.lock(), (unreadable, found.clone()));
        if before != found {
            status.local.heartbeat_now.notify_one();
        }
        if before.files.iter().any(|file| !found.files.contains(file)) {
            // Its chunks may no longer be needed.
            status.chunks.repair_queue().request_scan();
        }
    }
}

impl Status {
    /// Returns what the heartbeat says about the files of this node's unreadable chunks.
    pub(super) fn reported_lost_files(&self) -> LostFiles {
        let current = self.repair.unreadable_chunks();
        let (searched, mut found) = self.lost_files.lock().clone();
        let chunks = current.reported();
        // The files of unavailable chunks must not be reported as lost.
        let is_same_kind = current.lost.is_empty() == searched.lost.is_empty();
        if !is_same_kind || chunks.is_disjoint(searched.reported()) {
            return LostFiles::default();
        }
        found.is_complete &=
            chunks.len() < LOST_CHUNKS_MAX && chunks.is_subset(searched.reported());
        found
    }

    /// Asks all shards that have a leader. The result is incomplete if there are others.
    async fn search_all_shards(&self, chunks: &[ChunkId]) -> Result<LostFiles> {
        let view = self.cluster.view();
        let mut found = LostFiles {
            files: Vec::new(),
            is_complete: all_locations_known(view.groups.iter()),
        };
        let shards = view.groups.iter().filter(|it| it.group != GroupId::ROOT);
        let shards: Vec<_> = shards.map(|it| (it.group, it.leader)).collect();
        for (group, leader) in shards {
            let chunks = chunks.to_vec();
            if self.replicas.leads(group) {
                found.extend(self.lost_files_in_shard(group, chunks).await?);
            } else if leader.is_some() {
                let request = call::NameLostFiles { group, chunks };
                let files = self.cluster.call_leader(group, request, SEARCH_TIMEOUT);
                found.extend(files.await?);
            } else {
                found.is_complete = false;
            }
        }
        Ok(found)
    }

    /// Returns the first file versions that contain these chunks, as the leader of a shard.
    pub(crate) async fn lost_files_in_shard(
        &self,
        group: GroupId,
        chunks: Vec<ChunkId>,
    ) -> Result<Vec<LostFile>> {
        let mut first = LostFiles::default();
        first.extend(self.files_in_shard(group, chunks).await?);
        Ok(first.files)
    }

    /// Like [`Self::lost_files_in_shard`], with as many as fit in a page. Also returns whether those
    /// are all.
    pub(crate) async fn page_of_lost_files(
        &self,
        group: GroupId,
        chunks: Vec<ChunkId>,
    ) -> Result<(Vec<LostFile>, bool)> {
        let all = self.files_in_shard(group, chunks).await?;
        let count = all.len();
        let mut bytes = 0;
        let page = Vec::from_iter(all.into_iter().take_while(|file| {
            bytes += codec::encoded_len(file);
            bytes <= PAGE_BYTES_MAX
        }));
        let is_complete = page.len() == count;
        Ok((page, is_complete))
    }

    async fn files_in_shard(
        &self,
        group: GroupId,
        chunks: Vec<ChunkId>,
    ) -> Result<BTreeSet<LostFile>> {
        let shard = self.replicas.shard(group)?;
        shard.raft.background_read_barrier().await?;
        let machine = shard.machine.clone();
        let search = move || files_of(&machine.view()?, &chunks);
        let by_chunk = self.env.run_blocking(search).await?;
        Ok(by_chunk.into_values().flatten().collect())
    }
}
