//! The write path of one fragment. A small replica is buffered in memory and passed to the appender.
//! Anything else is written to a temporary file slice by slice.

use crate::chunks::core::acquire;
use crate::chunks::corruption::ensure_hash_matches;
use crate::chunks::index::rows::Location;
use crate::chunks::large::file::update_builder;
use crate::chunks::large::outboard::OutboardBuilder;
use crate::chunks::large::temporary::TemporaryFile;
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::layout::{Codec, Encoding, fragment_len, is_valid_fragment};
use crate::chunks::pack::ops::Put;
use crate::chunks::pack::record;
use crate::chunks::store::ChunkStore;
use bytes::{Buf, Bytes, BytesMut};
use dfs_core::error::{Error, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{Compression, FragmentId};
use dfs_env::{OpenMode, WRITE_ALIGN};
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Maximum number of append attempts for a chunk whose existing copy turns out to be missing or
/// corrupt.
const APPEND_ATTEMPTS_MAX: u32 = 4;

/// Receives the bytes of one fragment in order. If it is dropped unfinished, nothing is stored.
///
/// It holds part of the store's memory budget, so the caller must bound the time that it waits for
/// more bytes.
pub struct ChunkWriter {
    store: Arc<ChunkStore>,
    id: FragmentId,
    compression: Compression,
    /// Whether the record of a small chunk gets an outboard.
    has_outboard: bool,
    /// The fragment's length and the bytes received so far.
    len: u64,
    received: u64,
    /// The start of a verification group whose end has not arrived.
    incomplete_group: BytesMut,
    /// The slices of a small chunk, and their hashes once there are any.
    slices: Vec<Bytes>,
    builder: Option<Box<OutboardBuilder>>,
    permit: Option<OwnedSemaphorePermit>,
    /// `None` for a small chunk.
    file: Option<TemporaryFile>,
}

impl ChunkStore {
    /// Starts writing a fragment of a chunk of `chunk_len` bytes. Waits while too many bytes are in
    /// flight. If the fragment is already stored, it ends up compressed if either write requested that.
    ///
    /// # Errors
    /// `usage` if the chunk is too large or cannot have this fragment; `no_space`.
    pub async fn begin(
        self: &Arc<Self>,
        id: FragmentId,
        chunk_len: u64,
        compression: Compression,
    ) -> Result<ChunkWriter> {
        self.begin_with(id, chunk_len, compression, false).await
    }

    /// Writes a small chunk as a file, because it is stored as one, which no record may replace.
    async fn replace_file(
        self: &Arc<Self>,
        id: FragmentId,
        chunk: Bytes,
        compression: Compression,
    ) -> Result<()> {
        let len = chunk.len() as u64;
        let mut writer = self.begin_with(id, len, compression, true).await?;
        writer.write(chunk).await?;
        writer.finish_large(None).await
    }

    async fn begin_with(
        self: &Arc<Self>,
        id: FragmentId,
        chunk_len: u64,
        mut compression: Compression,
        needs_file: bool,
    ) -> Result<ChunkWriter> {
        let core = &self.core;
        core.guard.check()?;
        let limit = core.options.chunk_bytes_max;
        if chunk_len > limit {
            return Err(Error::usage(format!(
                "a chunk of {chunk_len} bytes is too large (at most {limit})"
            )));
        }
        let chunk_len = u32::try_from(chunk_len).expect("checked by the options");
        if !is_valid_fragment(id, chunk_len) {
            return Err(Error::usage(format!(
                "{id} is not a valid id for a chunk of {chunk_len} bytes"
            )));
        }
        let len = fragment_len(id, chunk_len);
        let may_pack = !needs_file && core.options.may_pack(id, chunk_len);
        let is_below_limit = may_pack && u64::from(len) < core.options.pack_chunk_bytes_max;
        let mut has_outboard = may_pack
            && compression == Compression::Off
            && u64::from(len) > core.options.pack_outboard_above_bytes;
        // The appender keeps an intact record, so a small chunk normally needs no lookup.
        if (!(is_below_limit || has_outboard) || core.quarantine.contains(&id))
            && let Some(stored) = core.index.get(id).await?
        {
            compression = compression.max(stored.encoding().compression());
            has_outboard &= compression == Compression::Off;
        }
        let (permit, file) = if is_below_limit {
            (acquire(&core.queued_bytes, len).await, None)
        } else if has_outboard {
            // The limits of users count it as a large chunk, and it needs no more memory than one.
            (acquire(&core.large.writers, 1).await, None)
        } else {
            core.large.ensure_path_usable(&core.quarantine, id).await?;
            let permit = acquire(&core.large.writers, 1).await;
            let path = core.large.temporary_path();
            let opened = core.env.disk.open(&path, OpenMode::CreateNew).await;
            let file = opened.map_err(|e| Error::io("create chunk file", &path, &e))?;
            let footer = core.large.new_footer(id, Encoding::plain(chunk_len));
            let write_bytes = core.options.slice_bytes as usize;
            let file = TemporaryFile::new(path, file, footer, compression, write_bytes);
            (permit, Some(file))
        };
        Ok(ChunkWriter {
            store: self.clone(),
            id,
            compression,
            has_outboard,
            len: len.into(),
            received: 0,
            incomplete_group: BytesMut::new(),
            slices: Vec::new(),
            builder: None,
            permit: Some(permit),
            file,
        })
    }
}

impl ChunkWriter {
    /// Saves hashing a data fragment twice. The caller must compute the trailer's outboard from the
    /// same bytes that it writes. Has no effect on replicas and parity.
    pub fn skip_hashing(&mut self) {
        if let Some(file) = &mut self.file {
            file.skip_hashing();
        }
    }

    /// Appends the next bytes. Whole verification groups and the end of the fragment are not copied,
    /// and are hashed at once, while they are in the processor's cache.
    ///
    /// # Errors
    /// `usage` if more bytes arrive than were declared; `no_space`. After an error, the writer can
    /// only be dropped.
    pub async fn write(&mut self, mut bytes: Bytes) -> Result<()> {
        let total = self.received.saturating_add(bytes.len() as u64);
        if total > self.len {
            return Err(Error::usage(format!(
                "chunk {} has more than the declared {} bytes",
                self.id, self.len
            )));
        }
        self.received = total;
        let is_last = self.received == self.len;
        let options = &self.store.core.options;
        let group_bytes = match &self.file {
            Some(file) => file.group_bytes(),
            None => options.group_bytes as usize,
        };
        let slice_bytes_max = (options.slice_bytes as usize).next_multiple_of(group_bytes);
        while !bytes.is_empty() {
            let group = &mut self.incomplete_group;
            if group.is_empty() {
                let excess = if is_last {
                    0
                } else {
                    bytes.len() % group_bytes
                };
                let len = slice_bytes_max.min(bytes.len() - excess);
                if len > 0 {
                    self.add_slice(bytes.split_to(len)).await?;
                    continue;
                }
                *group = aligned_buffer(group_bytes.min(self.len as usize));
            }
            group.extend_from_slice(&bytes.split_to(bytes.len().min(group_bytes - group.len())));
            if group.len() == group_bytes || is_last {
                let slice = std::mem::take(group).freeze();
                self.add_slice(slice).await?;
            }
        }
        Ok(())
    }

    /// Gives back the memory budget of a chunk file whose bytes have all been written. Call it before
    /// waiting for a trailer, which may depend on other writers that are waiting for the budget.
    pub fn release_budget(&mut self) {
        if self.file.is_some() && self.received == self.len {
            self.permit = None;
        }
    }

    /// Like [`ChunkWriter::finish_with`], for a replica.
    pub async fn finish(self) -> Result<()> {
        self.finish_with(None).await
    }

    /// Verifies the fragment and makes it durable. An erasure-coded fragment needs its `trailer`.
    ///
    /// # Errors
    /// `corrupt` if the length, the hash or the trailer does not match; `no_space`. Nothing is
    /// stored in either case.
    pub async fn finish_with(mut self, trailer: Option<FragmentTrailer>) -> Result<()> {
        if self.received != self.len {
            return Err(Error::corrupt(format!(
                "chunk {} ended after {} of {} bytes",
                self.id, self.received, self.len
            )));
        }
        if self.file.is_some() {
            self.finish_large(trailer).await
        } else {
            self.finish_small().await
        }
    }

    async fn finish_small(&mut self) -> Result<()> {
        let (found, outboard) = self.take_builder().finish();
        if outboard.chunk_len() != self.len {
            // A cancelled write has taken the builder with it.
            return Err(Error::failed("the chunk's writer has failed"));
        }
        let id = self.id;
        ensure_hash_matches(found, id.chunk.hash)?;
        let outboard = if self.has_outboard {
            Bytes::from(outboard.bytes())
        } else {
            Bytes::new()
        };
        let slices = std::mem::take(&mut self.slices);
        let core = &self.store.core;
        let plain = self.plain_encoding();
        let (data, encoding) = record::encode(&core.env, &slices, plain, self.compression).await;
        for _ in 0..APPEND_ATTEMPTS_MAX {
            let put = Put {
                data: data.clone(),
                outboard: outboard.clone(),
                encoding,
                moved_from: None,
                _permit: self.permit.take(),
            };
            if core.submit(id, Some(put)).await? {
                return Ok(());
            }
            if let Some(Location::File { .. }) = core.index.get(id).await? {
                let chunk = record::join(&slices);
                return Box::pin(self.store.replace_file(id, chunk, self.compression)).await;
            }
            // An existing copy counts only after it is verified on disk. A corrupt one is
            // quarantined by that check, and the next append replaces it.
            if self.store.confirm(id).await?.is_some() {
                return Ok(());
            }
        }
        let error = format!(
            "chunk {id} was repeatedly removed or found corrupt while it was being written"
        );
        Err(Error::unavailable(error).hint("try again"))
    }

    /// Returns the encoding of a small chunk's record without compression.
    fn plain_encoding(&self) -> Encoding {
        let mut encoding = Encoding::plain(self.len as u32);
        if self.has_outboard {
            encoding.codec = Codec::Outboard;
        }
        encoding
    }

    fn take_builder(&mut self) -> OutboardBuilder {
        match self.builder.take() {
            Some(builder) => *builder,
            None if self.has_outboard => {
                OutboardBuilder::new(self.plain_encoding().record_group_bytes())
            }
            None => OutboardBuilder::new(GROUP_BYTES),
        }
    }

    async fn add_slice(&mut self, slice: Bytes) -> Result<()> {
        if let Some(temporary) = &mut self.file {
            let core = &self.store.core;
            return temporary.write(&core.env, &core.guard, slice).await;
        }
        self.slices.push(slice.clone());
        let builder = self.take_builder();
        let builder = update_builder(&self.store.core.env, builder, slice).await;
        self.builder = Some(Box::new(builder));
        Ok(())
    }

    async fn finish_large(&mut self, trailer: Option<FragmentTrailer>) -> Result<()> {
        let core = self.store.core.clone();
        let Some(temporary) = &mut self.file else {
            return Ok(());
        };
        let encoding = temporary.finish(&core.guard, trailer).await?;
        let path = temporary.path.clone();
        let id = self.id;
        // Keep an intact record, unless this write adds compression.
        if let Some(stored @ Location::Pack { .. }) = core.index.get(id).await?
            && stored.encoding().compression() >= encoding.compression()
            && self.store.confirm(id).await?.is_some()
        {
            return Ok(());
        }
        // Run in a separate task, so that a cancelled caller cannot leave a renamed file that is
        // missing from the index.
        self.file = None;
        let permit = self.permit.take();
        let task = async move {
            let installed = core.install_file(&path, id, encoding).await;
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

/// Allocates a block-aligned buffer, so that it can be written to disk without a copy.
pub fn aligned_buffer(capacity: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(capacity + WRITE_ALIGN);
    let before = buffer.as_ptr().align_offset(WRITE_ALIGN);
    buffer.resize(before, 0);
    buffer.advance(before);
    buffer
}
