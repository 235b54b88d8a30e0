//! The `Meta` component: serves the metadata requests of clients.
//!
//! - `component`: the components that it uses.
//! - `read`: namespace reads.
//! - `write`: validates mutations, stores their embedded content, divides costly ones and proposes them.
//! - `turns`: one costly mutation at a time for each user.
//! - `content`: opens file versions, and serves their extents and pins by ticket.
//! - `snapshot_reads`: carries the reads below `.snap` from shard to shard.
//! - `by_id`: finds records and entries by id, and renews read tickets.
//! - `lookup`: finds the replies to earlier requests.
//! - `uploads`: tickets and proofs for uploads; `unfinished`: lists and aborts them.
//! - `locks`: serves the waiters for locks, and says who holds one; `lock_waiters`: their queues.
//! - `watch`: the polls of watchers, and listings with the revision to watch from.
//! - `locate`: the routes to shards and the owners of chunks.
//! - `buckets`: watches the authors, owners and lifecycle runs of buckets, and finds cold directories.
//! - `maintenance`: the background task that purges and expires records.

pub(crate) mod buckets;
mod by_id;
pub(crate) mod component;
mod content;
mod locate;
mod lock_waiters;
pub(crate) mod locks;
mod lookup;
pub(crate) mod maintenance;
pub(crate) mod read;
mod snapshot_reads;
mod turns;
mod unfinished;
mod uploads;
mod watch;
pub(crate) mod write;
