//! Checks the stored copy of one chunk, in full or quickly. Never modifies a chunk.

use crate::chunks::core::{ChunkHandle, Core};
use crate::chunks::corruption::{Corruption, ReadFailure};
use crate::chunks::index::rows::Location;
use dfs_core::error::{Code, Result};
use dfs_core::types::ChunkHash;
use std::sync::Arc;

/// Verifies the data and outboard of one chunk as they are on disk now. Returns its length.
pub(super) async fn verify(core: &Arc<Core>, hash: ChunkHash) -> Result<u64> {
    if let Some(Location::File { len }) = core.index.get(hash).await? {
        // A cached file was verified when it was opened; evict it to read from disk again.
        core.large.evict(hash);
        if let Ok(chunk) = core.large.open_uncached(hash, len).await
            && chunk.outboard_corrupt
        {
            let reason = "its outboard is corrupt, but its data is intact";
            let corruption = Corruption::new(&chunk.path, len, reason);
            return Err(core.report_corruption(hash, corruption));
        }
    }
    let handle = core.open_chunk(hash).await?;
    let len = handle.len();
    if let ChunkHandle::Large(_) = handle {
        let slice = core.options.slice_bytes;
        let mut at = 0;
        while at < len {
            let end = at.saturating_add(slice).min(len);
            core.read_range(hash, &handle, at..end).await?;
            at = end;
        }
    }
    Ok(len)
}

/// Returns the length of a chunk that is in the index and passes a quick check on disk, or `None`
/// if it must be (re)written. A packed chunk is read and verified only if `read_small` is set.
pub(super) async fn confirm(
    core: &Arc<Core>,
    hash: ChunkHash,
    read_small: bool,
) -> Result<Option<u64>> {
    let Some(location) = core.usable_location(hash).await? else {
        return Ok(None);
    };
    // Assume that a pack that can be opened still has its records.
    if !read_small
        && let Location::Pack { address, .. } = location
        && core.packs.file(address.pack).await.is_ok()
    {
        return Ok(Some(location.len()));
    }
    let Location::File { len } = location else {
        return match core.open_chunk(hash).await {
            Err(error) if matches!(error.code, Code::Corrupt | Code::NotFound) => Ok(None),
            opened => opened.map(|_| Some(location.len())),
        };
    };
    let corruption = match core.large.check_footer(hash, len).await {
        Ok(()) => return Ok(Some(len)),
        Err(ReadFailure::Other(error)) => return Err(error),
        Err(ReadFailure::Corrupt(corruption)) => corruption,
        Err(ReadFailure::Missing) => {
            core.large.wait_for_directory(hash).await;
            core.missing_file(hash, location)
        }
    };
    // The chunk may have been removed since the lookup.
    if core.index.get(hash).await? == Some(location) {
        core.report_corruption(hash, corruption);
    }
    Ok(None)
}
