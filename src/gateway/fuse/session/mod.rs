//! Mounts, serves and unmounts the file system.
//!
//! - `mount`: attaches the file system, serves it, and commits what is left at the end.
//! - `mount_point`: checks the local directory, and detaches from it.
//! - `mount_table`: reads what is mounted there.

mod mount;
mod mount_point;
mod mount_table;

pub use mount::Mount;
pub use mount_point::MountPoint;
