//! The accounting of space, for `dfs df` and `dfs gc`. `docs/design/data/space.md` explains it.
//!
//! - `capacity`: the usable space, from the nodes' heartbeats.
//! - `latest`: the root leader's latest count, and when it counts again.
//! - `count`: one count, which asks all nodes and shards; `tally` adds up their answers.
//! - `answer`: what a node answers about its own chunks and shards.

mod answer;
pub(crate) mod capacity;
mod count;
mod latest;
mod tally;
