//! The `Meta` component: serves the metadata requests of clients.
//!
//! - `component`: the components that it uses.
//! - `read`, `write`: namespace reads and mutations.
//! - `validate`: the checks before a mutation; `embedded`: turns its embedded content into chunks.
//! - `storage_policy`: the checks before a change of redundancy or compression.
//! - `division`: the parts of a costly mutation; `turns`: one at a time for each user.
//! - `content`: opens file versions, and serves their extents and pins by ticket.
//! - `snapshot_reads`: carries the reads below `.snap` from shard to shard.
//! - `renewal`: renews those tickets, after checking the permissions again.
//! - `search`: finds an entry that was renamed, for a mount.
//! - `origin`: finds records by id, in whichever shard splits have left them.
//! - `lookup`: finds the replies to earlier requests.
//! - `uploads`: tickets and proofs for uploads; `unfinished`: lists and aborts them.
//! - `locks`: serves the waiters for locks, and says who holds one; `lock_waiters`: their queues.
//! - `watch`: the polls of watchers, and listings with the revision to watch from.
//! - `locate`: the routes to shards and the owners of chunks.
//! - `maintenance`, `sweep`: the background task that purges and expires records.

pub(crate) mod component;
mod content;
mod division;
mod embedded;
mod locate;
mod lock_waiters;
pub(crate) mod locks;
mod lookup;
pub(crate) mod maintenance;
mod origin;
pub(crate) mod read;
mod renewal;
mod search;
mod snapshot_reads;
mod storage_policy;
pub(crate) mod sweep;
mod turns;
mod unfinished;
mod uploads;
mod validate;
mod watch;
pub(crate) mod write;
