//! The settings of a file handle.

use crate::download::cache::ChunkCache;
use crate::download::read_ahead::READ_AHEAD_BYTES_DEFAULT;
use crate::download::reader::Reader;
use crate::handle::dirty::DirtyBuffers;
use crate::transfer::memory::MemoryPool;
use crate::version::OpenVersion;
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_core::types::{Ack, FileVersion, ReadLevel};
use std::sync::Arc;

/// Options for [`Files::open`](crate::Files::open) and [`Files::create`](crate::Files::create).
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
    /// The memory for written bytes, which clones of these options share. Default: 64 MiB, in a
    /// pool of their own.
    pub dirty: DirtyBuffers,
    /// How many copies of each chunk must be durable before a commit. Default: a quorum.
    pub ack: Ack,
    /// Behave like an open file of a POSIX file system. Default:
    /// false.
    ///
    /// - A commit succeeds although others have changed the file, unless they have changed the
    ///   bytes that it writes. Appends go to the end of the newest version.
    /// - A commit discards the version that the handle committed before it, except one an hour.
    /// - The owner may write whatever the mode.
    pub posix: bool,
}

impl HandleOptions {
    /// Returns a reader with the cache of these options. Fails like [`Reader::open`].
    pub(super) fn open_reader(&self, version: OpenVersion) -> Result<Arc<Reader>> {
        let reader = Reader::open(Arc::new(version))?;
        Ok(Arc::new(
            reader.with_cache(&self.cache, self.read_ahead_bytes),
        ))
    }
}

impl Default for HandleOptions {
    fn default() -> Self {
        HandleOptions {
            version: None,
            level: ReadLevel::Linearizable,
            cache: ChunkCache::new(128 * MIB),
            read_ahead_bytes: READ_AHEAD_BYTES_DEFAULT,
            dirty: DirtyBuffers::new(&MemoryPool::default(), 64 * MIB),
            ack: Ack::default(),
            posix: false,
        }
    }
}
