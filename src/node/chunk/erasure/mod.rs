//! The Reed-Solomon codec, and the only user of its library.
//!
//! Parity is a stored format. It is computed over GF(2^8) with the Cauchy matrix of ISA-L
//! (`gf_gen_cauchy1_matrix`), from the data fragments of `FragmentLayout`, each padded with zeros
//! to the length of the first. Each byte depends only on the bytes at the same offset of the other
//! fragments, so a *stripe*, the same range of every fragment, can be coded alone.
//!
//! Decoding cannot detect a wrong input. Callers must verify the result against the chunk's hash.
//!
//! - `stripe`: decodes with that verification, and finds wrong fragments.
//! - `vectors`: known parity, which a node checks when it starts.

pub(crate) mod stripe;
#[cfg(test)]
mod tests;
pub(crate) mod vectors;

use bytes::{Bytes, BytesMut};
use dfs_core::types::{FragmentLayout, Redundancy};
use dfs_store::chunks::aligned_buffer;
use rusty_erasure::{Coder, Matrix};
use std::borrow::Cow;
use std::collections::VecDeque;

/// Bytes of each parity fragment that the encoder allocates and returns at a time. They are sent in
/// one burst, so they must fit the queue of a switch port.
const BLOCK_BYTES: u32 = 64 << 10;

/// Accumulates the parity of one chunk while its bytes arrive. It holds at most m fragments.
pub(crate) struct ParityEncoder {
    coder: Coder,
    layout: FragmentLayout,
    chunk_len: u32,
    received_bytes: u32,
    /// The stripes that are started but not final, each with one block per parity fragment.
    open_stripes: VecDeque<Vec<BytesMut>>,
    returned_stripes: u32,
}

impl ParityEncoder {
    /// Starts to encode a chunk. `code` must be a valid erasure code.
    pub(crate) fn new(code: Redundancy, chunk_len: u32) -> ParityEncoder {
        ParityEncoder {
            coder: coder(code),
            layout: FragmentLayout::new(code, chunk_len),
            chunk_len,
            received_bytes: 0,
            open_stripes: VecDeque::new(),
            returned_stripes: 0,
        }
    }

    /// Adds the next bytes of the chunk, which must not exceed its length. Returns the stripes that
    /// are now final, in order, each with one aligned block per parity fragment. After the chunk's
    /// last byte, all stripes have been returned.
    pub(crate) fn update(&mut self, mut bytes: &[u8]) -> Vec<Vec<Bytes>> {
        assert!(bytes.len() <= (self.chunk_len - self.received_bytes) as usize);
        while !bytes.is_empty() {
            bytes = &bytes[self.add_to_one_stripe(bytes)..];
        }
        let (index, offset) = self.position();
        let count = if self.received_bytes == self.chunk_len {
            self.open_stripes.len()
        } else if usize::from(index) + 1 == self.coder.k() {
            (offset / BLOCK_BYTES - self.returned_stripes) as usize
        } else {
            0
        };
        self.returned_stripes += count as u32;
        let freeze = |stripe: Vec<BytesMut>| stripe.into_iter().map(BytesMut::freeze).collect();
        self.open_stripes.drain(..count).map(freeze).collect()
    }

    /// Adds the bytes up to the end of a block or a fragment. Returns how many it used.
    fn add_to_one_stripe(&mut self, bytes: &[u8]) -> usize {
        let (index, offset) = self.position();
        let start = (offset % BLOCK_BYTES) as usize;
        let in_fragment = (self.layout.fragment_len(index) - offset) as usize;
        let in_block = in_fragment.min(BLOCK_BYTES as usize - start);
        if index == 0 && start == 0 {
            let blocks = (0..self.coder.p()).map(|_| zeroed_block(in_block));
            self.open_stripes.push_back(blocks.collect());
        }
        let len = in_block.min(bytes.len());
        let stripe = (offset / BLOCK_BYTES - self.returned_stripes) as usize;
        let blocks = self.open_stripes[stripe].iter_mut();
        let mut parity: Vec<&mut [u8]> = blocks.map(|block| &mut block[start..][..len]).collect();
        self.coder
            .update(index.into(), &bytes[..len], &mut parity)
            .expect("there are m slices of the input's length");
        self.received_bytes += len as u32;
        len
    }

    /// Returns the data fragment of the next byte, and its offset there.
    fn position(&self) -> (u8, u32) {
        let index = self.layout.index_at(self.received_bytes);
        let range = self.layout.data_range(index);
        let start = range.expect("every offset is in a data fragment").start;
        (index, self.received_bytes - start)
    }
}

/// Computes `len` bytes of each `wanted` fragment from the same stripe of k other fragments, which
/// are given with their distinct indexes. A source that ends before `len` is padded with zeros.
pub(crate) fn decode(
    code: Redundancy,
    sources: &[(u8, Bytes)],
    wanted: &[u8],
    len: usize,
) -> Vec<Bytes> {
    let mut stripe: Vec<Option<Cow<'_, [u8]>>> = vec![None; code.width()];
    for (index, bytes) in sources {
        let mut block = Cow::Borrowed(&bytes[..]);
        if block.len() != len {
            block.to_mut().resize(len, 0);
        }
        stripe[usize::from(*index)] = Some(block);
    }
    let stripe: Vec<Option<&[u8]>> = stripe.iter().map(Option::as_deref).collect();
    let wanted: Vec<usize> = wanted.iter().copied().map(usize::from).collect();
    let mut blocks: Vec<BytesMut> = wanted.iter().map(|_| zeroed_block(len)).collect();
    let mut outputs: Vec<&mut [u8]> = blocks.iter_mut().map(|block| &mut block[..]).collect();
    coder(code)
        .recover(&stripe, &wanted, &mut outputs)
        .expect("any k fragments of a Cauchy code determine the others");
    blocks.into_iter().map(BytesMut::freeze).collect()
}

fn zeroed_block(len: usize) -> BytesMut {
    let mut block = aligned_buffer(len);
    block.resize(len, 0);
    block
}

/// Returns a coder with this processor's fastest instructions, which `Coder::new` would not use.
fn coder(code: Redundancy) -> Coder {
    Matrix::cauchy(code.needed(), code.tolerance())
        .and_then(rusty_erasure::coder)
        .expect("a valid erasure code has a matrix")
}
