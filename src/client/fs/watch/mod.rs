//! Watches a file or directory for changes. `docs/design/metadata/watch.md` describes the protocol.
//!
//! - `request`: brings one request to a replica of its shard.
//! - `start`: finds the cursor of the present, or of a listing.
//! - `stream`: [`Watch`](stream::Watch), which polls the shards and puts their changes in order.

mod request;
mod start;
pub(crate) mod stream;
