//! Reads one fragment with an outboard, from its file or its record: its frame table and hashes, and
//! then verified ranges of its data.

use crate::chunks::corruption::Corruption;
use crate::chunks::hash::run_hashing;
use crate::chunks::io::PlannedReads;
use crate::chunks::large::frame_cache::FrameCache;
use crate::chunks::large::frames::FrameTable;
use crate::chunks::large::outboard::{Outboard, OutboardBuilder};
use crate::chunks::large::verifier::Verifier;
use crate::chunks::layout::{Codec, Footer, HEADER_BYTES};
use bytes::{Bytes, BytesMut};
use dfs_env::{DiskFile, Env};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

/// An open fragment whose outboard was verified. It stays readable if its file or pack is removed.
pub struct LargeChunk {
    pub data: FileData,
    pub verifier: Verifier,
    /// The footer or the stored outboard is corrupt, but the data can still be verified.
    pub outboard_corrupt: bool,
}

/// Where the parts of a fragment are.
pub struct Place {
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    pub data_offset: u64,
    pub hashes_offset: u64,
}

/// The unverified data of a fragment.
pub struct FileData {
    env: Env,
    pub place: Place,
    pub footer: Footer,
    /// Bytes that are read and verified at once; whole groups.
    pub slice_bytes: u64,
    /// `None` if the data is not compressed.
    frames: Option<FrameTable>,
    cache: Arc<FrameCache>,
    cache_key: u64,
}

impl LargeChunk {
    /// Verifies the `hashes`, as far as they could be read. The footer must be valid. The outboard of a
    /// replica is recomputed from the data if the stored one is corrupt.
    pub async fn open(
        mut data: FileData,
        reads: &PlannedReads,
        hashes: &[u8],
        footer_corrupt: bool,
    ) -> Result<Self, Corruption> {
        let footer = data.footer;
        let (frames, stored) = decode_hashes(&footer, hashes)
            .ok_or_else(|| data.corrupt_hashes("its frame table is corrupt"))?;
        data.frames = frames;
        let outboard_corrupt = footer_corrupt || stored.is_none();
        let verifier = if outboard_corrupt && !footer.id.chunk.redundancy.is_erasure_coded() {
            Verifier::Replica(data.compute_outboard(reads).await?)
        } else {
            stored.ok_or_else(|| data.corrupt_hashes("its outboard is corrupt"))?
        };
        Ok(LargeChunk {
            data,
            verifier,
            outboard_corrupt,
        })
    }

    /// Reads and verifies a range that lies within the fragment and is not empty.
    pub async fn read(
        self: &Arc<Self>,
        reads: &PlannedReads,
        range: Range<u64>,
    ) -> Result<Bytes, Corruption> {
        let slice_end = |at: u64| (at + 1).next_multiple_of(self.data.slice_bytes);
        if range.end <= slice_end(range.start) {
            return self.read_slice(reads, range).await;
        }
        let mut out = BytesMut::with_capacity((range.end - range.start) as usize);
        let mut at = range.start;
        while at < range.end {
            let end = slice_end(at).min(range.end);
            out.extend_from_slice(&self.read_slice(reads, at..end).await?);
            at = end;
        }
        Ok(out.freeze())
    }

    /// Returns whether a range can be read without verification: the footer or the record's header
    /// proves that the data is this chunk's, and the offsets in it are those of the chunk.
    pub fn is_readable_as_stored(&self) -> bool {
        !self.outboard_corrupt && self.data.frames.is_none()
    }

    /// Reads a range of at most one slice's groups and verifies it.
    async fn read_slice(
        self: &Arc<Self>,
        reads: &PlannedReads,
        range: Range<u64>,
    ) -> Result<Bytes, Corruption> {
        let data = &self.data;
        let groups = data.groups_of(&range);
        let start = groups.start;
        let read = data.read(reads, groups).await?;
        let chunk = self.clone();
        let slice = read.clone();
        let check = move || chunk.verifier.check(start, &slice);
        if let Err(at) = run_hashing(&data.env, read.len(), check).await {
            let at = data.file_range(&(at..at + 1)).start;
            return Err(data.corruption(at, "the data does not match its hash"));
        }
        Ok(read.slice((range.start - start) as usize..(range.end - start) as usize))
    }
}

impl FileData {
    pub fn new(
        env: Env,
        place: Place,
        footer: Footer,
        slice_bytes: u64,
        cache: Arc<FrameCache>,
    ) -> FileData {
        FileData {
            env,
            place,
            footer,
            slice_bytes: slice_bytes.next_multiple_of(footer.group_bytes.into()),
            frames: None,
            cache_key: cache.new_file_key(),
            cache,
        }
    }

    /// Describes corruption of the frame table or the outboard.
    pub fn corrupt_hashes(&self, reason: &str) -> Corruption {
        self.corruption(self.place.hashes_offset, reason)
    }

    fn corruption(&self, file_offset: u64, reason: impl Into<String>) -> Corruption {
        Corruption::new(&self.place.path, file_offset, reason)
    }

    async fn compute_outboard(&self, reads: &PlannedReads) -> Result<Outboard, Corruption> {
        let len = self.footer.fragment_len();
        let mut builder = OutboardBuilder::new(self.footer.group_bytes.into());
        for at in (0..len).step_by(self.slice_bytes as usize) {
            let slice = self.read(reads, at..len.min(at + self.slice_bytes)).await?;
            builder = update_builder(&self.env, builder, slice).await;
        }
        let (found, outboard) = builder.finish();
        if found != self.footer.id.chunk.hash {
            let reason = "neither its data nor its outboard match its hash";
            return Err(self.corruption(self.place.data_offset, reason));
        }
        Ok(outboard)
    }

    /// Expands a range to group boundaries, and cuts it at the end of the fragment.
    fn groups_of(&self, range: &Range<u64>) -> Range<u64> {
        let group_bytes = u64::from(self.footer.group_bytes);
        let end = range.end.next_multiple_of(group_bytes);
        range.start / group_bytes * group_bytes..end.min(self.footer.fragment_len())
    }

    /// Returns where a range of the fragment, or its frames, are in the file.
    fn file_range(&self, range: &Range<u64>) -> Range<u64> {
        let at = self.place.data_offset;
        let Some(frames) = &self.frames else {
            return at + range.start..at + range.end;
        };
        let stored = frames.select(range).stored_range();
        at + stored.start as u64..at + stored.end as u64
    }

    /// Reads a range of the fragment that is not empty, and decompresses it if necessary.
    pub async fn read(&self, reads: &PlannedReads, range: Range<u64>) -> Result<Bytes, Corruption> {
        let wanted = range.start as usize..range.end as usize;
        let Some(table) = &self.frames else {
            return self.read_stored(reads, &range).await;
        };
        let frames = table.select(&range);
        let covered = frames.plain_range();
        if covered == wanted {
            return self.read_frames(reads, frames).await;
        }
        let plain = match self.cache.get(self.cache_key, &covered) {
            Some(plain) => plain,
            None => self.read_frames(reads, frames).await?,
        };
        // Copy, so that a short read does not hold the memory of a long frame.
        let part = Bytes::copy_from_slice(&plain[wanted.start - covered.start..][..wanted.len()]);
        self.cache.insert(self.cache_key, covered.start, plain);
        Ok(part)
    }

    async fn read_frames(
        &self,
        reads: &PlannedReads,
        frames: FrameTable,
    ) -> Result<Bytes, Corruption> {
        let covered = frames.plain_range();
        let range = covered.start as u64..covered.end as u64;
        let stored = self.read_stored(reads, &range).await?;
        // Decompression is about half as fast as hashing.
        let work = move || frames.decompress(stored);
        let plain = run_hashing(&self.env, 2 * covered.len(), work).await;
        let reason = "a compressed frame is corrupt";
        plain.map_err(|at| self.corruption(self.place.data_offset + at, reason))
    }

    /// Reads a range of the fragment as it is stored. A failed or short read is corruption.
    async fn read_stored(
        &self,
        reads: &PlannedReads,
        range: &Range<u64>,
    ) -> Result<Bytes, Corruption> {
        let file = self.place.file.as_ref();
        if let Some(run) = reads.run_around(range) {
            let run = self.file_range(&self.groups_of(&run));
            reads.prefetch(file, run).await;
        }
        let Range { start, end } = self.file_range(range);
        let read = reads.read_data(file, start, (end - start) as usize, range);
        let read = (read.await).map_err(|e| self.corruption(start, format!("read error: {e}")))?;
        let read_end = start + read.len() as u64;
        if read_end != end {
            return Err(self.corruption(read_end, "the file is truncated"));
        }
        Ok(read)
    }
}

/// Parses the hashes of a fragment: its frame table if it is compressed, and its verifier unless that
/// is corrupt. Returns `None` if the frame table is corrupt.
pub fn decode_hashes(
    footer: &Footer,
    hashes: &[u8],
) -> Option<(Option<FrameTable>, Option<Verifier>)> {
    let (table, values) = hashes.split_at_checked(footer.frame_table_len())?;
    let mut frames = None;
    if footer.encoding.codec == Codec::Zstd {
        let group_bytes = footer.group_bytes.into();
        let stored_len = footer.encoding.stored_len.into();
        let len = footer.fragment_len();
        frames = Some(FrameTable::decode(table, group_bytes, len, stored_len)?);
    }
    Some((frames, Verifier::decode(footer, values)))
}

/// Reads the footer of a chunk file. Returns `None` if it is unreadable or does not fit the length
/// of the file.
pub async fn read_footer(file: &dyn DiskFile, reads: &PlannedReads) -> Option<Footer> {
    let at = file.len().await.ok()?.checked_sub(HEADER_BYTES)?;
    let footer = Footer::decode(&reads.read(file, at, HEADER_BYTES as usize).await.ok()?)?;
    (u64::from(footer.encoding.stored_len) + footer.hashes_len() as u64 == at).then_some(footer)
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
