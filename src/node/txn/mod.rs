//! The `Coordinator` component: operations that span several shards. `dfs_shard::txn` describes the
//! protocol.
//!
//! - `coordinator`: the component's state.
//! - `prepare`, `finish`: the two phases of a transaction.
//! - `plan`: which shard executes which operation.
//! - `barrier_table`: the entries whose writers wait for a copy.
//! - `step`: sends a step or a query to a shard's leader; `recovery`: resolves in-doubt
//!   transactions.
//! - `lifecycle`: splits, merges and destroys shards.
//! - `range_states`: reads all shards of a divided directory.
//! - `snapshots`: creates directory snapshots, runs their schedules, and drops removed ones.
//! - `recall`: recalls delegations, waits for them, and revokes them.
//! - `drain`: keeps transactions from starving a snapshot or a split.

mod barrier_table;
pub(crate) mod coordinator;
mod drain;
mod finish;
pub(crate) mod lifecycle;
mod plan;
mod prepare;
pub(crate) mod range_states;
pub(crate) mod recall;
pub(crate) mod recovery;
pub(crate) mod snapshots;
pub(crate) mod step;
