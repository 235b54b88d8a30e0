//! The write path of one fragment. One that fits a pack is buffered in memory, verified, and passed to
//! the appender. Anything else is written to a temporary file while it arrives.
//!
//! # Budgets
//! | fragment | waits for | takes from `buffer_bytes`, if that is free |
//! |---|---|---|
//! | a small replica | its bytes of `queued_bytes` | |
//! | another packed replica | a writer's permit, which covers one slice | its other bytes |
//! | a packed erasure-coded fragment | a writer's permit, until its bytes have arrived | all its bytes |
//! | a file | the same | one run, if the disk seeks |
//!
//! A writer that waits for its trailer holds only `buffer_bytes`, for which no writer waits. So the
//! writers of a chunk's fragments cannot deadlock, and a slow sender delays no other.

use crate::chunks::check::{ReadRecords, confirm};
use crate::chunks::core::{Core, acquire};
use crate::chunks::index::rows::Location;
use crate::chunks::large::encoder::FragmentEncoder;
use crate::chunks::large::temporary::TemporaryFile;
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::layout::{Encoding, Footer, fragment_len, is_valid_fragment, record_footer};
use crate::chunks::options::Form;
use crate::chunks::pack::ops::Put;
use crate::chunks::pack::record;
use crate::chunks::store::ChunkStore;
use bytes::{Buf, Bytes, BytesMut};
use dfs_core::error::{Error, Result};
use dfs_core::limits::{GROUP_BYTES, SMALL_CHUNK_BYTES_MAX};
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
    form: Form,
    /// It repairs the fragment, so its writes yield to clients.
    pub(super) is_background: bool,
    /// The fragment's length and the bytes received so far.
    len: u64,
    received: u64,
    /// The start of a verification group whose end has not arrived.
    incomplete_group: BytesMut,
    encoder: Box<FragmentEncoder>,
    /// Bytes of the fragment that the encoder has not got.
    unencoded_bytes: u64,
    /// Set during a write, so it stays set if that fails or is cancelled.
    is_poisoned: bool,
    /// The stored data that is not on disk, and the received bytes whose memory it may keep alive.
    unwritten: Vec<Bytes>,
    unwritten_bytes: u64,
    /// The slices of a record, uncompressed.
    slices: Vec<Bytes>,
    /// Of the budget that the writer has waited for.
    permit: Option<OwnedSemaphorePermit>,
    /// Of `buffer_bytes`.
    buffer: Option<OwnedSemaphorePermit>,
    /// `None` for a record.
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

    async fn begin_with(
        self: &Arc<Self>,
        id: FragmentId,
        chunk_len: u64,
        mut compression: Compression,
        mut needs_file: bool,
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
        let options = &core.options;
        let len = fragment_len(id, chunk_len);
        // The appender keeps an intact record, so a short replica normally needs no lookup.
        let needs_lookup = needs_file
            || u64::from(len) > SMALL_CHUNK_BYTES_MAX
            || id.chunk.redundancy.is_erasure_coded()
            || options.form_of(id, chunk_len, compression) == Form::File
            || core.quarantine.contains(&id);
        if needs_lookup && let Some(stored) = core.index.get(id).await? {
            compression = compression.max(stored.encoding().compression());
            needs_file |= stored.pack().is_none();
        }
        let mut form = options.form_of(id, chunk_len, compression);
        if needs_file {
            form = Form::File;
        }
        let mut buffer = None;
        let permit = if form != Form::File && options.is_small(id, chunk_len) {
            acquire(&core.queued_bytes, len).await
        } else {
            let permit = acquire(&core.large.writers, 1).await;
            (form, buffer) = reserve_buffer(core, id, len.into(), form);
            permit
        };
        let file = match form {
            Form::File => Some(create_temporary(core, id).await?),
            Form::Record | Form::RecordWithOutboard => None,
        };
        Ok(ChunkWriter {
            store: self.clone(),
            id,
            compression,
            form,
            is_background: false,
            len: len.into(),
            received: 0,
            incomplete_group: BytesMut::new(),
            encoder: new_encoder(core, id, chunk_len, form, compression),
            unencoded_bytes: len.into(),
            is_poisoned: false,
            unwritten: Vec::new(),
            unwritten_bytes: 0,
            slices: Vec::new(),
            permit: Some(permit),
            buffer,
            file,
        })
    }
}

/// Takes the memory that a writer needs besides its permit, and returns the form that this allows.
fn reserve_buffer(
    core: &Core,
    id: FragmentId,
    len: u64,
    form: Form,
) -> (Form, Option<OwnedSemaphorePermit>) {
    let options = &core.options;
    let take = |bytes: u64| {
        core.buffer_bytes
            .clone()
            .try_acquire_many_owned(bytes as u32)
    };
    if form == Form::File {
        let run = core.io.seeks.then(|| take(len.min(options.run_bytes)));
        return (form, run.and_then(Result::ok));
    }
    let covered = if id.chunk.redundancy.is_erasure_coded() {
        0
    } else {
        options.slice_bytes
    };
    match take(len.saturating_sub(covered)) {
        Ok(buffer) => (form, Some(buffer)),
        Err(_) => (Form::File, None),
    }
}

async fn create_temporary(core: &Core, id: FragmentId) -> Result<TemporaryFile> {
    core.large.ensure_path_usable(&core.quarantine, id).await?;
    let path = core.large.temporary_path();
    let opened = core.env.disk.open(&path, OpenMode::CreateNew).await;
    let file = opened.map_err(|e| Error::io("create chunk file", &path, &e))?;
    Ok(TemporaryFile::new(path, file))
}

fn new_encoder(
    core: &Core,
    id: FragmentId,
    chunk_len: u32,
    form: Form,
    compression: Compression,
) -> Box<FragmentEncoder> {
    let encoding = Encoding::plain(chunk_len);
    let whole = Footer {
        id,
        encoding,
        group_bytes: GROUP_BYTES as u32,
    };
    Box::new(match form {
        // It is compressed at the end.
        Form::Record => FragmentEncoder::new(whole, Compression::Off),
        Form::RecordWithOutboard => FragmentEncoder::new(record_footer(id, encoding), compression),
        Form::File => FragmentEncoder::new(core.large.new_footer(id, encoding), compression),
    })
}

impl ChunkWriter {
    /// Saves hashing a data fragment twice. The caller must compute the trailer's outboard from the
    /// same bytes that it writes. Has no effect on replicas and parity.
    pub fn skip_hashing(&mut self) {
        self.encoder.skip_hashing();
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
        self.poison()?;
        self.received = total;
        let is_last = self.received == self.len;
        let group_bytes = self.encoder.group_bytes();
        let slice_bytes = self.store.core.options.slice_bytes as usize;
        let slice_bytes_max = slice_bytes.next_multiple_of(group_bytes);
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
        // A file with a buffer keeps its last run, to write it together with the hashes.
        if is_last && self.buffer.is_none() {
            self.write_to_file().await?;
        }
        self.is_poisoned = false;
        Ok(())
    }

    /// Gives back the budget that other writers wait for, once all bytes have been written. Call it
    /// before waiting for a trailer, which may depend on those writers.
    pub fn release_budget(&mut self) {
        if self.id.chunk.redundancy.is_erasure_coded() && self.received == self.len {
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
        self.poison()?;
        let (footer, hashes) = self.encoder.finish(trailer.clone())?;
        if self.form == Form::File {
            return self.finish_file(footer, hashes).await;
        }
        if self.finish_record(footer.encoding, hashes).await? {
            return Ok(());
        }
        // No record may replace the file that the chunk has.
        let store = self.store.clone();
        let opening = store.begin_with(self.id, footer.chunk_len(), self.compression, true);
        let mut writer = Box::pin(opening).await?;
        writer.is_background = self.is_background;
        writer.write(record::join(&self.slices)).await?;
        let (footer, hashes) = writer.encoder.finish(trailer)?;
        writer.finish_file(footer, hashes).await
    }

    /// Marks the start of a write. Fails if an earlier one did not complete.
    fn poison(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.is_poisoned, true) {
            return Err(Error::failed("the chunk's writer has failed"));
        }
        Ok(())
    }

    async fn add_slice(&mut self, slice: Bytes) -> Result<()> {
        if self.file.is_none() {
            self.slices.push(slice.clone());
        }
        self.unwritten_bytes += slice.len() as u64;
        self.unencoded_bytes -= slice.len() as u64;
        let core = &self.store.core;
        self.encoder
            .add(&core.env, slice, &mut self.unwritten)
            .await;
        let bytes_max = match self.buffer {
            Some(_) => core.options.run_bytes,
            None => core.options.slice_bytes,
        };
        if self.unwritten_bytes >= bytes_max && self.unencoded_bytes > 0 {
            self.write_to_file().await?;
        }
        Ok(())
    }

    /// Writes the stored data that is complete, if the fragment gets a file.
    async fn write_to_file(&mut self) -> Result<()> {
        let Some(file) = self.file.as_mut().filter(|_| !self.unwritten.is_empty()) else {
            return Ok(());
        };
        let bytes = std::mem::take(&mut self.unwritten_bytes);
        let share = &self.store.core.io.share;
        let _turn = share.admit(self.is_background, bytes).await;
        let written = file.append(std::mem::take(&mut self.unwritten)).await;
        written.map_err(|e| (self.store.core.guard).failed_write("write chunk", &file.path, &e))
    }

    /// Appends the verified record. Returns false if the chunk has a file.
    async fn finish_record(&mut self, mut encoding: Encoding, mut hashes: Bytes) -> Result<bool> {
        let id = self.id;
        let core = &self.store.core;
        let mut data = std::mem::take(&mut self.unwritten);
        if self.form == Form::RecordWithOutboard {
            encoding.codec = encoding.codec.with_outboard();
        } else {
            hashes.clear();
            if self.compression == Compression::Zstd {
                (data, encoding) = record::compress_whole(&core.env, &self.slices).await;
            }
        }
        // Clients must not wait for a writer's permit that waits for a turn.
        if self.is_background && !core.options.is_small(id, encoding.chunk_len) {
            self.permit = None;
        }
        for _ in 0..APPEND_ATTEMPTS_MAX {
            let put = Put {
                data: data.clone(),
                hashes: hashes.clone(),
                encoding,
                moved_from: None,
                _permits: [self.permit.take(), self.buffer.take()],
            };
            let is_appended = if self.is_background {
                core.submit_in_background(id, put).await?
            } else {
                core.io.share.record_client();
                core.submit(id, Some(put)).await?
            };
            if is_appended {
                return Ok(true);
            }
            if let Some(Location::File { .. }) = core.index.get(id).await? {
                return Ok(false);
            }
            // An existing copy counts only after it is verified on disk. A corrupt one is
            // quarantined by that check, and the next append replaces it.
            if confirm(core, id, ReadRecords::All).await?.is_some() {
                return Ok(true);
            }
        }
        let error = format!(
            "chunk {id} was repeatedly removed or found corrupt while it was being written"
        );
        Err(Error::unavailable(error).hint("try again"))
    }

    /// Completes and syncs the verified file, and installs it.
    async fn finish_file(&mut self, footer: Footer, hashes: Bytes) -> Result<()> {
        let core = self.store.core.clone();
        let temporary = self.file.as_mut().expect("the fragment gets a file");
        let path = temporary.path.clone();
        let rest = std::mem::take(&mut self.unwritten);
        let is_background = self.is_background;
        // The sync may have to write all of the file.
        let bytes = footer.encoding.stored_len.into();
        let turn = core.io.share.admit(is_background, bytes).await;
        let synced = temporary.finish(&core.io, rest, hashes, &footer).await;
        drop(turn);
        synced.map_err(|e| core.guard.failed_write("sync chunk", &path, &e))?;
        self.buffer = None;
        let Footer { id, encoding, .. } = footer;
        if let Some(stored @ Location::Pack { .. }) = core.index.get(id).await?
            && !stored.is_superseded_by(id, encoding)
            && confirm(&core, id, ReadRecords::All).await?.is_some()
        {
            return Ok(());
        }
        // Run in a separate task, so that a cancelled caller cannot leave a renamed file that is
        // missing from the index.
        self.file = None;
        let permit = self.permit.take();
        let task = async move {
            let _turn = core.io.share.admit(is_background, 0).await;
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
