//! Checks the codec against parity that ISA-L computed (`scripts/check-parity.py`).
//!
//! The library selects its instructions by processor, so tests cannot cover every machine. Wrong
//! parity would otherwise be noticed only when a node has failed.

use crate::chunk::erasure::{ParityEncoder, decode};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{FragmentLayout, Redundancy};

/// Each line has a code, the length of a [`sample`], and the hash of its parity fragments.
const VECTORS: &str = include_str!("../../../../testdata/golden/parity.txt");
/// A starting node checks the vectors up to this length, which include every count of parity
/// fragments. That takes a few milliseconds.
const STARTUP_BYTES_MAX: usize = 600_000;

/// Checks that the codec works on this processor.
///
/// # Errors
/// `failed` if it does not.
pub(crate) fn check_codec() -> Result<()> {
    check_vectors(STARTUP_BYTES_MAX)
}

/// Encodes each vector up to a length, and decodes its first m data fragments from the others.
pub(super) fn check_vectors(len_max: usize) -> Result<()> {
    for line in VECTORS.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let code: Redundancy = fields[0].parse()?;
        let len: usize = fields[1].parse().expect("a test parses all vectors");
        if len > len_max {
            continue;
        }
        let fragments = encode(code, &sample(len), len);
        let parity_hash = blake3::hash(&fragments[code.needed()..].concat());
        let lost: Vec<u8> = (0..code.parity).collect();
        if parity_hash.to_hex().as_str() != fields[2] || !recovers(code, &fragments, &lost) {
            let why = format!("the erasure code {code} gives wrong results on this machine");
            return Err(Error::failed(why)
                .hint("test the machine's memory, and report this with the processor's model"));
        }
    }
    Ok(())
}

/// Returns `len` bytes that look random, and are the same on every call.
pub(crate) fn sample(len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// Returns all fragments of a chunk, which the encoder gets in slices of `slice_bytes`.
pub(crate) fn encode(code: Redundancy, chunk: &Bytes, slice_bytes: usize) -> Vec<Bytes> {
    let mut encoder = ParityEncoder::new(code, chunk.len() as u32);
    let mut parity = vec![Vec::<u8>::new(); code.tolerance()];
    let slices = chunk.chunks(slice_bytes);
    for stripe in slices.flat_map(|slice| encoder.update(slice)) {
        for (fragment, block) in parity.iter_mut().zip(stripe) {
            fragment.extend_from_slice(&block);
        }
    }
    let layout = FragmentLayout::new(code, chunk.len() as u32);
    let ranges = (0..code.data).filter_map(|index| layout.data_range(index));
    let data = ranges.map(|range| chunk.slice(range.start as usize..range.end as usize));
    data.chain(parity.into_iter().map(Bytes::from)).collect()
}

/// Returns whether the `lost` fragments are decoded correctly from the others.
pub(super) fn recovers(code: Redundancy, fragments: &[Bytes], lost: &[u8]) -> bool {
    let all = (0u8..).zip(fragments.iter().cloned());
    let sources: Vec<(u8, Bytes)> = all.filter(|(index, _)| !lost.contains(index)).collect();
    let decoded = decode(code, &sources, lost, fragments[0].len());
    let mut pairs = lost.iter().zip(decoded);
    pairs.all(|(index, bytes)| bytes.starts_with(&fragments[usize::from(*index)]))
}
