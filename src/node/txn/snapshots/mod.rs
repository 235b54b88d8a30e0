//! The leader's work for directory snapshots; `docs/design/metadata/snapshots.md` has the protocol.
//!
//! - `create`: splits the home shard off, and probes and freezes its descendants.
//! - `schedule`: runs a schedule that is due.
//! - `cleanup`: expires temporary snapshots, and drops the rows of removed ones.
//! - `worker`: the background task that starts the last two.

mod cleanup;
mod create;
mod schedule;
pub(crate) mod worker;
