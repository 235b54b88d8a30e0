//! The choice of workload and its size.

use dfs_core::types::DfsPath;
use std::path::PathBuf;
use std::time::Duration;

/// Which requests are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// File contents: one large file, many medium files and a tree of small files.
    Data,
    /// Metadata: create, stat, list, rename and remove.
    Meta,
    /// Metadata, then file contents.
    Mixed,
    /// Cross-shard renames and cross-shard batches.
    Shards,
    /// Locks, watches and read levels.
    Sharing,
}

/// Selects the workload and its size.
#[derive(Clone, Debug)]
pub struct BenchOptions {
    /// The requests to measure.
    pub workload: Workload,
    /// File size in bytes: of the large file in `data`, of each file in `meta`, and of each file in
    /// the create comparison of `shards`. `None`: 1 GiB, 1 KiB and 0, respectively.
    /// `sharing` is like `meta`.
    pub size: Option<u64>,
    /// Number of files: created by `meta`, in the small-file tree of `data`, and in the large
    /// directory of `shards`. `None`: 100,000, 20,000 and 20,000, respectively. Each phase of
    /// `sharing` has this many requests; `None`: 30,000.
    pub files: Option<u64>,
    /// Requests in flight. `None`: 128 for `meta`, 16 for `data`, 64 for the others.
    pub clients: Option<usize>,
    /// Time limit for each phase that supports one. `None`: run until all files are done.
    pub duration: Option<Duration>,
    /// Puts all files of `meta` in one directory instead of one directory per client.
    pub one_directory: bool,
    /// The directory of the cluster in which the benchmark creates its own.
    pub dir: DfsPath,
    /// Local directory in which `data` creates its files.
    pub scratch: PathBuf,
}
