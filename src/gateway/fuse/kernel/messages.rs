//! The arguments and results of FUSE requests that have several parts.

use dfs_client::RangeMode;
use fuser::{FileAttr, FopenFlags, TimeOrNow};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The attributes of an inode.
#[derive(Clone, Copy, Debug)]
pub struct Attr {
    /// `ino` is what `stat` reports, and `crtime` the creation time of `statx`.
    pub attr: FileAttr,
    /// How long the kernel may cache them.
    pub ttl: Duration,
}

/// A name and the inode that it leads to. The kernel counts each as one lookup of the inode.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// `ino` is the node id.
    pub attr: FileAttr,
    /// If it differs from that of a cached inode, the kernel drops the inode and makes a new one.
    pub generation: u64,
    /// How long the kernel may cache the attributes.
    pub attr_ttl: Duration,
    /// How long the kernel may cache the name.
    pub entry_ttl: Duration,
}

/// An open file or directory.
#[derive(Clone, Copy, Debug)]
pub struct Opened {
    /// Names it in all requests up to its release.
    pub handle: u64,
    pub flags: FopenFlags,
}

/// The attributes to change. `None` keeps one. Ids are local.
#[derive(Clone, Copy, Debug, Default)]
pub struct SetAttr {
    /// Permission bits, without the file type.
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// In bytes.
    pub size: Option<u64>,
    pub atime: Option<TimeOrNow>,
    pub mtime: Option<TimeOrNow>,
    /// The open file of `ftruncate`. `fchmod` and `futimens` come without one.
    pub handle: Option<u64>,
}

/// What `df` shows.
#[derive(Clone, Copy, Debug, Default)]
pub struct Statfs {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// The number of inodes, used and free.
    pub files: u64,
    pub free_files: u64,
}

/// A lock on a range of bytes, or a request for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// The kernel's name for the process (`fcntl`) or the open file (`flock`).
    pub owner: u64,
    pub start: u64,
    /// The last byte. `i64::MAX` is the end of the file, however far it grows.
    pub end: u64,
    /// `None`: unlocked.
    pub mode: Option<RangeMode>,
    /// The process that holds it; 0 if it is unknown.
    pub pid: u32,
}
