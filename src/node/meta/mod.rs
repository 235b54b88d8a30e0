//! The `Meta` component: serves the metadata requests of clients.
//!
//! - `component`: the components that it uses.
//! - `read`, `write`: namespace reads and mutations.
//! - `validate`: the checks before a mutation; `embedded`: turns its embedded content into chunks.
//! - `content`: opens file versions, and serves their extents and pins by ticket.
//! - `origin`: finds records by id, in whichever shard splits have left them.
//! - `lookup`: finds the replies to earlier requests.
//! - `uploads`: tickets and proofs for uploads.
//! - `locate`: the routes to shards and the owners of chunks.
//! - `maintenance`, `sweep`: the background task that purges and expires records.

pub(crate) mod component;
mod content;
mod embedded;
mod locate;
mod lookup;
pub(crate) mod maintenance;
mod origin;
mod read;
pub(crate) mod sweep;
mod uploads;
mod validate;
pub(crate) mod write;
