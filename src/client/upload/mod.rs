//! Writes files. Small content is embedded in one operation; larger content takes a reservation,
//! chunk writes and a commit.
//!
//! ```text
//! put, append ─┬─ ≤ 256 KiB: embedded ────────────────────┐
//!              └─ larger: reserve ─ send and stage chunks ─┼─ PendingWrite ─ commit
//! copy, concat ── extents with proofs, staged if many ─────┘
//! ```
//! A `PendingWrite` is committed alone, together with other files of a tree, or in an atomic batch.
//!
//! Each chunk is read once. It is hashed, looked up and, if needed, sent, all from the same buffer
//! within the window, so the bytes sent are the bytes hashed. The buffer is kept until the shard
//! refers to the chunk. A chunk that is lost before then is sent again, even from a pipe.
//!
//! # Resuming
//! An upload has no local state. Each chunk is staged as soon as it is stored, and the shard gives a
//! user a proof for every chunk that the user has staged. So the same put, run again on any machine,
//! sends only the missing chunks.
//!
//! # Files
//! - `options`, `writer`: the settings and the shared state of one command
//! - `put`, `compose`: prepare a write from a `source`, or from other files
//! - `put_body`: the same for the `body` of a gateway's request, within a shared budget
//! - `target`: where a write goes; `commit`: sends it; `replay`: finds its earlier result
//! - `reservation`: one upload; `stage`: adds extents to it; `spool`: one for a file handle
//! - `stream`: all chunks of a source; `chunk`: deduplication of one; `send`: its transmission
//! - `tree`: a local tree; `tree_writer`: what it shares with a tree copy
//! - `attrs`: the attributes that a copy keeps; `read_only`: the modes of directories

pub(crate) mod attrs;
mod body;
mod chunk;
pub(crate) mod commit;
pub(crate) mod compose;
pub(crate) mod content;
pub(crate) mod options;
mod part;
mod put;
pub(crate) mod read_only;
pub(crate) mod replay;
pub(crate) mod reservation;
mod send;
pub(crate) mod source;
pub(crate) mod spool;
mod stage;
pub(crate) mod store;
pub(crate) mod target;
mod tree;
pub(crate) mod tree_writer;
pub(crate) mod uploader;
pub(crate) mod writer;
