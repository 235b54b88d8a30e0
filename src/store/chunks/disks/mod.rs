//! The chunk disks of one node: one chunk store on each, behind the interface of a single store.
//! Called by `node`. The entry points return boxed futures, so that the store is compiled here and not
//! again in each caller.
//!
//! # Files
//! Each line uses only the lines below it.
//! - `rebalance`: gives each disk the share of the chunks that `balance` computes.
//! - `adoption`: verifies the disks that the node has taken over from its predecessor.
//! - `scrub`: verifies all chunks of one disk, in the order in which they are stored.
//! - `batch`: reads many records in the order of the disks, for repair.
//! - `lookup`, `write`, `consolidate`: the operations on chunks. `hung`: the disks that hang.
//! - `change`: adds and drains disks while the node runs.
//! - `set`: `ChunkDisks`, its free space, and the check of its disks.
//! - `plan`: decides at startup which directory is which disk, and rejects bad ones.
//!   `report`: what operators see of a disk.
//! - `disk`: one disk and its store. `simulated`: `access` on a simulated host.
//! - `watched` (timeouts and fencing), `files` (the formats), `access` (what the host provides).
//! - `moves`: the locks of a chunk that moves between disks.
//! - `stall`: measures for how long a disk has made no progress.
//!
//! # Layout
//! ```text
//! DATA/disks            the chunk directories that the node expects
//! DATA/disk-index/ID/   the index of one disk
//! DIR/disk              marker: cluster, node and disk id
//! DIR/chunks/ packs/    the disk's chunk store
//! ```
//! The indexes are in the data directory because they are memory-mapped: a read error in a mapping
//! kills the process. The data directory has a chunk store too, which is the only one by default.
//! A failure of that store stops the process, as one of the log does.
//!
//! # Invariants
//! 1. A failed disk confirms, serves and stores nothing, and no further operation reaches it.
//! 2. A known directory without a marker is initialized only by [`ChunkDisks::add`]. It may be the
//!    mount point of a disk that is not mounted.
//! 3. A chunk may be on several disks. [`ChunkDisks::remove`] removes all its copies. Otherwise a
//!    copy is removed only while an intact one is on another disk, to which all writes of the chunk
//!    are directed.
//! 4. A move removes the old copy only after all lookups that began before the new one have ended.
//!    So no lookup misses a chunk that is being moved.
//! 5. A removal waits for a move of its chunk, which would otherwise bring the chunk back.
//! 6. A draining disk leaves the set only if it is empty after the last write to it has ended.
//! 7. A chunk of an adopted disk counts as absent until it is verified, also after a restart.

mod access;
mod adoption;
mod balance;
mod batch;
mod change;
mod consolidate;
mod disk;
mod files;
mod hung;
mod lookup;
mod moves;
mod plan;
mod rebalance;
mod report;
mod scrub;
mod set;
#[cfg(any(test, feature = "testing"))]
mod simulated;
mod stall;
#[cfg(test)]
mod tests;
mod watched;
mod write;

pub use access::{DISK_OPERATIONS_MAX, DiskAccess, DiskLock};
pub use batch::WholeFragment;
pub use change::DiskChange;
pub use disk::reserved_bytes;
pub use files::DiskOwner;
pub use hung::MonitoredDisk;
pub use lookup::ChunkCheckReport;
pub use plan::{DiskPlan, ensure_separate};
pub use report::DiskReport;
pub use scrub::{DiskScrub, ScrubDisk, ScrubStep};
pub use set::ChunkDisks;
#[cfg(any(test, feature = "testing"))]
pub use simulated::SimDisks;
pub use stall::{DiskMonitor, Stall};
pub use write::{DiskWriter, Reservation};
