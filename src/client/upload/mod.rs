//! Writes files. Small content is embedded in one operation; larger content takes a reservation,
//! chunk writes and a commit.
//!
//! ```text
//! memory, file, ─┬─ ≤ 256 KiB: embedded ─────────────────────────────┐
//! pipe, body     └─ larger: reserve ─ cut, hash, store, stage chunks ─┼─ StoredContent ─ commit
//! copy, concat ──── extents with proofs, staged if many ──────────────┘
//! ```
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
//! # Modules
//! From the top layer down:
//! - `copy`: copies, concatenations and restores, all by reference
//! - `rename`: moves a file by a copy and a removal, where versioning forbids a rename
//! - `write/`: one write of a command, under its operation id
//! - `pipeline/`: stores and commits content; objects and file handles use it directly
//! - `source/`: cuts bytes into parts
//! - `options`: the settings of a command; `attrs`: the attributes that a copy keeps

pub(crate) mod attrs;
pub(crate) mod copy;
pub(crate) mod options;
pub(crate) mod pipeline;
pub(crate) mod rename;
pub(crate) mod source;
pub(crate) mod write;
