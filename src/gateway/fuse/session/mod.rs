//! Mounts, serves and unmounts the file system.
//!
//! - `mount`: attaches the file system, serves it, and commits what is left at the end.
//! - `takeover`: passes it to another process, under running programs.
//! - `mount_point`: checks the local directory, and detaches from it.
//! - `mount_table`: reads what is mounted there.
//! - `superblock`: tells an unmount from an abort of a detached mount.

mod mount;
mod mount_point;
mod mount_table;
mod superblock;
mod takeover;

pub use mount::{Ending, Mount};
pub use mount_point::MountPoint;
pub use takeover::Predecessor;
