//! The invariants, one per module. Each check takes the run and appends to its violations.
//! `step` runs those that are checked always.
//!
//! | module | invariant | checked |
//! |---|---|---|
//! | `starts` | no node fails to start | always |
//! | `owners` | a replica id belongs to one node forever | always |
//! | `votes` | a majority of the voters remembers the term of the last election | always |
//! | `liveness` | while a healthy, connected majority exists, requests succeed within a bound | during faults |
//! | `served` | a new client is served within 10 s | after faults |
//! | `members` | decommissioned nodes are removed, and all others serve | after faults |
//! | `contents` | every file version is readable and is what was written | at the end |
//! | `objects` | every version of an object, and every part of an upload, is what was written | at the end |
//! | `renames` | everything that was renamed is complete and in one place | at the end |
//! | `exclusion` | only the newest holder of a lock has written | at the end |
//! | `mirrors` | a mirror that is kept by a watch equals its tree | at the end, after a recovery |
//! | `health` | fsck finds nothing, every chunk has its copies, and health is green | at the end |
//! | `fragments` | large files are readable without as many nodes as their redundancy tolerates | at the end |
//! | `snapshots` | a snapshot shows one moment and never changes; its removal leaves no record | at each read, at the end |
//! | `versions` | a version stays until it is erased, and a locked one for its true duration | at each listing, at the end |
//! | `replicas` | replicas reach the same index and have the same records there | at the end |
//! | `links` | what a shard has stored about its ancestors equals their records | at the end |
//! | `epochs` | a chunk sent under a closed ring epoch is rejected | at the end |
//! | `histories` | the history of each directory and bucket is linearizable | at the end |
//! | `recovered` | what the survivors had is kept, and nothing is issued twice | after a recovery |
//!
//! In addition, the harness reports every panic, and the file workload checks that every read
//! returns content that a client wrote. The workloads also check `fences`, `modes`, `quotas`, `queues`,
//! and those parts of `objects`, `exclusion` and `mirrors` that concern a single response, guard or event.

pub mod contents;
pub mod epochs;
pub mod exclusion;
pub mod fragments;
pub mod health;
pub mod histories;
pub mod links;
pub mod liveness;
pub mod members;
pub mod mirrors;
pub mod objects;
pub mod owners;
pub mod recovered;
pub mod renames;
pub mod replicas;
pub mod served;
pub mod snapshots;
pub mod starts;
mod step;
pub mod versions;
pub mod votes;
