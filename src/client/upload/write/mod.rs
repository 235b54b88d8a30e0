//! One write of a command. It is prepared as a `PendingWrite`, which is committed alone, together
//! with other files of a tree, or in an atomic batch.
//!
//! - `writer`: the state that the writes of a command share
//! - `target`: where a write goes; `put`: prepares it from a source
//! - `commit`: sends it; `replay`: finds the result of an earlier run

pub(crate) mod commit;
pub(crate) mod put;
pub(crate) mod replay;
pub(crate) mod target;
pub(crate) mod writer;
