//! Pure: the sorted tokens of a ring, in four bytes each. A token is a hash of its place and its
//! index, so the ring stores only those two, and hashes the few tokens that a search compares.

use crate::topology::Topology;
use dfs_core::types::NodeId;

/// Number of low bits of a token that hold the member index instead of the hash.
pub(crate) const MEMBER_BITS: u32 = 16;
pub(crate) const MEMBER_MASK: u64 = (1 << MEMBER_BITS) - 1;

/// Tokens in a block. The largest epoch has 240 million tokens of 20,000 members, and so fewer than
/// 2^16 blocks.
const BLOCK_TOKENS: u32 = 1 << 13;
/// Limit on the upper bits that select a bucket. With more, a build misses the processor's cache.
const BUCKET_BITS_MAX: u32 = 14;

/// Consecutive tokens of one member.
#[derive(Debug, PartialEq, Eq)]
struct Block {
    place: NodeId,
    member: u16,
    first_index: u32,
}

/// All tokens in ascending order. Each has the upper 48 bits of a hash, then the member index.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Tokens {
    /// For each token, the number of its block times `BLOCK_TOKENS`, plus its offset there.
    ids: Vec<u32>,
    blocks: Vec<Block>,
    /// Where the tokens with each value of the upper bits start, and then the number of tokens.
    buckets: Vec<u32>,
    /// Shifts a token to the number of its bucket.
    shift: u32,
}

impl Tokens {
    /// Sorts one bucket at a time, so that a build needs little more memory than its result.
    pub(crate) fn of(topology: &Topology) -> Tokens {
        let total: u32 = topology.tokens.iter().sum();
        let bits = (total / 4).max(2).ilog2().min(BUCKET_BITS_MAX);
        let mut tokens = Tokens {
            ids: vec![0; total as usize],
            blocks: Vec::new(),
            buckets: vec![0; (1 << bits) + 1],
            shift: u64::BITS - bits,
        };
        let members = 0..topology.len() as u16;
        for token in members.clone().flat_map(|it| tokens_of(topology, it)) {
            tokens.buckets[(token >> tokens.shift) as usize + 1] += 1;
        }
        for bucket in 1..tokens.buckets.len() {
            tokens.buckets[bucket] += tokens.buckets[bucket - 1];
        }
        let mut free = tokens.buckets.clone();
        for member in members {
            let first_id = tokens.blocks.len() as u32 * BLOCK_TOKENS;
            for (index, token) in (0..).zip(tokens_of(topology, member)) {
                if index % BLOCK_TOKENS == 0 {
                    tokens.blocks.push(Block {
                        place: topology.place(member),
                        member,
                        first_index: index,
                    });
                }
                let at = &mut free[(token >> tokens.shift) as usize];
                tokens.ids[*at as usize] = first_id + index;
                *at += 1;
            }
        }
        for bucket in tokens.buckets.windows(2) {
            let ids = &mut tokens.ids[bucket[0] as usize..bucket[1] as usize];
            ids.sort_by_cached_key(|id| token_with_id(&tokens.blocks, *id));
        }
        tokens
    }

    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.ids) + size_of_val(&*self.blocks) + size_of_val(&*self.buckets)
    }

    /// Computes the token at an index.
    pub(crate) fn get(&self, at: usize) -> u64 {
        token_with_id(&self.blocks, self.ids[at])
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        (0..self.len()).map(|at| self.get(at))
    }

    /// Returns the member of the token at an index.
    pub(crate) fn member(&self, at: usize) -> u16 {
        self.blocks[(self.ids[at] / BLOCK_TOKENS) as usize].member
    }

    /// Returns the index of the first token at or after a position; may be one past the end.
    pub(crate) fn at_or_after(&self, position: u64) -> usize {
        let bucket = (position >> self.shift) as usize;
        let start = self.buckets[bucket] as usize;
        let ids = &self.ids[start..self.buckets[bucket + 1] as usize];
        start + ids.partition_point(|id| token_with_id(&self.blocks, *id) < position)
    }
}

fn token_with_id(blocks: &[Block], id: u32) -> u64 {
    let block = &blocks[(id / BLOCK_TOKENS) as usize];
    let hash = token(block.place, block.first_index + id % BLOCK_TOKENS);
    hash & !MEMBER_MASK | u64::from(block.member)
}

/// Returns token `index` of a place: the seahash of its number (8 bytes) and the index (4 bytes),
/// both little-endian.
pub(crate) fn token(place: NodeId, index: u32) -> u64 {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&place.0.to_le_bytes());
    bytes[8..].copy_from_slice(&index.to_le_bytes());
    seahash::hash(&bytes)
}

/// Returns the member index of a token.
pub(crate) fn member_of(token: u64) -> u16 {
    (token & MEMBER_MASK) as u16
}

/// Returns a member's tokens with its index, unsorted.
pub(crate) fn tokens_of(topology: &Topology, member: u16) -> impl Iterator<Item = u64> {
    let place = topology.place(member);
    let count = topology.tokens[usize::from(member)];
    (0..count).map(move |index| token(place, index) & !MEMBER_MASK | u64::from(member))
}
