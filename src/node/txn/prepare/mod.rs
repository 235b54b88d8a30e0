//! The first phase of a cross-shard transaction.
//!
//! - `request`: the entry point, which prepares all other shards that a request involves.
//! - `transfer`, `participants`, `freeze`, `child_roots`, `child_quotas`, `child_trash`: its steps,
//!   in their order.
//! - `write_barrier`: delays the writers of an entry that is being copied.

mod child_quotas;
mod child_roots;
mod child_trash;
pub(super) mod freeze;
mod participants;
mod request;
mod transfer;
mod write_barrier;
