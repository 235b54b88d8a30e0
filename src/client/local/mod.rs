//! Creates, replaces and removes local files below a directory, and never outside it.
//!
//! The user names the root by a path, which may lead through links. Everything below is an
//! [`Entry`]: one name in an open directory. Directories are opened from their parent with
//! `O_NOFOLLOW`, and no path is resolved twice. So no link redirects a write, whether it came from
//! the cluster, was there before, or appears while we write.
//!
//! An existing file is never written, since it may be a hard link to one elsewhere. Each file, link
//! or special file is made under a temporary name, gets its attributes, and is renamed into place.
//! As with `cp`, nothing is synced.
//!
//! Everything here does blocking I/O.
//!
//! - `entry`: directories, and names in them
//! - `names`: local names that are not UTF-8
//! - `part_file`, `resume`, `writer`: a regular file while it is written
//! - `special`: symbolic links and special files
//! - `attributes`: mode, time, owner and extended attributes
//! - `existing`: recognises what an earlier download wrote
//! - `listing`: what a directory holds, and changes that are conditional on it
//! - `cleanup`: what must be undone however the process ends

mod attributes;
mod cleanup;
mod entry;
mod error;
mod existing;
mod listing;
pub mod names;
mod part_file;
mod resume;
mod special;
mod writer;

pub(crate) use attributes::{Attributes, SELINUX_LABEL};
pub use cleanup::remove_part_files;
pub(crate) use entry::{Dir, Entry};
pub(crate) use listing::LocalStat;
pub(crate) use part_file::PartFile;
pub(crate) use resume::{ContentIdentity, is_part_file};
pub(crate) use writer::SerialWriter;
