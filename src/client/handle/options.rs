//! The settings of a file handle.

use crate::handle::cache::ChunkCache;
use dfs_core::limits::MIB;
use dfs_core::types::{Ack, FileVersion, ReadLevel};

/// Options for [`Client::open`](crate::Client::open) and [`Client::create`](crate::Client::create).
#[derive(Clone, Debug)]
pub struct HandleOptions {
    /// The version to open. `None`: the current one.
    pub version: Option<FileVersion>,
    /// How fresh the opened version must be. Default: linearizable.
    pub level: ReadLevel,
    /// Clones of these options share the cache. Default: a new one of 128 MiB.
    pub cache: ChunkCache,
    /// How far to fetch ahead of sequential reads, at most; never more than a quarter of the cache.
    /// Default: 16 MiB. 0: not at all.
    pub read_ahead_bytes: u64,
    /// Written bytes to keep in memory before they are stored in the cluster, uncommitted. Storing
    /// them briefly takes as much again. Default: 64 MiB.
    pub dirty_bytes_max: u64,
    /// How many copies of each chunk must be durable before a commit. Default: a quorum.
    pub ack: Ack,
}

impl Default for HandleOptions {
    fn default() -> Self {
        HandleOptions {
            version: None,
            level: ReadLevel::Linearizable,
            cache: ChunkCache::new(128 * MIB),
            read_ahead_bytes: 16 * MIB,
            dirty_bytes_max: 64 * MIB,
            ack: Ack::default(),
        }
    }
}
