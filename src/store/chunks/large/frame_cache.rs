//! Keeps the long frames that were decompressed last. A reader takes a frame in several pieces, and
//! would otherwise decompress all of it for each.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

/// 16 MiB for each disk.
const FRAMES_MAX: usize = 8;

struct CachedFrame {
    file: u64,
    /// The offset of the frame in its fragment.
    start: usize,
    plain: Bytes,
}

/// Decompressed frames, which have not been verified.
#[derive(Default)]
pub struct FrameCache {
    /// The least recently inserted first.
    frames: Mutex<VecDeque<CachedFrame>>,
    next_file: AtomicU64,
}

impl FrameCache {
    /// Returns a new key for each opening of a file, so that the scrub reads from the disk.
    pub fn new_file_key(&self) -> u64 {
        self.next_file.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the bytes that were inserted for exactly this range of the fragment.
    pub fn get(&self, file: u64, range: &Range<usize>) -> Option<Bytes> {
        let frames = self.frames.lock();
        let found = frames
            .iter()
            .find(|it| it.file == file && it.start == range.start && it.plain.len() == range.len());
        found.map(|frame| frame.plain.clone())
    }

    pub fn insert(&self, file: u64, start: usize, plain: Bytes) {
        let mut frames = self.frames.lock();
        frames.retain(|it| it.file != file || it.start != start);
        frames.push_back(CachedFrame { file, start, plain });
        if frames.len() > FRAMES_MAX {
            frames.pop_front();
        }
    }
}
