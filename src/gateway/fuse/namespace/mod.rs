//! The requests on names and attributes. Those that concern an open file consult `files` first.
//!
//! | file | requests |
//! |---|---|
//! | `lookup` | lookup, forget, getattr, access, readlink |
//! | `handles` | lookup of `.` and `..`, for file handles |
//! | `create` | mkdir, mknod, symlink |
//! | `link` | link |
//! | `remove` | unlink, rmdir, rename |
//! | `setattr`, `xattrs`, `statfs` | those of the same names |
//! | `acls` | getxattr, setxattr and removexattr of POSIX ACLs |
//! | `readdir` | opendir, readdir, releasedir; `offsets` and `cookies` map its offsets to names |
//! | `handover` | none; it passes the open directories to another process |
//! | `state` | the [`Namespace`] type, which the others extend |

mod acls;
mod cookies;
mod create;
mod handles;
mod handover;
mod link;
mod lookup;
mod offsets;
mod readdir;
mod remove;
mod setattr;
mod state;
mod statfs;
mod xattrs;

pub use handover::SavedNamespace;
pub use state::Namespace;
