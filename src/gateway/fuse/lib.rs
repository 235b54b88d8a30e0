//! The FUSE file system behind `dfs mount`. It uses only the client library.
//! `docs/design/interfaces/mount.md` explains its guarantees.
//!
//! From the top down; a module uses only those below it:
//!
//! | module | contents |
//! |---|---|
//! | `session/` | [`Mount`] and [`MountPoint`]: mounts, serves and unmounts; takes over from a [`Predecessor`] |
//! | `filesystem/` | passes each request of the kernel to its handler; interrupts |
//! | `namespace/` | the handlers for names, directories and attributes |
//! | `files/` | the handlers for open files: commits, conflict copies, locks |
//! | `inodes/` | the path of each inode that the kernel knows; the caches of attributes and listings |
//! | `rescue` | [`RescueDirs`]: content on the local disk that the cluster has not taken |
//! | `attr` | ids, modes and access checks |
//! | `errno` | the errno of each error |
//! | `kernel/` | a request's caller, arguments and results; invalidation of the kernel's caches |
//! | `counters`, `options` | counters for metrics; [`MountOptions`] |

// The futures of the handlers nest deeper than the default allows.
#![recursion_limit = "256"]

mod attr;
mod counters;
mod errno;
mod files;
mod filesystem;
mod inodes;
mod kernel;
mod namespace;
mod options;
mod rescue;
mod session;

pub use options::MountOptions;
pub use rescue::{RescueCopy, RescueDirs, RescueRecord};
pub use session::{Ending, Mount, MountPoint, Predecessor};
