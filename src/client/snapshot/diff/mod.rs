//! Compares two remote trees, and makes one like the other: the diff, clone and rollback of
//! snapshots, and the mirror. `docs/design/data/mirror.md` has the rules.
//!
//! | verb | compares | and applies the differences to |
//! |---|---|---|
//! | diff | a snapshot with another, or with the live tree | |
//! | clone | the unfinished copy with a snapshot | that copy |
//! | rollback | a snapshot of the present state with an earlier one | the live tree |
//! | mirror | the last mirrored snapshot with a new one | a tree in another cluster |
//!
//! # Modules
//! From the top layer down:
//! - `clone`, `rollback`, `changes`: the verbs, except for `crate::mirror`
//! - `apply/`: applies differences with batched, conditional operations
//! - `walk`: the comparison; `compare`: its rules for one entry
//! - `tree`: one side; `attrs`: the attributes that a copy should have

pub(crate) mod apply;
pub(crate) mod attrs;
mod changes;
mod clone;
pub(crate) mod compare;
mod rollback;
pub(crate) mod tree;
pub(crate) mod walk;

pub use apply::ApplyOptions;
pub use changes::{ChangeKind, SnapshotChange, SnapshotDiff};
pub use rollback::RollbackReport;
