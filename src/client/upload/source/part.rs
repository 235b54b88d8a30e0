//! The part of a source that becomes one chunk.

use crate::transfer::local::LocalFile;
use crate::transfer::memory::{MemoryPermit, MemoryShare};
use crate::transfer::restore::{PartStore, RestorePart};
use crate::transfer::tree_hash::{PIECE_BYTES, PartHasher};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_env::Env;
use std::ops::Range;
use std::sync::Arc;

/// In-memory parts up to this size are hashed inline, because a hop to the blocking pool would
/// cost as much.
const HASH_INLINE_BYTES_MAX: usize = 256 << 10;

/// What a source yields.
pub(crate) struct Part {
    /// Its position in the source; never empty.
    pub(crate) span: Range<u64>,
    /// The source has ended without an error. A stream may learn that only after its last part.
    pub(crate) is_last: bool,
    pub(crate) bytes: PartBytes,
    /// `None`: the caller had the bytes in memory already.
    pub(crate) memory: Option<MemoryPermit>,
}

/// Where the bytes of a part are.
pub(crate) enum PartBytes {
    /// They are read later, so that several parts are read in parallel.
    InFile(Arc<LocalFile>, Range<u64>),
    InMemory(Bytes),
    /// They are also read later.
    Backup(RestorePart, Arc<dyn PartStore>),
}

impl PartBytes {
    /// Returns the bytes, and `hasher` after it has hashed them. Hashes each piece of a file while
    /// it is in the CPU cache.
    pub(crate) async fn load(
        self,
        mut hasher: PartHasher,
        memory: &MemoryShare,
        env: &Env,
    ) -> Result<(Bytes, PartHasher)> {
        let bytes = match self {
            PartBytes::InMemory(bytes) => bytes,
            PartBytes::Backup(part, store) => part.read(&store).await?,
            PartBytes::InFile(file, span) => {
                let memory = memory.clone();
                let read = move || {
                    let mut buffer = memory.buffer_to_overwrite((span.end - span.start) as usize);
                    let pieces = buffer.bytes.chunks_mut(PIECE_BYTES);
                    for (piece, offset) in pieces.zip(span.step_by(PIECE_BYTES)) {
                        file.read_exact_at(piece, offset)?;
                        hasher.update(piece);
                    }
                    Ok((buffer.freeze(), hasher))
                };
                return env.run_blocking(read).await;
            }
        };
        let is_cheap = bytes.len() <= HASH_INLINE_BYTES_MAX;
        let hash = move || {
            hasher.update(&bytes);
            (bytes, hasher)
        };
        if is_cheap {
            return Ok(hash());
        }
        Ok(env.run_blocking(hash).await)
    }
}
