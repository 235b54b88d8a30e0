//! The one path by which content reaches the cluster: `Uploader::reserve`, `Upload::store`, and
//! `ChunkRefs::commit`. The caller supplies the operations that reserve and commit.
//!
//! - `uploader`: the limits; `reservation`: one upload, and the requests that address it
//! - `store`: all parts of a source, in parallel
//! - `chunk`: deduplicates one chunk; `send`: transmits it; `stage`: adds it to the upload
//! - `content`: the result, and its commit
//! - `references`: sends changes that name the chunks of other files
//! - `compose`: content that consists of the extents of other files
//! - `reupload`: stores bytes of another file as a new chunk
//! - `policies`: the settings of target directories, for writes that reserve no upload
//! - `spool`: an upload that keeps the spilled chunks of a file handle

mod chunk;
pub(crate) mod compose;
pub(crate) mod content;
pub(crate) mod policies;
mod references;
pub(crate) mod reservation;
mod reupload;
mod send;
pub(crate) mod spool;
mod stage;
pub(crate) mod store;
pub(crate) mod uploader;
