//! Checks the stored copy of one chunk, in full or quickly. Never modifies a chunk.

use crate::chunks::core::Core;
use crate::chunks::corruption::{Corruption, ReadFailure};
use crate::chunks::index::rows::Location;
use dfs_core::error::{Code, Result};
use dfs_core::types::FragmentId;
use std::sync::Arc;

/// Verifies the data and outboard of one fragment as they are on disk now. Returns its length.
pub(super) async fn verify(core: &Arc<Core>, id: FragmentId) -> Result<u64> {
    if let Some(Location::File { encoding }) = core.index.get(id).await? {
        // A cached file was verified when it was opened; evict it to read from disk again.
        core.large.evict(id);
        if let Ok(chunk) = core.large.open_uncached(id, encoding).await {
            if chunk.outboard_corrupt {
                let reason = "its outboard is corrupt, but its data is intact";
                let corruption =
                    Corruption::new(&chunk.data.path, encoding.stored_len.into(), reason);
                return Err(core.report_corruption(id, corruption));
            }
            if chunk.data.footer.encoding != encoding {
                core.large.reindex(&core.index, id).await?;
            }
        }
    }
    let handle = core.open_checked(id).await?;
    let mut at = 0;
    while at < handle.len() {
        let end = handle.slice_end(at);
        core.read_range(id, &handle, at..end).await?;
        at = end;
    }
    Ok(handle.len())
}

/// Returns the length of a chunk that is in the index and passes a quick check on disk, or `None`
/// if it must be (re)written. A packed chunk is read and verified only if `read_small` is set.
pub(super) async fn confirm(
    core: &Arc<Core>,
    id: FragmentId,
    read_small: bool,
) -> Result<Option<u64>> {
    let Some(location) = core.usable_location(id).await? else {
        return Ok(None);
    };
    // Assume that a pack that can be opened still has its records.
    if !read_small
        && let Location::Pack { address, .. } = location
        && core.packs.file(address.pack).await.is_ok()
    {
        return Ok(Some(location.chunk_len()));
    }
    let Location::File { encoding } = location else {
        return match core.open_checked(id).await {
            Err(error) if matches!(error.code, Code::Corrupt | Code::NotFound) => Ok(None),
            opened => opened.map(|_| Some(location.chunk_len())),
        };
    };
    let corruption = match core.large.check_footer(id).await {
        Ok(stored) => {
            if stored != encoding {
                core.large.reindex(&core.index, id).await?;
            }
            return Ok(Some(stored.chunk_len.into()));
        }
        Err(ReadFailure::Other(error)) => return Err(error),
        Err(ReadFailure::Corrupt(corruption)) => corruption,
        Err(ReadFailure::Missing) => {
            core.large.wait_for_directory(id).await;
            core.missing_file(id, location)
        }
    };
    // The chunk may have been removed since the lookup.
    if core.index.get(id).await? == Some(location) {
        core.report_corruption(id, corruption);
    }
    Ok(None)
}
