//! Steps through chunk hashes in order, and chooses the thread that computes them.

use dfs_core::types::{ChunkHash, FragmentId};
use dfs_env::Env;
use std::collections::BTreeMap;

/// The smallest hash, at which a listing of all chunks starts.
pub(super) const FIRST_HASH: ChunkHash = ChunkHash([0; 32]);

/// Returns where the page after this one starts, or `None` if it has fewer than `limit` chunks and so
/// is the last.
pub(super) fn next_page<T>(page: &[(FragmentId, T)], limit: usize) -> Option<ChunkHash> {
    let (last, _) = page.last().filter(|_| page.len() >= limit)?;
    next_hash(last.chunk.hash)
}

/// Returns the first `limit` entries, and any further ones with the same hash as the last, because
/// the next page starts at the next hash.
pub(super) fn first_page<T>(
    entries: BTreeMap<FragmentId, T>,
    limit: usize,
) -> Vec<(FragmentId, T)> {
    let last = entries.keys().nth(limit.max(1) - 1).map(|id| id.chunk.hash);
    entries
        .into_iter()
        .take_while(|(id, _)| last.is_none_or(|last| id.chunk.hash <= last))
        .collect()
}

/// Returns the next hash in order, or `None` after the largest.
pub fn next_hash(hash: ChunkHash) -> Option<ChunkHash> {
    let mut next = hash.0;
    for byte in next.iter_mut().rev() {
        let (sum, carried) = byte.overflowing_add(1);
        *byte = sum;
        if !carried {
            return Some(ChunkHash(next));
        }
    }
    None
}

/// Inputs of this size or more are hashed on the blocking pool. Smaller ones take at most 100 µs,
/// and a round trip to the pool costs tens of µs.
const HASH_INLINE_BYTES_MAX: usize = 256 << 10;

/// Runs `work`, which hashes `bytes` bytes, on the blocking pool if they are many.
pub(super) async fn run_hashing<T: Send + 'static>(
    env: &Env,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if bytes < HASH_INLINE_BYTES_MAX {
        work()
    } else {
        env.run_blocking(work).await
    }
}

/// Like [`run_hashing`] for zstd, which takes up to eight times as long for `bytes` plain bytes.
pub(super) async fn run_zstd<T: Send + 'static>(
    env: &Env,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    run_hashing(env, bytes * 8, work).await
}
