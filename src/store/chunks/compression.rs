//! Pure: zstd frames, and a quick estimate of whether bytes are worth compressing.

use bytes::Bytes;
use dfs_core::limits::GROUP_BYTES;
use std::cell::RefCell;
use zstd::bulk::{Compressor, Decompressor};

/// zstd's default. On source code, level 5 saves 6 % more and takes 2.5 times as long.
const LEVEL: i32 = 3;
/// The estimate reads this many evenly spaced samples of each group.
const SAMPLES: usize = 8;
const SAMPLE_BYTES: usize = 32;
/// 256 random bytes contain 128 ± 11 equal pairs. With 20 % less entropy, they contain over 380.
const RANDOM_PAIRS_MAX: u32 = 192;

thread_local! {
    // Creating a context costs more than processing a small chunk.
    static COMPRESSOR: RefCell<Compressor<'static>> =
        RefCell::new(Compressor::new(LEVEL).expect("the level is valid"));
    static DECOMPRESSOR: RefCell<Decompressor<'static>> =
        RefCell::new(Decompressor::new().expect("there is no dictionary to reject"));
}

/// Returns one zstd frame, or `None` if it would save less than 20 %.
pub(super) fn compress(plain: &[u8]) -> Option<Bytes> {
    let frame = COMPRESSOR.with_borrow_mut(|zstd| zstd.compress(plain));
    let frame = frame.ok()?;
    // The copy frees the unused part of the buffer.
    (frame.len() * 5 <= plain.len() * 4).then(|| Bytes::copy_from_slice(&frame))
}

/// Decompresses a frame into `plain`. Returns false unless it fills `plain` exactly. No size that
/// the frame declares is allocated.
pub(super) fn decompress(frame: &[u8], plain: &mut [u8]) -> bool {
    let len = DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress_to_buffer(frame, &mut *plain));
    len.is_ok_and(|len| len == plain.len())
}

/// Returns true if the byte values in samples of every group are evenly distributed, as in
/// compressed or encrypted data. It reads 0.4 % of the bytes, and does not detect repetitions.
pub(super) fn looks_random(bytes: &[u8]) -> bool {
    bytes.chunks(GROUP_BYTES as usize).all(|group| {
        if group.len() < SAMPLES * SAMPLE_BYTES {
            return false;
        }
        // Not a power of two, so that the samples fall on different parts of pages.
        let stride = (group.len() - SAMPLE_BYTES) / (SAMPLES - 1);
        let mut counts = [0u32; 256];
        let mut pairs = 0;
        for sample in 0..SAMPLES {
            for byte in &group[sample * stride..][..SAMPLE_BYTES] {
                pairs += counts[usize::from(*byte)];
                counts[usize::from(*byte)] += 1;
            }
        }
        pairs <= RANDOM_PAIRS_MAX
    })
}

/// Returns true if the first group shrinks. For bytes that look random, this detects repetitions in
/// about 25 µs.
pub(super) fn first_group_shrinks(bytes: &[u8]) -> bool {
    compress(&bytes[..bytes.len().min(GROUP_BYTES as usize)]).is_some()
}
