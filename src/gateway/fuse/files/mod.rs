//! Open files: their content, commits, conflict copies and locks. `docs/design/interfaces/mount.md` has
//! the rules.
//!
//! ```text
//! descriptor ── open file (one per node id) ── client's FileHandle ── cluster
//!                   └─ locks (one set per file id) ── a RangeLocks per owner
//! ```
//! From the top layer down:
//!
//! - `handover`: passes all of it to another process
//! - `attrs`: the attributes of open files, for the handlers in `namespace`
//! - `open/`: open and create; `close`: flush, fsync, release and the unmount
//! - `timer`: commits files that stay open; `due`: when
//! - `reclaim`: takes expired locks again; `removed`: files that another client has removed
//! - `versioning`: carries open files over to a copy; rejects writers below a default retention
//! - `io`: reads and changes of content; `locks`: `fcntl` and `flock`
//! - `follow`: moves an open file to newer versions; `pages`: keeps the kernel's pages in step
//! - `commit`: makes the changes a version; `save/`: refuses or saves them if that is impossible
//! - `allowances`: the room that quotas have left
//! - `table`: [`Files`], which finds the open files; `file`: the state of one
//! - `owners`, `ranges`: who holds which locks; `retries/`: calls that the kernel will repeat
//! - `process`: asks `/proc` about a process's descriptors

mod allowances;
mod attrs;
mod close;
mod commit;
mod due;
mod file;
mod follow;
mod handover;
mod io;
mod locks;
mod open;
mod owners;
mod pages;
mod process;
mod ranges;
mod reclaim;
mod removed;
mod retries;
mod save;
mod table;
mod timer;
mod versioning;

pub use handover::SavedFiles;
pub use table::Files;
