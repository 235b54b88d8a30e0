//! Downloads: open a file version, fetch its extents in parallel, verify them, and move the file
//! into place.
//!
//! ```text
//! get_file ── open the version ── fetch extents ── part file, renamed when complete
//! cat      ── open the version ── ordered stream ── writer; gateways and handles read likewise
//! ```
//! Every read cuts extents with `Piece::new` and fetches them with `Fetcher::fetch`, the only function
//! that knows how a chunk is stored. Only the sink differs: the stream collects pieces in memory and
//! yields them in order, while a get writes packets straight to their place in the file, in any order.
//!
//! # Choice of owner
//! The client picks the owner with the shortest estimated transfer time. It fails over to the next
//! owner if one sends nothing for a second, lacks the chunk or returns corrupt data. The range then
//! restarts from its beginning, because it can be verified only when complete. A chunk counts as
//! lost only after each owner has returned a missing or corrupt copy twice, the list of owners has
//! been refreshed, and the cluster has confirmed that it still keeps the version.
//!
//! A range of an erasure-coded chunk is fetched fragment by fragment, each from its owner. Any other
//! node can decode that fragment, so failover works in the same way and the client has no codec.
//!
//! # Verification
//! The client verifies every byte. An entire chunk must match its BLAKE3 hash. Part of a chunk is
//! fetched in multiples of 4 KiB, with the outboard that links them to that hash. An entire
//! file must also match its own hash if it has one, because intact chunks could still be in the
//! wrong order. A node verifies a large chunk only when the client asks for that, after a mismatch.
//!
//! # Files
//! - `get`, `cat`: the entry points; `options`: their arguments
//! - `links`: follows remote symbolic links
//! - `place`: one version to one local name; `content`: its extents to a part file
//! - `stream`: a range in order, as far ahead as `read_ahead` decides
//! - `reader`: one piece into memory, optionally through the `cache`; `prefetch`: small files into it
//! - `piece`: what to read of each extent; `fetch`: one range of a chunk, into a `sink`
//! - `request`: the requests for such a range
//! - `export`: the extents of files, for a backup
//! - `file_hash`: verification of an entire file

pub(crate) mod cache;
pub(crate) mod cat;
mod content;
pub(crate) mod export;
pub(crate) mod fetch;
mod file_hash;
mod get;
mod links;
mod options;
pub(crate) mod piece;
pub(crate) mod place;
pub(crate) mod prefetch;
pub(crate) mod read_ahead;
pub(crate) mod reader;
mod request;
mod sink;
mod stream;
#[cfg(test)]
mod tests;

pub use options::GetOptions;
