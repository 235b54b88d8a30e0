//! File handles: positional reads and writes of one file, for the mount and other programs.
//! docs/design/interfaces/mount.md describes the design.
//!
//! ```text
//! content ── dirty pieces ── base pieces ── holes
//!               └─ a piece is a range of ─┬─ a buffer: in memory, or spilled to an upload
//!                                         └─ a version ── cache of groups ── owners
//! commit  ── dirty ranges, widened to 4 KiB ── edits ── one conditional write
//! ```
//! A handle reads one immutable version, its *base*. Writes replace ranges of it in the handle
//! only, until a commit makes them the next version.
//!
//! - `file`: the handle; `options`: its settings; `write`: its changes
//! - `handover`: passes it to another process
//! - `commit`: how it becomes a version; `plan`: the body of that write; `in_flight`: its request
//! - `compaction`: the unchanged bytes that a commit stores again
//! - `outcome`: records the reply; `rebase`: moves the handle to a newer version
//! - `content`: what it holds, as `pieces` of each `source`; `slice`: a snapshot of a range
//! - `mapping`: what the pages of a mapping may show since the handle has moved
//! - `buffer`: written bytes; `dirty`: when they are spilled; `place`: where to; `overflow`: or else
//! - `version`: a committed version, which `download::reader` reads

mod buffer;
mod commit;
mod compaction;
mod content;
mod dirty;
mod file;
mod handover;
mod in_flight;
mod mapping;
mod options;
mod outcome;
mod overflow;
mod pieces;
mod place;
mod plan;
mod rebase;
mod slice;
mod source;
#[cfg(test)]
mod tests;
mod version;
mod write;

pub use dirty::DirtyBuffers;
pub use file::FileHandle;
pub use handover::{HandleRestorer, HandleSaver, SavedHandle, SavedSources};
pub use options::HandleOptions;
pub use rebase::{Follow, Refreshed};
pub use slice::FileSlice;
