//! Pure: compresses the data of a large fragment into frames, and finds the frames of a range.
//!
//! A frame normally holds one group, so a range read decompresses only what it must verify anyway.
//! Data that repeats at a longer distance gets one frame for up to [`FRAME_GROUPS_MAX`] groups.
//!
//! The frame table has one u32 for each group: the stored length of the frame that starts there, or
//! 0 if the previous frame continues. A frame that is as long as its groups is not compressed.

use crate::chunks::compression::{compress, decompress, first_group_shrinks, looks_random};
use crate::chunks::layout::FRAME_ENTRY_BYTES;
use bytes::Bytes;
use std::ops::Range;

/// Most groups in a frame: 2 MiB, the window of zstd's level 3. Part of the format.
const FRAME_GROUPS_MAX: usize = 32;
/// Of data that looks random, one in this many groups is compressed to check the estimate.
const TRIAL_INTERVAL_GROUPS: usize = 64;

/// Compresses a fragment while its slices arrive. All slices but the last are whole groups.
pub struct FrameEncoder {
    group_bytes: usize,
    /// Bytes that have not arrived yet.
    remaining: usize,
    /// Groups that may still become one frame.
    pending: Vec<u8>,
    table: Vec<u32>,
    last_frame_shrank: bool,
}

impl FrameEncoder {
    /// Returns an encoder for a fragment of `len` bytes.
    pub fn new(group_bytes: u64, len: u64) -> FrameEncoder {
        FrameEncoder {
            group_bytes: group_bytes as usize,
            remaining: len as usize,
            pending: Vec::new(),
            table: Vec::new(),
            last_frame_shrank: false,
        }
    }

    /// Accepts the next slice uncompressed if it is unlikely to shrink, which takes microseconds.
    /// On true the caller writes the slice itself; on false it calls [`FrameEncoder::encode`].
    pub fn try_skip(&mut self, slice: &[u8]) -> bool {
        if !self.pending.is_empty() || self.last_frame_shrank || !looks_random(slice) {
            return false;
        }
        if self.table.len().is_multiple_of(TRIAL_INTERVAL_GROUPS) && first_group_shrinks(slice) {
            return false;
        }
        self.remaining -= slice.len();
        let groups = slice.chunks(self.group_bytes);
        self.table.extend(groups.map(|group| group.len() as u32));
        true
    }

    /// Returns whether [`FrameEncoder::encode`] would compress, and not merely buffer, `len` bytes.
    pub fn completes_frame(&self, len: usize) -> bool {
        len == self.remaining || self.pending.len() + len >= FRAME_GROUPS_MAX * self.group_bytes
    }

    /// Takes the next slice and returns the frames to write. The last slice completes all frames.
    pub fn encode(&mut self, slice: &[u8]) -> Vec<Bytes> {
        let capacity = FRAME_GROUPS_MAX * self.group_bytes;
        let mut frames = Vec::new();
        for group in slice.chunks(self.group_bytes) {
            if self.pending.is_empty() {
                self.pending.reserve_exact(capacity.min(self.remaining));
            }
            self.pending.extend_from_slice(group);
            self.remaining -= group.len();
            if self.pending.len() == capacity || self.remaining == 0 {
                frames.extend(self.encode_pending());
            }
        }
        frames
    }

    fn encode_pending(&mut self) -> Vec<Bytes> {
        let plain = Bytes::from(std::mem::take(&mut self.pending));
        let mut frames = Vec::new();
        for group in plain.chunks(self.group_bytes) {
            let frame = compress(group);
            self.last_frame_shrank = frame.is_some();
            frames.push(frame.unwrap_or_else(|| plain.slice_ref(group)));
        }
        let table_len = self.table.len() + frames.len();
        // One long frame slows range reads down, so it must save a further quarter, and a group.
        let stored: usize = frames.iter().map(Bytes::len).sum();
        let saving_min = self.group_bytes.max(stored / 4);
        if stored > saving_min
            && let Some(long) = compress(&plain)
            && long.len() + saving_min <= stored
        {
            self.last_frame_shrank = true;
            frames = vec![long];
        }
        self.table.extend(frames.iter().map(|it| it.len() as u32));
        self.table.resize(table_len, 0);
        frames
    }

    /// Returns the stored form of the frame table.
    pub fn finish(self) -> Vec<u8> {
        assert_eq!(self.remaining, 0);
        self.table.into_iter().flat_map(u32::to_le_bytes).collect()
    }
}

/// The position of one frame in the fragment and in the stored data.
#[derive(Clone, Debug)]
struct Frame {
    plain: Range<usize>,
    stored: Range<usize>,
}

/// At least one frame, in order and without gaps.
#[derive(Debug)]
pub struct FrameTable(Vec<Frame>);

impl FrameTable {
    /// Parses the table of a fragment of `len` bytes. Returns `None` unless its frames are within
    /// their bounds, cover the fragment and add up to `stored_len`.
    pub fn decode(table: &[u8], group_bytes: u64, len: u64, stored_len: u64) -> Option<Self> {
        let group_bytes = group_bytes as usize;
        let mut frames = Vec::new();
        let mut plain: Range<usize> = 0..0;
        let mut stored: Range<usize> = 0..0;
        let (entries, _) = table.as_chunks::<FRAME_ENTRY_BYTES>();
        for groups in entries.chunk_by(|_, next| *next == [0; FRAME_ENTRY_BYTES]) {
            plain = plain.end..usize::min(plain.end + groups.len() * group_bytes, len as usize);
            stored = stored.end..stored.end + u32::from_le_bytes(groups[0]) as usize;
            if groups.len() > FRAME_GROUPS_MAX || !(1..=plain.len()).contains(&stored.len()) {
                return None;
            }
            frames.push(Frame {
                plain: plain.clone(),
                stored: stored.clone(),
            });
        }
        let is_complete = len > 0 && plain.end as u64 == len && stored.end as u64 == stored_len;
        is_complete.then_some(FrameTable(frames))
    }

    /// Returns the frames that overlap a range, which must be within the fragment and not empty.
    pub fn select(&self, range: &Range<u64>) -> FrameTable {
        let frames = &self.0;
        let first = frames.partition_point(|frame| frame.plain.end <= range.start as usize);
        let end = frames.partition_point(|frame| frame.plain.start < range.end as usize);
        FrameTable(frames[first..end].to_vec())
    }

    /// Returns the bytes of the fragment that the frames hold.
    pub fn plain_range(&self) -> Range<usize> {
        self.0[0].plain.start..self.0[self.0.len() - 1].plain.end
    }

    /// Returns where the frames are in the stored data.
    pub fn stored_range(&self) -> Range<usize> {
        self.0[0].stored.start..self.0[self.0.len() - 1].stored.end
    }

    /// Decompresses the bytes of [`FrameTable::stored_range`]. The error is the stored offset of a
    /// frame that is malformed or does not have the length of its groups.
    pub fn decompress(&self, mut stored: Bytes) -> Result<Bytes, u64> {
        let range = self.plain_range();
        if stored.len() == range.len() {
            return Ok(stored);
        }
        let mut plain = vec![0; range.len()];
        for frame in &self.0 {
            let input = stored.split_to(frame.stored.len());
            let output = &mut plain[frame.plain.start - range.start..][..frame.plain.len()];
            if input.len() == output.len() {
                output.copy_from_slice(&input);
            } else if !decompress(&input, output) {
                return Err(frame.stored.start as u64);
            }
        }
        Ok(plain.into())
    }
}
