//! Pure: recovers part of a fragment from the same part of others, and verifies it against the
//! chunk's hash. After a mismatch, finds the fragments that are wrong.

use crate::chunk::erasure::decode;
use bytes::Bytes;
use dfs_core::types::{FragmentLayout, Redundancy};
use dfs_store::chunks::Outboard;
use std::ops::Range;

/// Parity blocks whose combinations are tried: two copies of each of four. That bounds the search
/// to 70 decodings. Without extra copies it is at most 6.
const SEARCHED_PARITY_MAX: usize = 8;

/// A fragment's index, and its bytes in a stripe.
pub(crate) type Block = (u8, Bytes);

/// The same verification groups of every fragment of a chunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stripe {
    pub(crate) code: Redundancy,
    pub(crate) chunk_len: u32,
    /// Start and length in fragment 0, in bytes. Both are multiples of a group.
    pub(crate) offset: u32,
    pub(crate) len: u32,
}

impl Stripe {
    /// Returns the stripe's bytes in a fragment: fewer or none at the end of a shorter one.
    pub(crate) fn range_in(self, index: u8) -> Range<u32> {
        let end = self.layout().fragment_len(index);
        self.offset.min(end)..(self.offset + self.len).min(end)
    }

    /// Returns the verified block of the `wanted` fragment, or `None` if a source is wrong. The
    /// sources are k distinct blocks, or the wanted data block alone.
    pub(crate) fn recover(
        self,
        outboard: &Outboard,
        sources: &[Block],
        wanted: u8,
    ) -> Option<Bytes> {
        if wanted < self.code.data {
            let block = self.block_from(sources, wanted);
            return (!self.is_wrong_data(outboard, &block)).then_some(block.1);
        }
        // The hash does not cover parity, so parity is computed only from verified data.
        let data = self.recover_data(outboard, sources)?;
        Some(self.block_from(&data, wanted).1)
    }

    /// Returns the positions of blocks that are certainly wrong; none if too few are right to tell.
    pub(crate) fn find_wrong(self, outboard: &Outboard, blocks: &[Block]) -> Vec<usize> {
        let mut wrong: Vec<usize> = (0..blocks.len()).collect();
        wrong.retain(|at| self.is_wrong_data(outboard, &blocks[*at]));
        if wrong.is_empty()
            && let Some(data) = self.search_parity(outboard, blocks)
        {
            let differs = |at: &usize| self.block_from(&data, blocks[*at].0) != blocks[*at];
            wrong.extend((0..blocks.len()).filter(differs));
        }
        wrong
    }

    /// Tries the combinations of parity blocks with the data blocks. Returns all data, verified.
    fn search_parity(self, outboard: &Outboard, blocks: &[Block]) -> Option<Vec<Block>> {
        let is_data = |block: &Block| block.0 < self.code.data;
        let (data, parity): (Vec<Block>, Vec<Block>) = blocks.iter().cloned().partition(is_data);
        let data = distinct(data);
        let missing = self.code.needed() - data.len();
        let count = parity.len().min(SEARCHED_PARITY_MAX);
        let mut subsets = (0..1u32 << count).filter(|set| set.count_ones() as usize == missing);
        subsets.find_map(|set| {
            let chosen = (0..count).filter(|at| (set >> at) & 1 == 1);
            let mut sources = data.clone();
            sources.extend(chosen.map(|at| parity[at].clone()));
            let sources = distinct(sources);
            if sources.len() < self.code.needed() {
                return None;
            }
            self.recover_data(outboard, &sources)
        })
    }

    fn recover_data(self, outboard: &Outboard, sources: &[Block]) -> Option<Vec<Block>> {
        let recover = |index| Some((index, self.recover(outboard, sources, index)?));
        (0..self.code.data).map(recover).collect()
    }

    /// Takes a block from the sources, or else decodes it. It is not verified.
    fn block_from(self, sources: &[Block], index: u8) -> Block {
        if let Some(block) = sources.iter().find(|block| block.0 == index) {
            return block.clone();
        }
        let padded = decode(self.code, sources, &[index], self.len as usize);
        (index, padded[0].slice(..self.range_in(index).len()))
    }

    fn is_wrong_data(self, outboard: &Outboard, block: &Block) -> bool {
        let fragment = self.layout().data_range(block.0);
        let offset = fragment.map(|range| u64::from(range.start + self.offset));
        offset.is_some_and(|offset| outboard.check(offset, &block.1).is_err())
    }

    fn layout(self) -> FragmentLayout {
        FragmentLayout::new(self.code, self.chunk_len)
    }
}

/// Keeps one block of each fragment.
fn distinct(mut blocks: Vec<Block>) -> Vec<Block> {
    blocks.sort_by_key(|block| block.0);
    blocks.dedup_by_key(|block| block.0);
    blocks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::erasure::vectors::{encode, sample};
    use dfs_core::limits::GROUP_BYTES;
    use dfs_store::chunks::OutboardBuilder;

    const GROUP: u32 = GROUP_BYTES as u32;

    /// Returns one group of all fragments of a 4+4 chunk.
    fn stripe_of(chunk_len: u32, offset: u32) -> (Stripe, Outboard, Vec<Block>) {
        let code = Redundancy::erasure(4, 4).unwrap();
        let stripe = Stripe {
            code,
            chunk_len,
            offset,
            len: GROUP,
        };
        let chunk = sample(chunk_len as usize);
        let mut builder = OutboardBuilder::new(GROUP_BYTES);
        builder.update(&chunk);
        let mut blocks = Vec::new();
        for (index, bytes) in (0u8..).zip(encode(code, &chunk, chunk.len())) {
            let range = stripe.range_in(index);
            blocks.push((index, bytes.slice(range.start as usize..range.end as usize)));
        }
        (stripe, builder.finish().1, blocks)
    }

    fn corrupt(block: &mut Block) {
        let mut bytes = block.1.to_vec();
        bytes[usize::from(block.0)] ^= 1;
        block.1 = bytes.into();
    }

    #[test]
    fn blocks_are_recovered_where_fragments_end() {
        for chunk_len in [4 * GROUP + 1, 6 * GROUP, 8 * GROUP - 1] {
            for offset in [0, GROUP] {
                let (stripe, outboard, blocks) = stripe_of(chunk_len, offset);
                for sources in blocks.windows(4) {
                    for (index, bytes) in &blocks {
                        assert!(stripe.recover(&outboard, sources, *index) == Some(bytes.clone()));
                    }
                }
            }
        }
    }

    #[test]
    fn nothing_is_recovered_from_a_wrong_source() {
        let (stripe, outboard, blocks) = stripe_of(4 * GROUP, 0);
        for at in 0..4 {
            let mut sources = blocks[2..6].to_vec();
            corrupt(&mut sources[at]);
            for wanted in [0, 7] {
                assert!(stripe.recover(&outboard, &sources, wanted).is_none());
            }
        }
    }

    #[test]
    fn wrong_blocks_are_found_if_enough_are_right() {
        let (stripe, outboard, blocks) = stripe_of(4 * GROUP, 0);
        let find = |wrong: &[usize]| {
            let mut blocks = blocks[2..].to_vec();
            wrong.iter().for_each(|at| corrupt(&mut blocks[*at]));
            stripe.find_wrong(&outboard, &blocks)
        };
        for first in 2..6 {
            assert_eq!(find(&[first]), [first]);
            assert_eq!(find(&[1, first]), [1]);
            for second in first + 1..6 {
                assert_eq!(find(&[first, second]), [first, second]);
            }
        }
        assert!(find(&[]).is_empty() && find(&[2, 3, 4]).is_empty());
    }
}
