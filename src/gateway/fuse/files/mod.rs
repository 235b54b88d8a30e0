//! Open files: their content, commits, conflict copies and locks. `docs/design/interfaces/mount.md` has
//! the rules.
//!
//! ```text
//! descriptor ── open file (one per node id) ── client's FileHandle ── cluster
//!                   └─ locks (one set per file id) ── a RangeLocks per owner
//! ```
//! From the top layer down:
//!
//! - `attrs`: the attributes of open files, for the handlers in `namespace`
//! - `open`: open and create; `close`: flush, fsync, release and the unmount
//! - `second_attempt`: calls that the kernel repeats after ESTALE
//! - `unknown_caller`: opens from outside the mount's pid namespace
//! - `timer`: commits files that stay open; `due`: when
//! - `reclaim`: takes expired locks again; `removed`: files that another client has removed
//! - `versioning`: carries open files over to a copy; rejects writers below a default retention
//! - `io`: reads and changes of content; `locks`: `fcntl` and `flock`
//! - `room`: refuses a change that is known not to fit; `allowances`: what it caches
//! - `follow`: moves an open file to newer versions; `pages`: keeps the kernel's pages in step
//! - `write_behind`: makes the queue durable, and saves the contents that it loses
//! - `commit`: makes the changes a version; `conflict`, `local_copy`: save them if that is impossible
//! - `table`: [`Files`], which finds the open files; `file`: the state of one
//! - `owners`, `ranges`: who holds which locks; `retries`: opens that the kernel will repeat
//! - `process`: asks `/proc` about a process's descriptors

mod allowances;
mod attrs;
mod close;
mod commit;
mod conflict;
mod due;
mod file;
mod follow;
mod io;
mod local_copy;
mod locks;
mod open;
mod owners;
mod pages;
mod process;
mod ranges;
mod reclaim;
mod removed;
mod retries;
mod room;
mod second_attempt;
mod table;
mod timer;
mod unknown_caller;
mod versioning;
mod write_behind;

pub use table::Files;
