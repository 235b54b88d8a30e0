//! `ChunkStore`: opens the store, starts its background tasks, and provides its public API.

use crate::chunks::background::appender::Appender;
use crate::chunks::background::{compaction, save};
use crate::chunks::check;
use crate::chunks::core::{ChunkHandle, Core, stopped};
use crate::chunks::fail_stop::FailStop;
use crate::chunks::index::Index;
use crate::chunks::index::rows::Location;
use crate::chunks::large::LargeFiles;
use crate::chunks::options::ChunkOptions;
use crate::chunks::pack::files::Packs;
use crate::chunks::pack::ops::QUEUE_MAX;
use crate::chunks::quarantine::Quarantine;
use crate::chunks::reader::ChunkReader;
use crate::chunks::recovery;
use crate::chunks::recovery::findings::Recovered;
use bytes::Bytes;
use dfs_core::error::{Error, Invalid, Reason, Result};
use dfs_core::outboard;
use dfs_core::types::{ChunkHash, ChunkRange};
use dfs_env::{Env, KvEngine};
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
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
            let packs = Packs::new(
                disk,
                dir.join("packs"),
                guard.clone(),
                options.open_packs_max,
            );
            let large = LargeFiles::new(env.clone(), guard.clone(), dir.join("chunks"), &options);
            let (ops, queue) = mpsc::channel(QUEUE_MAX);
            let core = Arc::new(Core {
                queued_bytes: Arc::new(Semaphore::new(options.queued_bytes_max as usize)),
                env,
                options,
                guard,
                index,
                packs,
                large,
                quarantine: Quarantine::default(),
                compaction: Notify::new(),
                active_pack: Default::default(),
                ops,
                appending: Default::default(),
                stuck_packs: Default::default(),
            });
            let recovered = recovery::recover(&core).await?;
            save::restore_quarantine(&core, dir).await;
            let (stop, stopped) = watch::channel(());
            let spawn = &core.env.spawn;
            let appender = Appender {
                core: core.clone(),
                next_pack: recovered.next_pack,
            };
            let appender = appender.run(queue, stopped.clone());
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

    /// Returns the length of a stored chunk in bytes, or `None` if it is absent or known to be
    /// corrupt. Reads only the index.
    pub async fn have(&self, hash: ChunkHash) -> Result<Option<u64>> {
        let location = self.core.usable_location(hash).await?;
        Ok(location.map(|location| location.len()))
    }

    /// Like [`ChunkStore::have`], but also checks the disk. A small chunk is read and verified. A
    /// large one must have a file with the right length and footer. A copy that fails is
    /// quarantined.
    pub async fn confirm(&self, hash: ChunkHash) -> Result<Option<u64>> {
        check::confirm(&self.core, hash, true).await
    }

    /// Like [`ChunkStore::confirm`], but for a small chunk checks only that its pack can be opened.
    pub async fn confirm_present(&self, hash: ChunkHash) -> Result<Option<u64>> {
        check::confirm(&self.core, hash, false).await
    }

    /// Returns [`ChunkStore::have`] for many chunks, in the order of `hashes`.
    pub async fn have_many(&self, hashes: Vec<ChunkHash>) -> Result<Vec<Option<u64>>> {
        let located = self.core.index.get_many(hashes.clone()).await?;
        let pack_of = |location: &Location| match location {
            Location::Pack { address, .. } => Some(address.pack),
            Location::File { .. } => None,
        };
        let packs = located.iter().flatten().filter_map(pack_of);
        let unopenable = packs.filter(|pack| self.core.packs.is_unopenable(*pack));
        for pack in unopenable.collect::<BTreeSet<u64>>() {
            // Retry the open here, because on a full disk no repair write will. A failure leaves
            // the pack unopenable.
            let _ = self.core.packs.file(pack).await;
        }
        let usable = |(hash, location): (&ChunkHash, Option<Location>)| {
            let location = location.filter(|location| !self.core.is_unusable(hash, location));
            location.map(|location| location.len())
        };
        Ok(hashes.iter().zip(located).map(usable).collect())
    }

    /// Reads and verifies `offset..offset+len` of a chunk.
    ///
    /// # Errors
    /// `not_found`; `corrupt` with file and offset; `usage` if the range is out of bounds.
    pub async fn read(&self, hash: ChunkHash, offset: u64, len: u64) -> Result<Bytes> {
        let handle = self.core.open_chunk(hash).await?;
        let chunk_len = handle.len();
        let end = offset.checked_add(len).filter(|end| *end <= chunk_len);
        let end = end.ok_or_else(|| {
            Error::usage(format!(
                "chunk {hash} has {chunk_len} bytes; a read of {len} bytes at offset {offset} \
                 is out of bounds"
            ))
        })?;
        self.core.read_range(hash, &handle, offset..end).await
    }

    /// Returns the chaining values with which a client verifies a range against the chunk's hash;
    /// see [`dfs_core::outboard`]. An entire chunk needs none, and is not even opened.
    ///
    /// # Errors
    /// `not_found`; `corrupt` with file and offset; `usage` if it is no valid range of the chunk.
    pub async fn outboard(&self, range: ChunkRange) -> Result<Bytes> {
        if range.is_entire() {
            return Ok(Bytes::new());
        }
        let handle = self.core.open_chunk(range.chunk.hash).await?;
        if !range.is_valid() || handle.len() != u64::from(range.chunk_len) {
            return Err(Reason::Invalid(Invalid::Extent).into());
        }
        Ok(match handle {
            ChunkHandle::Large(chunk) => chunk.outboard.for_range(&range),
            ChunkHandle::Small(bytes) => {
                let hash = move || outboard::from_chunk(&range, &bytes);
                self.core.env.run_blocking(hash).await
            }
        })
    }

    /// Opens a chunk for streaming.
    ///
    /// # Errors
    /// `not_found`, `corrupt` with file and offset.
    pub async fn open_read(&self, hash: ChunkHash) -> Result<ChunkReader> {
        let handle = self.core.open_chunk(hash).await?;
        Ok(ChunkReader {
            core: self.core.clone(),
            hash,
            handle,
            offset: 0,
        })
    }

    /// Removes a chunk if it is stored. Durable on return; works on a full disk.
    pub async fn remove(self: &Arc<Self>, hash: ChunkHash) -> Result<()> {
        self.core.guard.check()?;
        if let Some(Location::Pack { .. }) = self.core.index.get(hash).await? {
            return self.core.submit(hash, None).await.map(drop);
        }
        let core = self.core.clone();
        let task = async move { core.large.remove(&core.index, &core.quarantine, hash).await };
        self.run_uncancellable("chunk-remove", task).await
    }

    /// Verifies one chunk as it is on disk now (for the scrub) and returns its length.
    ///
    /// # Errors
    /// `not_found`; `corrupt` with file and offset, even if only the outboard is corrupt.
    pub async fn verify(&self, hash: ChunkHash) -> Result<u64> {
        check::verify(&self.core, hash).await
    }

    /// Lists the chunks with `from <= hash < to` (`to` `None`: to the end) in order, with their
    /// lengths, including corrupt ones. Returns at most `limit` (0 counts as 1); fewer means that
    /// there are no more.
    pub async fn list(
        &self,
        from: ChunkHash,
        to: Option<ChunkHash>,
        limit: usize,
    ) -> Result<Vec<(ChunkHash, u64)>> {
        let page = self.core.index.list(from, to, limit.max(1)).await?;
        Ok(page
            .into_iter()
            .map(|(hash, location)| (hash, location.len()))
            .collect())
    }

    /// Returns the current number of stored chunks and their bytes.
    pub fn totals(&self) -> (u64, u64) {
        let totals = self.core.index.totals();
        (totals.chunks, totals.bytes)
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

    /// Returns the corruption found at open, each with file and offset.
    pub fn corruption_at_open(&self) -> &[String] {
        &self.recovered.corruption
    }

    /// Compacts every pack that is at least half dead and returns the number removed. Also runs in
    /// the background, unless the options disable that.
    ///
    /// # Errors
    /// `no_space` when live records cannot be copied.
    pub async fn compact(&self) -> Result<u64> {
        compaction::compact_all(&self.core).await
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
