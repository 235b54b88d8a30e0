//! The write path of one chunk. A small chunk is buffered in memory and passed to the appender. A
//! large one is hashed while it is written to a temporary file.

use crate::chunks::core::acquire;
use crate::chunks::hash::hash_of;
use crate::chunks::index::rows::Location;
use crate::chunks::large::outboard::OutboardBuilder;
use crate::chunks::large::update_builder;
use crate::chunks::layout::Footer;
use crate::chunks::pack::ops::Put;
use crate::chunks::store::ChunkStore;
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Error, Result};
use dfs_core::types::ChunkHash;
use dfs_env::{DiskFile, OpenMode};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Maximum number of append attempts for a chunk whose existing copy turns out to be missing or
/// corrupt.
const APPEND_ATTEMPTS_MAX: u32 = 4;

/// Receives the bytes of one chunk in order. If it is dropped unfinished, nothing is stored.
///
/// It holds part of the store's memory budget, so the caller must bound the time that it waits for
/// more bytes.
pub struct ChunkWriter {
    store: Arc<ChunkStore>,
    hash: ChunkHash,
    /// The declared length and the bytes received so far.
    len: u64,
    received: u64,
    /// Received but not yet written: all of a small chunk, or at most one slice of a large one.
    buffer: BytesMut,
    /// A small chunk that arrived in one piece, kept without copying.
    single_part: Bytes,
    permit: Option<OwnedSemaphorePermit>,
    /// `None` for a small chunk.
    file: Option<TemporaryFile>,
}

/// The temporary file of a large chunk.
struct TemporaryFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    /// `None` while a slice is being hashed, and after a failed write.
    builder: Option<OutboardBuilder>,
    written: u64,
}

impl ChunkStore {
    /// Starts writing a chunk of `len` bytes. Waits while too many bytes are in flight.
    ///
    /// # Errors
    /// `usage` if the chunk is too large; `no_space`.
    pub async fn begin(self: &Arc<Self>, hash: ChunkHash, len: u64) -> Result<ChunkWriter> {
        let core = &self.core;
        core.guard.check()?;
        let limit = core.options.chunk_bytes_max;
        if len > limit {
            return Err(Error::usage(format!(
                "a chunk of {len} bytes is too large (at most {limit})"
            )));
        }
        let (permit, file) = if len < core.options.pack_chunk_bytes_max {
            let bytes = u32::try_from(len).expect("checked by the options");
            (acquire(&core.queued_bytes, bytes).await, None)
        } else {
            core.large
                .ensure_path_usable(&core.quarantine, hash)
                .await?;
            let permit = acquire(&core.large.writers, 1).await;
            let path = core.large.temporary_path();
            let opened = core.env.disk.open(&path, OpenMode::CreateNew).await;
            let file = opened.map_err(|e| Error::io("create chunk file", &path, &e))?;
            let builder = Some(OutboardBuilder::new(u64::from(core.options.group_bytes)));
            let temporary = TemporaryFile {
                path,
                file,
                builder,
                written: 0,
            };
            (permit, Some(temporary))
        };
        Ok(ChunkWriter {
            store: self.clone(),
            hash,
            len,
            received: 0,
            buffer: BytesMut::new(),
            single_part: Bytes::new(),
            permit: Some(permit),
            file,
        })
    }
}

impl ChunkWriter {
    /// Appends the next bytes. A complete small chunk or a full slice is used without copying.
    /// Smaller parts are coalesced, because hashing and writing a few KiB at a time is slow.
    ///
    /// # Errors
    /// `usage` if more bytes arrive than were declared; `no_space`. After an error, the writer can
    /// only be dropped.
    pub async fn write(&mut self, bytes: Bytes) -> Result<()> {
        let total = self.received.saturating_add(bytes.len() as u64);
        if total > self.len {
            return Err(Error::usage(format!(
                "chunk {} has more than the declared {} bytes",
                self.hash, self.len
            )));
        }
        self.received = total;
        // A small chunk stays in memory until it is finished, so it has no slice limit.
        let slice = match self.file {
            Some(_) => usize::try_from(self.store.core.options.slice_bytes).unwrap_or(usize::MAX),
            None => usize::MAX,
        };
        let last = self.received == self.len;
        if self.buffer.is_empty() {
            match self.file {
                None if last => {
                    self.single_part = bytes;
                    return Ok(());
                }
                Some(_) if bytes.len() == slice || last && bytes.len() < slice => {
                    return self.write_slice(bytes).await;
                }
                _ => {}
            }
        }
        let mut bytes = &bytes[..];
        if self.buffer.capacity() == 0 {
            // The options bound this size to what fits in memory.
            let options = &self.store.core.options;
            let capacity = self
                .len
                .min(options.slice_bytes.max(options.pack_chunk_bytes_max));
            self.buffer
                .reserve(usize::try_from(capacity).unwrap_or(usize::MAX));
        }
        while !bytes.is_empty() {
            let (now, rest) = bytes.split_at(bytes.len().min(slice - self.buffer.len()));
            self.buffer.extend_from_slice(now);
            bytes = rest;
            if self.buffer.len() == slice {
                self.write_buffer().await?;
            }
        }
        Ok(())
    }

    /// Verifies length and hash and makes the chunk durable.
    ///
    /// # Errors
    /// `corrupt` if the length or the hash does not match; `no_space`. Nothing is stored in either
    /// case.
    pub async fn finish(mut self) -> Result<()> {
        if self.received != self.len {
            return Err(Error::corrupt(format!(
                "chunk {} ended after {} of {} bytes",
                self.hash, self.received, self.len
            )));
        }
        if self.file.is_some() {
            self.finish_large().await
        } else {
            self.finish_small().await
        }
    }

    async fn finish_small(&mut self) -> Result<()> {
        let data = if self.buffer.is_empty() {
            std::mem::take(&mut self.single_part)
        } else {
            std::mem::take(&mut self.buffer).freeze()
        };
        let core = &self.store.core;
        self.ensure_hash_matches(hash_of(&core.env, data.clone()).await)?;
        let hash = self.hash;
        for _ in 0..APPEND_ATTEMPTS_MAX {
            let put = Put {
                data: data.clone(),
                moved_from: None,
                _permit: self.permit.take(),
            };
            let was_appended = core.submit(hash, Some(put)).await?;
            // An existing copy counts only after it is verified on disk. A corrupt one is
            // quarantined by that check, and the next append replaces it.
            if was_appended || self.store.confirm(hash).await?.is_some() {
                return Ok(());
            }
        }
        let error = format!(
            "chunk {hash} was repeatedly removed or found corrupt while it was being written"
        );
        Err(Error::unavailable(error).hint("try again"))
    }

    fn ensure_hash_matches(&self, found: ChunkHash) -> Result<()> {
        if found == self.hash {
            return Ok(());
        }
        Err(Error::corrupt(format!(
            "the received bytes have the hash {found}, not the declared {}",
            self.hash
        )))
    }

    /// Writes the buffered bytes.
    async fn write_buffer(&mut self) -> Result<()> {
        let slice = std::mem::take(&mut self.buffer).freeze();
        self.write_slice(slice.clone()).await?;
        // Reuse the buffer for the next slice, since a fresh page costs more than a copy. If it is
        // still shared, start with a new one.
        self.buffer = slice.try_into_mut().unwrap_or_default();
        self.buffer.clear();
        Ok(())
    }

    /// Hashes and writes one slice of a large chunk concurrently.
    async fn write_slice(&mut self, slice: Bytes) -> Result<()> {
        let core = &self.store.core;
        let Some(temporary) = &mut self.file else {
            return Ok(());
        };
        let builder = temporary.builder.take();
        let builder = builder.ok_or_else(|| Error::failed("the chunk's writer has failed"))?;
        let parts = vec![slice.clone()];
        let write = temporary.file.write_behind(temporary.written, parts);
        let hashing = update_builder(&core.env, builder, slice.clone());
        let (builder, written) = tokio::join!(hashing, write);
        written.map_err(|e| core.guard.failed_write("write chunk", &temporary.path, &e))?;
        temporary.builder = Some(builder);
        temporary.written += slice.len() as u64;
        Ok(())
    }

    async fn finish_large(&mut self) -> Result<()> {
        self.write_buffer().await?;
        let core = self.store.core.clone();
        let Some(temporary) = &mut self.file else {
            return Ok(());
        };
        let builder = temporary.builder.take();
        let builder = builder.ok_or_else(|| Error::failed("the chunk's writer has failed"))?;
        let file = temporary.file.clone();
        let path = temporary.path.clone();
        let end = temporary.written;
        let (found, outboard) = builder.finish();
        self.ensure_hash_matches(found)?;
        // Invariant 1: the file has every byte that was hashed.
        assert_eq!(end, outboard.len());
        let footer = Footer {
            len: self.len,
            group_bytes: core.options.group_bytes,
            hash: self.hash,
        };
        let trailer = vec![
            Bytes::from(outboard.bytes()),
            Bytes::copy_from_slice(&footer.encode()),
        ];
        let synced = file.write_sync(end, trailer).await;
        synced.map_err(|e| core.guard.failed_write("sync chunk", &path, &e))?;
        file.drop_cache(0, end);
        let hash = self.hash;
        // A pack has this chunk only if the size limit for packing has changed. Keep an intact record.
        if let Some(Location::Pack { .. }) = core.index.get(hash).await? {
            if self.store.confirm(hash).await?.is_some() {
                return Ok(());
            }
            core.submit(hash, None).await?;
        }
        // Run in a separate task, so that a cancelled caller cannot leave a renamed file that is
        // missing from the index.
        self.file = None;
        let permit = self.permit.take();
        let task = async move {
            let installed = core
                .large
                .install(&core.index, &core.quarantine, &path, hash, footer.len)
                .await;
            if installed.is_err() {
                let _ = core.env.disk.remove(&path).await;
            }
            drop(permit);
            installed
        };
        self.store.run_uncancellable("chunk-install", task).await
    }
}

impl Drop for ChunkWriter {
    fn drop(&mut self) {
        // A temporary file that a crash leaves is removed at the next open.
        if let Some(temporary) = self.file.take() {
            let env = &self.store.core.env;
            let disk = env.disk.clone();
            let permit = self.permit.take();
            let cleanup = async move {
                let _ = disk.remove(&temporary.path).await;
                drop(permit);
            };
            env.spawn.spawn("chunk-abandon", Box::pin(cleanup));
        }
    }
}
