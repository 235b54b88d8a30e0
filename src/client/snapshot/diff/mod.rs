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
//! - `mirror/`, `clone`, `rollback`, `changes`: the four verbs
//! - `apply/`: applies differences with batched, conditional operations
//! - `walk`: the comparison; `compare`: its rules for one entry
//! - `tree`: one side; `attrs`: the attributes that a copy should have

mod apply;
mod attrs;
mod changes;
mod clone;
mod compare;
mod mirror;
mod rollback;
mod tree;
mod walk;

pub use apply::ApplyOptions;
pub use changes::{ChangeKind, SnapshotChange, SnapshotDiff};
pub use mirror::{MirrorOptions, MirrorReport};
pub use rollback::RollbackReport;
