//! What a client remembers between requests. Performs no I/O.
//!
//! - `routes`: the shard of each path, and its leader
//! - `locations`: the owners of chunks
//! - `sessions`, `opid`: the ids that make changes exactly-once
//! - `batcher`: the small calls that wait for a shared request
//! - `watermarks`: the log indexes that keep stale reads monotonic
//! - `lease_time`: how long a lease can be relied on; `reported`: attributes after a change

pub(crate) mod batcher;
pub(crate) mod lease_time;
pub(crate) mod locations;
pub(crate) mod opid;
pub(crate) mod reported;
pub(crate) mod routes;
pub(crate) mod sessions;
pub(crate) mod watermarks;
