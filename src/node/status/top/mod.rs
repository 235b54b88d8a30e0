//! Counts this node's requests by user and by directory, while `dfs top` asks for it.
//!
//! - `targets`: what a request counts for.
//! - `ranking`: keeps the busiest keys in bounded memory.
//! - `samplers`: the samples that are running.

pub(super) mod ranking;
pub(super) mod samplers;
pub(super) mod targets;
