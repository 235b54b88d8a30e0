//! The stored and replicated types of a shard. Their encoding is positional, so fields and variants
//! are never reordered.
//!
//! - [`command`]: log entries, requests and maintenance tasks.
//! - [`cross_shard`]: what the leader adds to a request that involves other shards.
//! - [`steps`]: splits, merges and the steps of cross-shard transactions.
//! - [`payload`]: the data that those steps carry between shards.
//! - [`keys`]: the key layout of all tables.
//! - [`records`], [`txn_record`], [`leases`]: the values in those tables.
//! - [`history`]: the suffix of a change row, and the rows of the junction log.
//! - [`ranges`]: what the shards of a directory store that is divided by name range.
//! - [`snapshots`]: what each shard of a directory snapshot stores.
//! - [`snapshot_home`]: what only its home shard stores, and the tasks on snapshots.
//! - [`delegations`]: the delegation table.
//! - [`quotas`]: the quota table, and the tasks that update it.
//! - [`versioning`]: the rows of delete markers, and the totals over them.
//! - `usage`: what each record counts against quotas.
//! - `links`: how the names of one file refer to each other.
//! - `results`: the encoding of a cached reply.
//! - `shared_documents`: the encoding of many paths through one bucket.
//! - `version`: the supported state machine versions.
//! - `reject`: rejections, and errors for corrupt records.

pub mod command;
pub mod cross_shard;
pub mod delegations;
pub mod history;
pub mod keys;
pub mod leases;
pub(crate) mod links;
pub mod multipart;
pub mod payload;
pub mod quotas;
pub mod ranges;
pub mod records;
pub(crate) mod reject;
mod results;
mod shared_documents;
pub mod snapshot_home;
pub mod snapshots;
pub mod steps;
pub mod txn_record;
pub(crate) mod usage;
pub(crate) mod version;
pub mod versioning;
