//! `ChunkStore`: opens the store, starts its background tasks, and provides its public API.

use crate::chunks::background::appender::Appender;
use crate::chunks::background::{compaction, save};
use crate::chunks::check::{self, ReadRecords};
use crate::chunks::core::{Core, stopped};
use crate::chunks::fail_stop::FailStop;
use crate::chunks::index::Index;
use crate::chunks::index::intents::WriteIntents;
use crate::chunks::index::rows::{ChunkUsage, Location};
use crate::chunks::io::{DiskIo, ReadPlan};
use crate::chunks::large::LargeFiles;
use crate::chunks::options::ChunkOptions;
use crate::chunks::pack::files::Packs;
use crate::chunks::pack::ops::QUEUE_MAX;
use crate::chunks::quarantine::Quarantine;
use crate::chunks::reader::{ChunkReader, Verification};
use crate::chunks::recovery;
use crate::chunks::recovery::findings::Recovered;
use bytes::Bytes;
use dfs_core::error::{Invalid, Reason, Result};
use dfs_core::types::{ChunkHash, ChunkId, ChunkRange, Compression, FragmentId, Redundancy};
use dfs_env::{Env, KvEngine};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};

/// All chunks of one disk. See the module documentation for the invariants.
pub struct ChunkStore {
    pub(super) core: Arc<Core>,
    pub(super) recovered: Recovered,
    /// Stops the background tasks when the store is dropped.
    _stop: watch::Sender<()>,
}

impl ChunkStore {
    /// Like [`ChunkStore::open_with`], with the default options.
    #[cfg(any(test, feature = "testing"))]
    pub async fn open(env: Env, dir: &Path, index: Arc<dyn KvEngine>) -> Result<Arc<ChunkStore>> {
        Self::open_with(env, dir, index, ChunkOptions::default()).await
    }

    /// Opens the store in `dir` (`dir/chunks`, `dir/packs`), creating it if needed. `index` is a KV
    /// engine that only the pack index writes to. It may be empty or stale, and is rebuilt if it is
    /// corrupt.
    ///
    /// # Errors
    /// I/O errors, with the path; `corrupt` if the index engine cannot even be emptied.
    pub fn open_with(
        env: Env,
        dir: &Path,
        index: Arc<dyn KvEngine>,
        options: ChunkOptions,
    ) -> BoxFuture<'_, Result<Arc<ChunkStore>>> {
        Box::pin(async move {
            options.assert_consistent();
            let guard = Arc::new(FailStop::new(options.on_fatal.clone()));
            let index = Index::open(env.clone(), index, guard.clone()).await?;
            let disk = env.disk.clone();
            let recent = options.recent_packs;
            let intents = WriteIntents::open(disk.clone(), dir, guard.clone(), recent).await?;
            let packs = Packs::new(
                disk,
                dir.join("packs"),
                guard.clone(),
                options.open_packs_max,
            );
            let io = DiskIo::open(&env, dir, &options).await;
            let files = dir.join("chunks");
            let large = LargeFiles::new(env.clone(), guard.clone(), io.clone(), files, &options);
            let (ops, queue) = mpsc::channel(QUEUE_MAX);
            let (background_ops, background_queue) = mpsc::channel(QUEUE_MAX);
            let core = Arc::new(Core {
                queued_bytes: Arc::new(Semaphore::new(options.queued_bytes_max as usize)),
                buffer_bytes: Arc::new(Semaphore::new(options.buffer_bytes_max as usize)),
                env,
                options,
                guard,
                index,
                intents,
                packs,
                io,
                large,
                quarantine: Quarantine::default(),
                compaction: Notify::new(),
                compaction_requested: Default::default(),
                compaction_blocked: Default::default(),
                active_pack: Default::default(),
                ops,
                background_ops,
                appending: Default::default(),
                stuck_packs: Default::default(),
            });
            let recovered = recovery::recover(&core).await?;
            save::restore_quarantine(&core, dir).await;
            let (stop, stopped) = watch::channel(());
            let spawn = &core.env.spawn;
            let appender = Appender::new(core.clone(), recovered.next_pack);
            let appender = appender.run(queue, background_queue, stopped.clone());
            spawn.spawn("chunk-appender", Box::pin(appender));
            let flusher = save::flush_index(core.clone(), stopped.clone());
            spawn.spawn("chunk-index", Box::pin(flusher));
            let saver = save::save_quarantine(core.clone(), dir.to_owned(), stopped.clone());
            spawn.spawn("chunk-quarantine", Box::pin(saver));
            if core.options.compact_in_background {
                let compactor = compaction::run(core.clone(), stopped);
                spawn.spawn("chunk-compaction", Box::pin(compactor));
                core.compaction.notify_one();
            }
            Ok(Arc::new(ChunkStore {
                core,
                recovered,
                _stop: stop,
            }))
        })
    }

    /// Returns the bytes of a stored fragment's entire chunk, or `None` if the fragment is absent or
    /// known to be corrupt. Reads only the index.
    pub async fn have(&self, id: FragmentId) -> Result<Option<u64>> {
        let location = self.core.usable_location(id).await?;
        Ok(location.map(|location| location.chunk_len()))
    }

    /// Like [`ChunkStore::have`], but also checks the disk. A small chunk is read and verified. A
    /// large one must have the right length, and its footer or its record's header. A copy that fails
    /// is quarantined.
    pub async fn confirm(&self, id: FragmentId) -> Result<Option<u64>> {
        check::confirm(&self.core, id, ReadRecords::Short).await
    }

    /// Like [`ChunkStore::confirm`], but for a small chunk checks only that its pack can be opened.
    pub async fn confirm_present(&self, id: FragmentId) -> Result<Option<u64>> {
        check::confirm(&self.core, id, ReadRecords::None).await
    }

    /// Returns [`ChunkStore::have`] for many chunks, in the order of `ids`.
    pub async fn have_many(&self, ids: Vec<FragmentId>) -> Result<Vec<Option<u64>>> {
        let located = self.core.index.get_many(ids.clone()).await?;
        let packs = located.iter().flatten().filter_map(Location::pack);
        let unopenable = packs.filter(|pack| self.core.packs.is_unopenable(*pack));
        for pack in unopenable.collect::<BTreeSet<u64>>() {
            // Retry the open here, because on a full disk no repair write will. A failure leaves
            // the pack unopenable.
            let _ = self.core.packs.file(pack).await;
        }
        let usable = |(id, location): (&FragmentId, Option<Location>)| {
            let location = location.filter(|location| !self.core.is_unusable(id, location));
            location.map(|location| location.chunk_len())
        };
        Ok(ids.iter().zip(located).map(usable).collect())
    }

    /// Returns the compression that was requested for a fragment, or `None` as [`ChunkStore::have`] does.
    pub async fn compression(&self, id: FragmentId) -> Result<Option<Compression>> {
        let location = self.core.usable_location(id).await?;
        Ok(location.map(|location| location.encoding().compression()))
    }

    /// Returns the fragments of a chunk that are stored and not known to be corrupt, in order.
    pub async fn fragments_of(&self, chunk: ChunkId) -> Result<Vec<FragmentId>> {
        let lengths = self.have_many(chunk.fragments().collect()).await?;
        let stored = chunk.fragments().zip(lengths);
        Ok(stored.filter_map(|(id, len)| len.and(Some(id))).collect())
    }

    /// Reads and verifies `offset..offset+len` of a fragment.
    ///
    /// # Errors
    /// `not_found`; `corrupt` with file and offset; `usage` if the range is out of bounds.
    pub async fn read(&self, id: FragmentId, offset: u64, len: u64) -> Result<Bytes> {
        let reader = self.open_read(id).await?;
        reader.read(offset..offset.saturating_add(len)).await
    }

    /// Returns the [outboard](ChunkReader::outboard) and the unverified bytes of each of one or more
    /// ranges of a replica. It reads the disk once, including all bytes between the ranges.
    ///
    /// # Errors
    /// `not_found`; `corrupt` with file and offset; `usage` if one is no valid range of the replica.
    pub async fn read_with_outboards(&self, ranges: &[ChunkRange]) -> Result<Vec<(Bytes, Bytes)>> {
        let Some(first) = ranges.first().filter(|first| first.is_valid()) else {
            return Err(Reason::Invalid(Invalid::Extent).into());
        };
        let end = ranges.iter().map(|range| range.end()).fold(0, u64::max);
        let plan = ReadPlan::for_client(first.widened_to_groups().offset.into()..end);
        let reader = self.open_for(first.chunk.into(), &plan).await?;
        // Wrong bytes give a wrong outboard, which the client notices like wrong bytes of the range.
        let reader = reader.verified_by(Verification::Receiver);
        reader.read_with_outboards(ranges).await
    }

    /// Like [`ChunkStore::open_for`], for a client whose reads stand alone.
    pub async fn open_read(&self, id: FragmentId) -> Result<ChunkReader> {
        self.open_for(id, &ReadPlan::default()).await
    }

    /// Opens a fragment for streaming.
    ///
    /// # Errors
    /// `not_found`, `corrupt` with file and offset.
    pub async fn open_for(&self, id: FragmentId, plan: &ReadPlan) -> Result<ChunkReader> {
        let handle = self.core.open_chunk(id, plan).await?;
        Ok(ChunkReader {
            core: self.core.clone(),
            id,
            handle,
            offset: 0,
            verification: Verification::Store,
        })
    }

    /// Removes a chunk if it is stored. Durable on return; works on a full disk.
    pub async fn remove(self: &Arc<Self>, id: FragmentId) -> Result<()> {
        self.core.guard.check()?;
        if let Some(Location::Pack { .. }) = self.core.index.get(id).await? {
            return self.core.submit(id, None).await.map(drop);
        }
        let core = self.core.clone();
        let task = async move { core.large.remove(&core.index, &core.quarantine, id).await };
        self.run_uncancellable("chunk-remove", task).await
    }

    /// Verifies one fragment as it is on disk now (for the scrub), past the page cache, and returns its length.
    ///
    /// # Errors
    /// `not_found`; `corrupt` with file and offset, even if only the outboard is corrupt.
    pub async fn verify(&self, id: FragmentId) -> Result<u64> {
        check::verify(&self.core, id).await
    }

    /// Lists the fragments with `from <= hash < to` (`to` `None`: to the end) in order, including
    /// corrupt ones, with the lengths of their chunks. Fewer than `limit` (0 counts as 1) means that
    /// there are no more. A page exceeds `limit` rather than end between two fragments of one hash.
    pub async fn list(
        &self,
        from: ChunkHash,
        to: Option<ChunkHash>,
        limit: usize,
    ) -> Result<Vec<(FragmentId, u64)>> {
        let page = self.core.index.list(from, to, limit.max(1)).await?;
        Ok(page
            .into_iter()
            .map(|(id, location)| (id, location.chunk_len()))
            .collect())
    }

    /// Returns the counters of each redundancy that is stored. Reads only memory.
    pub fn usage(&self) -> BTreeMap<Redundancy, ChunkUsage> {
        self.core.index.totals().0
    }

    /// Returns the number of stored fragments and the bytes of their data on disk.
    pub fn totals(&self) -> (u64, u64) {
        let totals = self.core.index.totals().sum();
        (totals.fragments, totals.disk_bytes)
    }

    /// Returns the number of copies that are known to be corrupt or missing. They are out of use
    /// until they are rewritten.
    pub fn quarantined_count(&self) -> u64 {
        self.core.quarantine.len()
    }

    /// Returns the number of unreadable index rows found so far. Their chunks count as absent, and
    /// the next open rebuilds the index.
    pub fn unreadable_rows(&self) -> u64 {
        self.core.index.unreadable()
    }

    /// Returns whether the disk may have chunks that [`ChunkStore::list`] omits, and that a later start
    /// can find.
    pub(crate) fn may_have_unlisted_chunks(&self) -> bool {
        self.recovered.has_unread_pack || self.unreadable_rows() > 0
    }

    /// Returns the corruption found at open, each with file and offset.
    pub fn corruption_at_open(&self) -> &[String] {
        &self.recovered.corruption
    }

    /// Compacts every pack of which enough is dead, and returns the number removed. Also runs in
    /// the background, unless the options disable that.
    ///
    /// # Errors
    /// `no_space` when live records cannot be copied.
    pub async fn compact(&self) -> Result<u64> {
        compaction::compact_all(&self.core).await
    }

    /// Has the next compaction, which starts at once, also take packs with few dead bytes.
    pub fn request_compaction(&self) {
        (self.core.compaction_requested).store(true, Ordering::Relaxed);
        self.core.compaction.notify_one();
    }

    /// Returns the bytes of the dead records in all packs.
    pub fn dead_bytes(&self) -> u64 {
        self.core.index.dead_bytes()
    }

    /// Closes the active pack, so that it can be compacted. The next small chunk starts a new pack.
    pub async fn roll(&self) -> Result<()> {
        let _appending = self.core.appending.lock().await;
        self.core.close_active_pack();
        self.core.guard.check()
    }

    /// Flushes the index, so that the next open has little to scan. Not needed for durability.
    pub async fn flush_index(&self) -> Result<()> {
        self.core.index.flush().await
    }

    /// Runs a change in a separate task, so that cancelling the caller cannot leave it incomplete.
    pub(super) async fn run_uncancellable(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<()> {
        let (send, receive) = oneshot::channel();
        let task = async move {
            // The caller may have been cancelled.
            let _ = send.send(work.await);
        };
        self.core.env.spawn.spawn(name, Box::pin(task));
        receive.await.map_err(|_| stopped())?
    }
}
