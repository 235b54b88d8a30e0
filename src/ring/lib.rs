//! Pure: chunk placement: a consistent-hash ring with weights and failure domains, versioned
//! by epochs. Called by `node` (chunk owners, data movement, repair) and by planning code. Clients are
//! given the owners and never build a ring. The crate does no I/O, and callers pass in which nodes
//! are down.
//!
//! | module | contents |
//! |---|---|
//! | `epoch` | [`Epoch`]: the stored members and weights of one epoch |
//! | `succession` | which [`Candidate`] gets which place in the next epoch |
//! | `topology` | the members' failure domains |
//! | `tokens`, `walk`, `owners` | [`Ring`]: tokens, and the walk that finds a chunk's [`Owners`] |
//! | `fragments` | the [`Placement`] of a chunk of any redundancy, and its [`FailuresSurvived`] |
//! | `sweep`, `plan` | the owners of all ranges at once: [`Share`] and [`Movement`] |
//! | `open` | [`OpenEpochs`]: open epochs, and the nodes that a reader tries |
//!
//! # Tokens
//! All nodes must agree on these rules, so they are part of the format and never change:
//! - Each node has a **place**, numbered by the id of the first node that had it.
//! - Token i of a node is the seahash of its place (8 bytes) and i (4 bytes), both little-endian.
//!   The low 16 bits are ignored. In memory they hold the member index, which also orders equal
//!   tokens by node id.
//! - A node of weight w has w × 6,000 / base tokens, rounded, and at least one. The epoch defines
//!   the base. The tokens of a lower weight are a prefix of those of a higher weight.
//! - A chunk's position is the first 8 bytes of its BLAKE3 hash as a big-endian number, again
//!   without the low 16 bits. The walk for the chunk starts at the first token at or after that
//!   position and wraps around the ring.
//!
//! Weights are relative: their unit cancels out against the base. The base changes only when the
//! mean weight doubles or halves ([`Epoch::next`]).
//!
//! # Owners
//! The walk picks owners in the order in which it meets them: the first node of each zone; once all
//! zones are used, the first node of each unused rack; then of each unused host; then any node.
//! Copies are thus spread over as many zones as possible, then racks, then hosts, and never share a
//! node. For any zone layout, removing a node reassigns only that node's copies:
//! 1. A node that is down is replaced, and all other owners remain owners.
//! 2. A joining node only gains copies, each from the previously last owner. A leaving node only
//!    loses copies.
//! 3. No chunk ever moves between two unchanged nodes, unless the base changes.
//!
//! `Topology` defines how nodes without a zone or rack are treated.
//!
//! # Owners of erasure-coded fragments
//! Fragments are not interchangeable, so each has its own walk, as in the `indep` mode of CRUSH:
//! - The position of fragment i of a k+m code is the seahash of the chunk's hash (32 bytes), k, m
//!   and i (one byte each), without the low 16 bits.
//! - Fragments are placed in order. Of the nodes without a fragment, those are eligible that have
//!   the fewest earlier fragments in their zone, then in their rack, then on their host. The walk
//!   takes the first eligible node.
//! - An owner that is down is replaced by the same rule, after all other owners are fixed.
//!
//! A new place can displace later fragments, so it also moves some between unchanged nodes.
//!
//! # Vacancies
//! A node that leaves the ring therefore leaves a **vacancy**, which keeps its place, weight and
//! failure domains. Replicas are placed as if it did not exist. Fragments are placed as if it were a
//! node. The fragments of vacancies then go to spare nodes by the rule for an owner that is down, one
//! epoch's vacancies at a time, the oldest first. Those spare nodes are the owners.
//! 1. When a node leaves, the owners are those that acted while it alone was down.
//! 2. When an equal node takes the newest vacancy, the owners are the earlier ones, with it in place
//!    of the node that left.
//!
//! # Why there is no table of owners
//! A table of 2^16 fixed partitions with owners computed once per epoch would be smaller. But each
//! of 1,000 nodes would get about 200 random partitions, a variation of 7 %. Matching the balance
//! takes as many partitions as tokens, and such a table is just the token list with a fixed number
//! of copies.
//!
//! The ring is therefore only the sorted tokens, 4 bytes each, and a lookup is a binary search and
//! a walk over a few tokens. A small zone would make the walk long. So after 256 tokens without a
//! pick, the walk determines which members are still eligible. It keeps walking if they have many
//! tokens, and computes their tokens directly if they have few. This takes about √tokens steps and
//! gives the same result as an unbounded walk.
//!
//! CPU time on a cloud machine, optimised build, with 6,000 tokens per node, 3 copies and 3 equal
//! zones (`cargo test --release -p dfs-ring tests::measure -- --ignored --nocapture`):
//!
//! | nodes | memory | build | owners | owners, one zone down | shares | worst imbalance | movement |
//! |---|---|---|---|---|---|---|---|
//! | 3 | 0.1 MB | < 4 ms | 0.1 µs | 4 µs | < 4 ms | 0 % | < 4 ms |
//! | 100 | 2.5 MB | 57 ms | 0.2 µs | 4 µs | 22 ms | 3.9 % | 63 ms |
//! | 1,000 | 24 MB | 0.7 s | 0.8 µs | 6 µs | 0.22 s | 4.4 % | 0.6 s |
//! | 10,000 | 240 MB | 11 s | 2 µs | 29 µs | 2.3 s | 5.4 % | 5.9 s |
//!
//! If one of 10,000 nodes is alone in the third zone, a lookup takes 64 µs, whether that node has
//! the same weight as the others or a thousandth of it. Without zones, 1,000 equal nodes are within
//! 2.5 % of their fair share, and a joining node gets 1.001 times its fair share.
//!
//! Up to eight epochs can be open at once; one or two is typical.
//!
//! # Epochs
//! The root group creates an epoch for each membership change: a node joins, changes its weight,
//! zone or rack, is drained or removed, or has been unresponsive for 30 minutes. An OFFLINE node
//! (unresponsive for 30 s) keeps its tokens. Its chunks are copied to the handoff nodes that
//! [`Ring::owners_without`] returns, and if it comes back, ownership has not changed. A drained
//! node owns nothing, but keeps and serves its data until the data has moved.
//!
//! 1. **An epoch stays open until all ranges that later epochs reassigned have moved.** The newest
//!    epoch is always open. At most eight are open; a further change waits. Data moves to the
//!    owners in the newest epoch from wherever it is.
//! 2. **Readers try the owners in all open epochs, newest first**, then the handoff nodes for
//!    owners that are down ([`OpenEpochs::read_candidates`]).
//! 3. **A chunk write carries its epoch and is rejected if that epoch is closed.** Before it
//!    commits a file, the shard's leader confirms that the owners hold its chunks. After a ring
//!    change it waits for the commits that were confirmed under the previous ring.
//! 4. **An old copy is deleted only after the new owners have confirmed** that theirs are synced.
//!
//! # Caveats
//! - A finished backfill scan covers only the chunks that existed when it started. Before an epoch
//!   closes, its nodes must reject writes that carry it, and only a scan that started after all of
//!   them confirmed this counts. Otherwise a chunk that the scan missed and that was committed
//!   before the epoch closed would be stored where no reader looks. [`OpenEpochs`] knows only open
//!   and closed, so the code that closes epochs must enforce this.
//! - Nodes learn of epochs at different times. A node that receives a request with an unknown epoch
//!   must fetch that epoch instead of rejecting the request.
//! - Handoff nodes are computed from the nodes that are down now. Handoff copies for a node that
//!   came back are excess replicas. Those for a node that left in a later epoch are found only
//!   while the epoch in which they were made is open.
//! - A node much larger than the others cannot be filled in proportion, because it stores each
//!   chunk at most once. The same applies to a large zone or rack, so nodes in small ones are
//!   fuller. [`Share::fair`] gives each node's achievable share.
//! - A node with a thousandth of the mean weight has six tokens, so its share may be off by a
//!   factor of two in either direction.

mod epoch;
mod fragments;
mod open;
mod owners;
mod plan;
mod succession;
mod sweep;
mod tokens;
mod topology;
mod walk;

#[cfg(test)]
mod tests;

pub use epoch::{Epoch, Member, TOKENS_PER_NODE, UNIT_BYTES, weight_of};
pub use fragments::{FailuresSurvived, Placement, nodes_of};
pub use open::OpenEpochs;
pub use owners::Owners;
pub use plan::{Movement, NodeMovement, Share, compute_movement};
pub use succession::{Candidate, Standing};
pub use topology::number_domains;
pub use walk::Ring;
