//! Checks the stored copy of one chunk, in full or quickly. Never modifies a chunk.

use crate::chunks::core::Core;
use crate::chunks::corruption::ReadFailure;
use crate::chunks::index::rows::Location;
use crate::chunks::io::ReadPlan;
use crate::chunks::layout::{RecordHeader, fragment_len};
use dfs_core::error::{Code, Result};
use dfs_core::limits::SMALL_CHUNK_BYTES_MAX;
use dfs_core::types::FragmentId;
use std::sync::Arc;

/// Which records a quick check reads and verifies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadRecords {
    None,
    /// Those of at most `SMALL_CHUNK_BYTES_MAX`.
    Short,
    All,
}

/// Verifies the data and outboard of one fragment as they are on disk now. Returns its length.
pub(super) async fn verify(core: &Arc<Core>, id: FragmentId) -> Result<u64> {
    let handle = core.open_checked(id, &ReadPlan::BACKGROUND).await?;
    let mut at = 0;
    while at < handle.len() {
        let end = handle.slice_end(at);
        core.read_range(id, &handle, at..end).await?;
        at = end;
    }
    Ok(handle.len())
}

/// Returns the length of a chunk that is in the index and passes a quick check on disk, or `None`
/// if it must be (re)written. A file must have its footer, and a long record its header.
pub(super) async fn confirm(
    core: &Arc<Core>,
    id: FragmentId,
    read: ReadRecords,
) -> Result<Option<u64>> {
    let Some(location) = core.usable_location(id).await? else {
        return Ok(None);
    };
    let Location::Pack { address, encoding } = location else {
        return confirm_file(core, id, location).await;
    };
    let is_short = u64::from(fragment_len(id, encoding.chunk_len)) <= SMALL_CHUNK_BYTES_MAX;
    let header = RecordHeader::at(address, id, encoding);
    let suffices = match read {
        // A start does not read old packs, so it has not noticed one that fsck has truncated.
        ReadRecords::None if is_short => core.packs.is_long_enough(&header).await,
        ReadRecords::None | ReadRecords::Short if !is_short => core.packs.has_record(&header).await,
        _ => false,
    };
    if suffices {
        return Ok(Some(location.chunk_len()));
    }
    match core.open_checked(id, &ReadPlan::default()).await {
        Err(error) if matches!(error.code, Code::Corrupt | Code::NotFound) => Ok(None),
        opened => opened.map(|_| Some(location.chunk_len())),
    }
}

async fn confirm_file(core: &Core, id: FragmentId, location: Location) -> Result<Option<u64>> {
    let since = core.quarantine.generation();
    let corruption = match core.large.check_footer(id).await {
        Ok(stored) => {
            if stored != location.encoding() {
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
        core.report_corruption(id, since, corruption);
    }
    Ok(None)
}
