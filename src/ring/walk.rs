//! Pure: the ring itself: the sorted tokens, and the walk that finds a chunk's owners. `node`
//! builds one per epoch and shares it. The crate documentation defines tokens and positions.

use crate::epoch::Epoch;
use crate::owners::{Owners, Picks};
use crate::tokens::{MEMBER_MASK, Tokens, tokens_of};
use crate::topology::{LEVELS, Topology};
use dfs_core::error::Result;
use dfs_core::limits::COPIES_MAX;
use dfs_core::types::{self, ChunkHash, NodeId};
use std::cmp::min;

/// Consecutive tokens without a pick after which a walk searches for eligible members directly. A
/// walk for a domain with a tenth of the tokens reaches this once in 10^11 times.
pub(crate) const MISSES_MAX: usize = 256;

/// Cost of computing a token (measured at 12 ns), relative to reading one from memory.
const TOKEN_COST: u64 = 4;

/// Chunk placement in one epoch.
///
/// Invariants:
/// 1. `tokens` is sorted, with equal hashes ordered by node id.
/// 2. Every member of the topology has at least one token.
/// 3. Every machine builds the same ring from the same epoch.
pub struct Ring {
    epoch: types::Epoch,
    /// All places, with the vacancies. Tokens and walks use its member indexes.
    pub(crate) topology: Topology,
    /// The nodes that store chunks.
    pub(crate) occupied: Topology,
    pub(crate) tokens: Tokens,
}

impl Ring {
    /// Validates the epoch and sorts its tokens. Takes some seconds for 10,000 nodes.
    pub fn build(epoch: &Epoch) -> Result<Ring> {
        epoch.check()?;
        let topology = Topology::of(epoch);
        let tokens = Tokens::of(&topology);
        Ok(Ring {
            epoch: epoch.epoch,
            topology,
            occupied: Topology::without_vacancies(epoch),
            tokens,
        })
    }

    /// Returns the epoch number.
    pub fn epoch(&self) -> types::Epoch {
        self.epoch
    }

    /// Returns the nodes that store chunks, sorted. Those of vacancies are not among them.
    pub fn nodes(&self) -> &[NodeId] {
        &self.occupied.nodes
    }

    /// Returns the memory that the tokens take.
    pub fn memory_bytes(&self) -> usize {
        self.tokens.memory_bytes()
    }

    /// Returns the number of tokens.
    pub fn tokens(&self) -> usize {
        self.tokens.len()
    }

    /// Returns a chunk's owners in order of preference, spread over as many zones as possible, then
    /// racks, then hosts. The result is limited by the number of nodes and by `COPIES_MAX`.
    pub fn owners(&self, hash: &ChunkHash, copies: usize) -> Owners {
        self.owners_without(hash, copies, &|_| false)
    }

    /// Like [`Ring::owners`], as if the nodes that are `down` were not members. Their zones and
    /// racks are still used if other nodes remain in them. Live owners stay in the result: only the
    /// nodes that are down are replaced.
    pub fn owners_without(
        &self,
        hash: &ChunkHash,
        copies: usize,
        down: &dyn Fn(NodeId) -> bool,
    ) -> Owners {
        let walk = TokenWalk {
            ring: self,
            from: position(hash),
            wanted: min(copies, COPIES_MAX),
            down,
        };
        Owners::of(walk.run().iter().map(|member| self.topology.node(*member)))
    }

    /// Returns the index of the next token at or after `at` of one of these members, which are
    /// sorted. Walks on if their tokens are frequent, and otherwise computes them directly. Takes
    /// about √tokens steps at most on average.
    pub(crate) fn next_token_of(&self, eligible: &[u16], at: usize) -> Option<usize> {
        let count = |member: &u16| u64::from(self.topology.tokens[usize::from(*member)]);
        let eligible_tokens: u64 = eligible.iter().map(count).sum();
        let all = self.tokens.len();
        if eligible_tokens == 0 {
            return None;
        }
        if eligible_tokens.saturating_mul(eligible_tokens) > all as u64 / TOKEN_COST {
            let mut circle = (at..all).chain(0..at);
            return circle.find(|at| eligible.binary_search(&self.tokens.member(*at)).is_ok());
        }
        let from = self.tokens.get(at % all);
        let theirs = eligible
            .iter()
            .flat_map(|member| tokens_of(&self.topology, *member));
        let next = theirs.min_by_key(|token| token.wrapping_sub(from))?;
        Some(self.tokens.at_or_after(next))
    }
}

/// Returns a chunk's position on the ring: the first 8 bytes of its hash, big-endian, with the
/// member bits cleared.
pub(crate) fn position(hash: &ChunkHash) -> u64 {
    let (first, _) = hash
        .0
        .split_first_chunk::<8>()
        .expect("a hash has at least 8 bytes");
    u64::from_be_bytes(*first) & !MEMBER_MASK
}

/// One owner lookup.
///
/// The walk makes one round per level: zones, then racks once all zones are used, hosts and nodes.
/// It never has to traverse the entire ring: after many tokens without a pick, [`TokenWalk::search`]
/// determines the eligible members and skips to their next token. The result equals that of an
/// unbounded walk.
struct TokenWalk<'a> {
    ring: &'a Ring,
    from: u64,
    wanted: usize,
    down: &'a dyn Fn(NodeId) -> bool,
}

impl TokenWalk<'_> {
    fn run(&self) -> Picks {
        let start = self.ring.tokens.at_or_after(self.from);
        let mut picks = Picks::default();
        for level in LEVELS {
            self.round(level, start, &mut picks);
        }
        picks
    }

    /// Picks the first node of each unused domain of a level, until all domains are used or there
    /// are enough picks. Earlier picks are in distinct domains at this level too, because each
    /// domain lies within one domain of the previous level.
    fn round(&self, level: usize, start: usize, picks: &mut Picks) {
        let tokens = &self.ring.tokens;
        let wanted = min(self.wanted, self.ring.occupied.counts[level]);
        let mut at = start;
        let mut misses = 0;
        while picks.len() < wanted {
            if misses == MISSES_MAX {
                let Some(next) = self.search(level, at, picks) else {
                    return;
                };
                at = next;
            }
            if at == tokens.len() {
                at = 0;
            }
            let member = tokens.member(at);
            if self.is_eligible(level, member, picks) {
                picks.push(member);
                misses = 0;
            } else {
                misses += 1;
            }
            at += 1;
        }
    }

    fn is_eligible(&self, level: usize, member: u16, picks: &Picks) -> bool {
        let topology = &self.ring.topology;
        let domain = topology.domain(level, member);
        let used = |pick: &u16| topology.domain(level, *pick) == domain;
        !picks.iter().any(used)
            && !topology.is_vacant(member)
            && !(self.down)(topology.node(member))
    }

    /// Returns the next token at or after `at` of an eligible node, or `None` if there is none.
    fn search(&self, level: usize, at: usize, picks: &Picks) -> Option<usize> {
        let ring = self.ring;
        let eligible: Vec<u16> = (0..ring.topology.len() as u16)
            .filter(|member| self.is_eligible(level, *member, picks))
            .collect();
        ring.next_token_of(&eligible, at)
    }
}
