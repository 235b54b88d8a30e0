//! Tests the codec with golden vectors, every loss pattern, and lengths around each boundary.

use super::vectors::{check_vectors, encode, recovers, sample};
use super::*;
use dfs_core::limits::GROUP_BYTES;

const GROUP: usize = GROUP_BYTES as usize;

fn codes() -> [Redundancy; 5] {
    ["2+1", "4+2", "6+3", "10+4", "14+2"].map(|code| code.parse().unwrap())
}

#[test]
fn parity_equals_the_golden_vectors() {
    check_vectors(usize::MAX).unwrap();
}

#[test]
fn every_loss_pattern_is_recovered() {
    let mut patterns = 0;
    for code in codes() {
        let chunk = sample(code.needed() * GROUP - 100);
        // A short stripe that includes the end of the last data fragment.
        let fragments = encode(code, &chunk, GROUP).into_iter();
        let stripe: Vec<Bytes> = fragments.map(|bytes| bytes.slice(GROUP - 333..)).collect();
        for mask in 1u32..1 << code.width() {
            if mask.count_ones() <= u32::from(code.parity) {
                let lost: Vec<u8> = (0..32).filter(|bit| (mask >> bit) & 1 == 1).collect();
                assert!(recovers(code, &stripe, &lost), "{code} without {lost:?}");
                patterns += 1;
            }
        }
    }
    assert_eq!(patterns, 3 + 21 + 129 + 1_470 + 136);
}

#[test]
fn every_length_around_a_boundary_is_recovered() {
    let bytes = sample(70 * GROUP);
    for code in codes() {
        let k = code.needed();
        // Every count of longer fragments; for the narrow codes also around a block's end.
        let around_block = (16 * k - 1..=17 * k).filter(|_| k <= 4);
        for groups in (k..=2 * k).chain(around_block) {
            for len in groups * GROUP - 1..=groups * GROUP + 1 {
                let fragments = encode(code, &bytes.slice(..len), 100_003);
                assert_eq!(fragments[k].len(), fragments[0].len());
                for first in [0, code.data - code.parity] {
                    let lost: Vec<u8> = (first..first + code.parity).collect();
                    assert!(recovers(code, &fragments, &lost), "{code}, {len} bytes");
                }
            }
        }
    }
}

#[test]
fn a_chunk_of_zeros_has_identical_fragments() {
    for code in codes() {
        let chunk = Bytes::from(vec![0; code.needed() * GROUP]);
        let fragments = encode(code, &chunk, GROUP);
        assert!(fragments == vec![chunk.slice(..GROUP); code.width()]);
        assert!(recovers(code, &fragments, &[0]));
    }
}

#[test]
fn parity_is_returned_while_the_last_data_fragment_arrives() {
    let block = sample(BLOCK_BYTES as usize);
    let mut encoder = ParityEncoder::new(codes()[0], 6 * BLOCK_BYTES);
    let stripes = [(); 6].map(|()| encoder.update(&block).len());
    assert_eq!(stripes, [0, 0, 0, 1, 1, 1]);
}
