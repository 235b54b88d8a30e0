//! Sends requests to the right shard or node, and retries them safely.
//!
//! - `component`: `Rpc` and its state, which is private to this folder
//! - `call`: one attempt, failover, and the retry loop of reads
//! - `read_level`: the destination and the watermark of a read at a consistency level
//! - `followers`: offers follower and bounded reads to the followers
//! - `change`: what a sender says about a change, and what it gets back
//! - `mutate`: a change on one shard, exactly once; `fan_out`: changes on several shards
//! - `mutate_many`: one request for concurrent changes that keep their own ids
//! - `shared`: one request for the small calls of concurrent callers; `ranges`: for their chunk reads
//! - `route`: the shard of a path; `locate`: the owners of a chunk
//! - `stored_reply`: the result of an earlier change
//! - `busy`: waits for busy nodes
//! - `management`: administrative requests, which are safe to repeat

pub(crate) mod busy;
pub(crate) mod call;
pub(crate) mod change;
pub(crate) mod component;
pub(crate) mod fan_out;
mod followers;
pub(crate) mod locate;
mod management;
pub(crate) mod mutate;
mod mutate_many;
mod ranges;
mod read_level;
pub(crate) mod route;
mod shared;
pub(crate) mod stored_reply;
