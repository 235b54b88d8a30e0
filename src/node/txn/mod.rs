//! The `Coordinator` component: operations that span several shards. `dfs_shard::txn` describes the
//! protocol.
//!
//! - `coordinator`: the component's state.
//! - `request`: the entry point, which prepares all other shards that a request involves.
//! - `plan`: which shard executes which operation.
//! - `transfer`, `participants`, `freeze`, `child_roots`, `child_quotas`, `child_trash`, `finish`:
//!   the phases, in their order.
//! - `write_barrier`, `barrier_table`: delay the writers of an entry that is being copied.
//! - `step`: sends a step or a query to a shard's leader; `recovery`: resolves in-doubt
//!   transactions.
//! - `split`, `merge`, `reconcile`, `destroy`: the life cycle of a shard.
//! - `range_states`: reads all shards of a divided directory.
//! - `snapshots`: creates directory snapshots, runs their schedules, and drops removed ones.
//! - `recall`: recalls delegations, waits for them, and revokes them.
//! - `drain`: keeps transactions from starving a snapshot or a split.

mod barrier_table;
mod child_quotas;
mod child_roots;
mod child_trash;
pub(crate) mod coordinator;
mod destroy;
mod drain;
mod finish;
mod freeze;
pub(crate) mod merge;
mod participants;
mod plan;
pub(crate) mod range_states;
pub(crate) mod recall;
pub(crate) mod reconcile;
pub(crate) mod recovery;
mod request;
pub(crate) mod snapshots;
pub(crate) mod split;
pub(crate) mod step;
mod transfer;
mod write_barrier;
