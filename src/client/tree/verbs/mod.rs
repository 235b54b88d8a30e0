//! The entry points. Each interprets its paths, and runs a job.
//!
//! | verb | source | target | compares the source with |
//! |---|---|---|---|
//! | `put`, `get`, `copy` | local, cluster, cluster | cluster, local, cluster | nothing |
//! | `sync` | local or cluster | the other | the target |
//! | `restore` | backup | local or cluster | the entries of the same names |
//! | `clone` | snapshot | a new directory | the unfinished copy |
//! | `rollback` | snapshot | its live tree | a snapshot of the present state |
//! | `crate::mirror` | snapshot | another cluster | the last mirrored snapshot |
//!
//! The last three share `apply`. `diff` only compares.

pub(crate) mod apply;
mod clone;
mod diff;
mod plain;
mod restore;
mod rollback;
mod sync;

pub use apply::ApplyOptions;
pub use diff::{ChangeKind, SnapshotChange, SnapshotDiff};
pub use rollback::RollbackReport;
pub use sync::{Direction, SyncOptions};
