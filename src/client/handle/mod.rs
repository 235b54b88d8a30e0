//! File handles: positional reads and writes of one file, for gateways and other programs.
//!
//! ```text
//! read_at ── dirty extents ─┬─ in memory, or spilled to an upload
//!                           └─ else the base version ── cache of groups ── owners
//! commit  ── dirty extents, as edits ── one write, conditional on the base's ETag
//! ```
//! A handle reads one immutable version, its *base*. Writes replace ranges of it in the handle
//! only, until a commit makes them the next version.
//!
//! - `file`: the handle; `options`: its settings; `commit`: how it becomes a version
//! - `dirty`: the ranges that differ from the base
//! - `reader`: reads the base through the `cache`, and ahead as `read_ahead` decides

mod cache;
mod commit;
mod dirty;
mod file;
mod options;
mod read_ahead;
mod reader;
#[cfg(test)]
mod tests;

pub use cache::{CacheStats, ChunkCache};
pub use file::FileHandle;
pub use options::HandleOptions;
