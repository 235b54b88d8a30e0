//! Reads one chunk file: its footer, frame table and hashes, and then verified ranges of its data.

use crate::chunks::corruption::Corruption;
use crate::chunks::hash::run_hashing;
use crate::chunks::large::frame_cache::FrameCache;
use crate::chunks::large::frames::{ENTRY_BYTES, FrameTable};
use crate::chunks::large::outboard::{Outboard, OutboardBuilder};
use crate::chunks::large::verifier::Verifier;
use crate::chunks::layout::{Codec, Footer, HEADER_BYTES};
use bytes::{Bytes, BytesMut};
use dfs_env::{DiskFile, Env};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// An open chunk file whose outboard was verified.
pub struct LargeChunk {
    pub data: FileData,
    pub verifier: Verifier,
    /// The footer or the stored outboard is corrupt, but the data can still be verified.
    pub outboard_corrupt: bool,
}

/// The unverified data of a chunk file.
pub struct FileData {
    env: Env,
    pub path: PathBuf,
    file: Arc<dyn DiskFile>,
    pub footer: Footer,
    /// Bytes that are read and verified at once; whole groups.
    pub slice_bytes: u64,
    /// `None` if the data is not compressed.
    frames: Option<FrameTable>,
    cache: Arc<FrameCache>,
    cache_key: u64,
    /// Bytes read since the file was opened. The first pass over a chunk bypasses the page
    /// cache, so that a scan of all chunks does not evict the frequently read ones.
    read_bytes: AtomicU64,
}

impl LargeChunk {
    /// Reads and verifies what follows the data. The outboard of a replica is recomputed from the
    /// data if the stored one is corrupt.
    pub async fn open(mut data: FileData, footer_corrupt: bool) -> Result<Self, Corruption> {
        let footer = data.footer;
        if !footer.is_valid() {
            return Err(Corruption::new(&data.path, 0, "its footer is corrupt"));
        }
        data.frames = data.read_frame_table().await?;
        let at = verifier_offset(&footer);
        let stored = data.read_exact(at, Verifier::encoded_len(&footer)).await;
        let stored = stored.ok().and_then(|it| Verifier::decode(&footer, &it));
        let outboard_corrupt = footer_corrupt || stored.is_none();
        let verifier = if outboard_corrupt && !footer.id.chunk.redundancy.is_erasure_coded() {
            Verifier::Replica(data.compute_outboard().await?)
        } else {
            stored.ok_or_else(|| Corruption::new(&data.path, at, "its outboard is corrupt"))?
        };
        Ok(LargeChunk {
            data,
            verifier,
            outboard_corrupt,
        })
    }

    /// Reads and verifies a range that lies within the fragment and is not empty.
    pub async fn read(self: &Arc<Self>, range: Range<u64>) -> Result<Bytes, Corruption> {
        let slice_end = |at: u64| (at + 1).next_multiple_of(self.data.slice_bytes);
        if range.end <= slice_end(range.start) {
            return self.read_slice(range).await;
        }
        let mut out = BytesMut::with_capacity((range.end - range.start) as usize);
        let mut at = range.start;
        while at < range.end {
            let slice = self.read_slice(at..slice_end(at).min(range.end)).await?;
            at += slice.len() as u64;
            out.extend_from_slice(&slice);
        }
        Ok(out.freeze())
    }

    /// Returns whether a range can be read without verification: the footer proves that the file is
    /// this chunk's, and the offsets in it are those of the chunk.
    pub fn is_readable_as_stored(&self) -> bool {
        !self.outboard_corrupt && self.data.frames.is_none()
    }

    /// Reads a range without verifying it. Needs [`LargeChunk::is_readable_as_stored`].
    pub async fn read_unverified(&self, range: Range<u64>) -> Result<Bytes, Corruption> {
        let range = range.start as usize..range.end as usize;
        self.data.read_stored(range).await
    }

    /// Reads a range of at most one slice's groups and verifies it.
    async fn read_slice(self: &Arc<Self>, range: Range<u64>) -> Result<Bytes, Corruption> {
        let data = &self.data;
        let aligned = self
            .verifier
            .chunk_outboard()
            .align_to_groups(range.clone());
        let start = aligned.start;
        let end = aligned.end.min(data.footer.fragment_len());
        let read = data.read(start..end).await?;
        let chunk = self.clone();
        let slice = read.clone();
        let check = move || chunk.verifier.check(start, &slice);
        if let Err(at) = run_hashing(&data.env, read.len(), check).await {
            let reason = "the data does not match its hash";
            return Err(Corruption::new(&data.path, data.file_offset(at), reason));
        }
        Ok(read.slice((range.start - start) as usize..(range.end - start) as usize))
    }
}

impl FileData {
    pub fn new(
        env: Env,
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        footer: Footer,
        slice_bytes: u64,
        cache: Arc<FrameCache>,
    ) -> FileData {
        FileData {
            env,
            path,
            file,
            footer,
            slice_bytes: slice_bytes.next_multiple_of(footer.group_bytes.into()),
            frames: None,
            cache_key: cache.new_file_key(),
            cache,
            read_bytes: AtomicU64::new(0),
        }
    }

    async fn read_frame_table(&self) -> Result<Option<FrameTable>, Corruption> {
        let footer = &self.footer;
        if footer.encoding.codec != Codec::Zstd {
            return Ok(None);
        }
        let at = u64::from(footer.encoding.stored_len);
        let table = self.read_exact(at, frame_table_bytes(footer)).await?;
        FrameTable::decode(&table, footer.group_bytes.into(), footer.fragment_len(), at)
            .map(Some)
            .ok_or_else(|| Corruption::new(&self.path, at, "its frame table is corrupt"))
    }

    async fn compute_outboard(&self) -> Result<Outboard, Corruption> {
        let len = self.footer.fragment_len();
        let mut builder = OutboardBuilder::new(self.footer.group_bytes.into());
        for at in (0..len).step_by(self.slice_bytes as usize) {
            let slice = self.read(at..len.min(at + self.slice_bytes)).await?;
            builder = update_builder(&self.env, builder, slice).await;
        }
        let (found, outboard) = builder.finish();
        if found != self.footer.id.chunk.hash {
            let reason = "neither its data nor its outboard match its hash";
            return Err(Corruption::new(&self.path, 0, reason));
        }
        Ok(outboard)
    }

    /// Returns where the group at `offset` of the fragment, or its frame, starts in the file.
    fn file_offset(&self, offset: u64) -> u64 {
        match &self.frames {
            Some(frames) => frames.select(&(offset..offset + 1)).stored_range().start as u64,
            None => offset,
        }
    }

    /// Reads a range of the fragment, and decompresses it if necessary.
    async fn read(&self, range: Range<u64>) -> Result<Bytes, Corruption> {
        let wanted = range.start as usize..range.end as usize;
        let Some(table) = &self.frames else {
            return self.read_stored(wanted).await;
        };
        let frames = table.select(&range);
        let covered = frames.plain_range();
        if covered == wanted {
            return self.read_frames(frames).await;
        }
        let plain = match self.cache.get(self.cache_key, &covered) {
            Some(plain) => plain,
            None => self.read_frames(frames).await?,
        };
        // Copy, so that a short read does not hold the memory of a long frame.
        let part = Bytes::copy_from_slice(&plain[wanted.start - covered.start..][..wanted.len()]);
        self.cache.insert(self.cache_key, covered.start, plain);
        Ok(part)
    }

    async fn read_frames(&self, frames: FrameTable) -> Result<Bytes, Corruption> {
        let stored = self.read_stored(frames.stored_range()).await?;
        let len = frames.plain_range().len();
        // Decompression is about half as fast as hashing.
        let plain = run_hashing(&self.env, 2 * len, move || frames.decompress(stored)).await;
        plain.map_err(|at| Corruption::new(&self.path, at, "a compressed frame is corrupt"))
    }

    /// Reads a range of the data as it is stored.
    async fn read_stored(&self, range: Range<usize>) -> Result<Bytes, Corruption> {
        let at = range.start as u64;
        let before = self
            .read_bytes
            .fetch_add(range.len() as u64, Ordering::Relaxed);
        if before >= u64::from(self.footer.encoding.stored_len) {
            return self.read_exact(at, range.len()).await;
        }
        let read = self.file.read_once(at, range.len()).await;
        self.ensure_complete(read, at, range.len())
    }

    /// Reads `len` bytes of the file.
    async fn read_exact(&self, at: u64, len: usize) -> Result<Bytes, Corruption> {
        self.ensure_complete(self.file.read_at(at, len).await, at, len)
    }

    /// A failed or short read is corruption.
    fn ensure_complete(
        &self,
        read: std::io::Result<Bytes>,
        at: u64,
        len: usize,
    ) -> Result<Bytes, Corruption> {
        let read = read.map_err(|e| Corruption::new(&self.path, at, format!("read error: {e}")))?;
        if read.len() != len {
            let end = at + read.len() as u64;
            return Err(Corruption::new(&self.path, end, "the file is truncated"));
        }
        Ok(read)
    }
}

/// Reads the footer of a chunk file. Returns `None` if it is unreadable or does not fit the length
/// of the file.
pub async fn read_footer(file: &dyn DiskFile) -> Option<Footer> {
    let at = file.len().await.ok()?.checked_sub(HEADER_BYTES)?;
    let footer = Footer::decode(&file.read_at(at, HEADER_BYTES as usize).await.ok()?)?;
    (verifier_offset(&footer) + Verifier::encoded_len(&footer) as u64 == at).then_some(footer)
}

fn frame_table_bytes(footer: &Footer) -> usize {
    if footer.encoding.codec != Codec::Zstd {
        return 0;
    }
    footer.fragment_len().div_ceil(footer.group_bytes.into()) as usize * ENTRY_BYTES
}

fn verifier_offset(footer: &Footer) -> u64 {
    u64::from(footer.encoding.stored_len) + frame_table_bytes(footer) as u64
}

/// Feeds a slice to an outboard builder, on the blocking pool if it is large.
pub async fn update_builder(
    env: &Env,
    mut builder: OutboardBuilder,
    slice: Bytes,
) -> OutboardBuilder {
    let bytes = slice.len();
    let work = move || {
        builder.update(&slice);
        builder
    };
    run_hashing(env, bytes, work).await
}
