//! Pure: decides from which copies each part of a fragment is assembled.

use crate::chunk::erasure::stripe::Stripe;
use crate::chunk::quorum::Holder;
use bytes::Bytes;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{ChunkHash, FragmentId, FragmentLayout};

const GROUP: u32 = GROUP_BYTES as u32;
/// Most bytes of all sources of one step: the stripe of a rebuild.
const STEP_BYTES_MAX: u32 = 4 << 20;
/// Most bytes of one source in a step. A holder verifies this many before it responds, so it can
/// report corruption.
const BLOCK_BYTES_MAX: u32 = 512 << 10;
/// The units in which copies without an outboard are compared. Short ones separate faults that are
/// close to each other, and groups turn a long fault into few choices.
const COMPARED_BYTES: [usize; 2] = [64, GROUP_BYTES as usize];
/// Most combinations that are hashed for each of those: all for five copies of four groups.
const COMBINATIONS_MAX: usize = 625;

/// A copy whose groups can be verified one by one.
pub(super) struct Source {
    pub holder: Holder,
    /// The numbers of the groups that are known to be corrupt.
    pub corrupt: Vec<u32>,
}

/// A range of the wanted fragment, and where to read it: from one copy, or from k fragments.
pub(super) struct Step {
    pub stripe: Stripe,
    pub holders: Vec<Holder>,
}

/// Returns the steps that yield a fragment in order, or `None` if a group cannot be recovered.
/// Earlier sources are preferred.
pub(super) fn plan(wanted: FragmentId, chunk_len: u32, sources: &[Source]) -> Option<Vec<Step>> {
    let code = wanted.chunk.redundancy;
    let len = FragmentLayout::new(code, chunk_len).fragment_len(wanted.index);
    let len_max = BLOCK_BYTES_MAX.min(STEP_BYTES_MAX / code.needed() as u32);
    let mut steps: Vec<Step> = Vec::new();
    for group in 0..len.div_ceil(GROUP) {
        let holders = holders_of(wanted, group, sources)?;
        match steps.last_mut() {
            Some(last) if last.holders == holders && last.stripe.len + GROUP <= len_max => {
                last.stripe.len += GROUP;
            }
            _ => {
                let stripe = Stripe {
                    code,
                    chunk_len,
                    offset: group * GROUP,
                    len: GROUP,
                };
                steps.push(Step { stripe, holders });
            }
        }
    }
    Some(steps)
}

fn holders_of(wanted: FragmentId, group: u32, sources: &[Source]) -> Option<Vec<Holder>> {
    let intact = sources.iter().filter(|it| !it.corrupt.contains(&group));
    let mut holders: Vec<Holder> = intact.map(|it| it.holder).collect();
    // The hash does not cover parity, so parity is always computed from verified data.
    if let Some(direct) = holders.iter().find(|it| it.1 == wanted)
        && !wanted.is_parity()
    {
        return Some(vec![*direct]);
    }
    holders.sort_by_key(|(_, fragment)| fragment.index);
    holders.dedup_by_key(|(_, fragment)| fragment.index);
    Some(holders.get(..wanted.chunk.redundancy.needed())?.to_vec())
}

/// Combines unverified copies of the same length into the chunk with this hash. Where they differ,
/// it tries the majority first.
pub(super) fn combine(hash: ChunkHash, copies: &[Bytes]) -> Option<Bytes> {
    let len = copies.first()?.len();
    COMPARED_BYTES.into_iter().find_map(|unit| {
        let starts = (0..len).step_by(unit);
        let versions = starts.map(|at| versions_of(copies, at..len.min(at + unit)));
        try_combinations(hash, &versions.collect::<Vec<_>>())
    })
}

/// Returns the distinct contents that the copies have in a range, the most frequent first.
fn versions_of(copies: &[Bytes], range: std::ops::Range<usize>) -> Vec<&[u8]> {
    let all: Vec<&[u8]> = copies.iter().map(|copy| &copy[range.clone()]).collect();
    let votes = |version: &[u8]| all.iter().filter(|other| **other == version).count();
    let mut versions = all.clone();
    versions.sort_by_key(|version| (std::cmp::Reverse(votes(version)), *version));
    versions.dedup();
    versions
}

fn try_combinations(hash: ChunkHash, units: &[Vec<&[u8]>]) -> Option<Bytes> {
    let mut chunk = Vec::new();
    for combination in 0..COMBINATIONS_MAX {
        // Its digits, in a mixed radix, select the versions.
        let mut digits = combination;
        chunk.clear();
        for versions in units {
            chunk.extend_from_slice(versions[digits % versions.len()]);
            digits /= versions.len();
        }
        if digits > 0 {
            return None;
        }
        if ChunkHash::of(&chunk) == hash {
            return Some(chunk.into());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::erasure::vectors::sample;
    use dfs_core::types::{ChunkId, NodeId};

    /// Returns the groups and the nodes of each step. Node n has fragment n, or a replica.
    fn steps(code: &str, index: u8, groups: u32, corrupt: &[&[u32]]) -> Option<Vec<String>> {
        let chunk = ChunkId {
            hash: ChunkHash([1; 32]),
            redundancy: code.parse().unwrap(),
        };
        let is_coded = chunk.redundancy.is_erasure_coded();
        let mut sources = Vec::new();
        for (at, corrupt) in (0u8..).zip(corrupt) {
            let fragment = chunk.fragment(if is_coded { at } else { 0 });
            sources.push(Source {
                holder: (NodeId(at.into()), fragment),
                corrupt: corrupt.to_vec(),
            });
        }
        let describe = |step: Step| {
            let nodes = Vec::from_iter(step.holders.iter().map(|(node, _)| node.0));
            format!("{} from {nodes:?}", step.stripe.len / GROUP)
        };
        let steps = plan(chunk.fragment(index), groups * GROUP - 1, &sources)?;
        Some(steps.into_iter().map(describe).collect())
    }

    #[test]
    fn each_group_of_a_replica_needs_one_intact_copy() {
        let found = steps("3x", 0, 12, &[&[1, 2], &[2], &[0]]).unwrap();
        let expected = [
            "1 from [0]",
            "1 from [1]",
            "1 from [2]",
            "8 from [0]",
            "1 from [0]",
        ];
        assert_eq!(found, expected);
        assert_eq!(steps("3x", 0, 12, &[&[11], &[11], &[0, 11]]), None);
    }

    #[test]
    fn each_stripe_of_a_code_needs_k_intact_blocks() {
        let corrupt: [&[u32]; 3] = [&[0], &[1], &[2]];
        let data = steps("2+1", 0, 6, &corrupt).unwrap();
        assert_eq!(data, ["1 from [1, 2]", "2 from [0]"]);
        let parity = steps("2+1", 2, 6, &corrupt).unwrap();
        assert_eq!(parity, ["1 from [1, 2]", "1 from [0, 2]", "1 from [0, 1]"]);
        assert_eq!(steps("2+1", 0, 6, &[&[1], &[1], &[]]), None);
    }

    #[test]
    fn copies_without_an_outboard_are_combined_unless_all_share_a_fault() {
        let chunk = sample(2 * GROUP as usize + 7);
        // Each fault is an offset and a length.
        let is_combined = |faults: &[(usize, usize)]| {
            let corrupt = |(at, len): &(usize, usize)| {
                let mut copy = chunk.to_vec();
                copy[*at..][..*len].iter_mut().for_each(|byte| *byte ^= 1);
                Bytes::from(copy)
            };
            let copies = Vec::from_iter(faults.iter().map(corrupt));
            let combined = combine(ChunkHash::of(&chunk), &copies);
            combined.inspect(|it| assert!(*it == chunk[..])).is_some()
        };
        assert!(is_combined(&[(0, 4_096), (4_096, 4_096), (9_000, 1)]));
        assert!(is_combined(&[(5, 1), (500, 1)]));
        assert!(is_combined(&[(0, 4_096), (70_000, 4_096)]));
        assert!(!is_combined(&[(5, 1), (5, 2), (4, 2)]));
        assert!(!is_combined(&[(5, 1)]) && !is_combined(&[]));
    }
}
