//! Pure: generates the file contents that simulated clients write. Each content is identifiable
//! from its bytes. Some contents share chunks, to expose reference counting bugs.

use crate::checker::history::ContentId;
use bytes::Bytes;

/// Block size, equal to the chunk size.
const BLOCK: usize = crate::harness::config::CHUNK_BYTES as usize;
/// Number of distinct blocks that contents share.
const SHARED_BLOCKS: u32 = 8;

/// Returns the bytes of a content. The last block is specific to the content; `len` must be at
/// least 8 so that contents differ.
pub fn bytes_of(content: ContentId, len: usize) -> Bytes {
    let mut out = Vec::with_capacity(len);
    while out.len() < len {
        let block = (out.len() / BLOCK) as u32;
        let size = BLOCK.min(len - out.len());
        let last = out.len() + size == len;
        let mixed = content.wrapping_mul(31).wrapping_add(block);
        let key = if !last && mixed.is_multiple_of(3) {
            (u32::MAX, mixed % SHARED_BLOCKS)
        } else {
            (content, block)
        };
        let start = out.len();
        out.resize(start + size, 0);
        blake3::Hasher::new()
            .update(&key.0.to_le_bytes())
            .update(&key.1.to_le_bytes())
            .update(&(len as u64).to_le_bytes())
            .finalize_xof()
            .fill(&mut out[start..]);
    }
    out.into()
}
