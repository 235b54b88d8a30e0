//! Changes to the index that recovery makes in bulk: dropping lost chunks, and flushing it
//! so that memory stays bounded.

use crate::chunks::core::Core;
use crate::chunks::hash::{FIRST_HASH, next_page};
use crate::chunks::index::batch::IndexBatch;
use crate::chunks::index::rows::Location;
use crate::chunks::layout::RecordHeader;
use dfs_core::error::Result;

/// Rows of the index read at once.
pub(super) const PAGE: usize = 4_096;

/// Flushes the index if too many changes are in memory. On a full disk, tolerates up to four times
/// the limit.
pub(super) async fn flush_index_if_needed(core: &Core) -> Result<()> {
    let limit = core.options.index_changes_max;
    core.index.flush_over(limit, 4 * limit).await
}

/// Drops from the index every packed chunk whose record matches the predicate. Returns their
/// number.
pub(super) async fn drop_from_index(
    core: &Core,
    is_lost: impl Fn(RecordHeader) -> bool,
) -> Result<u64> {
    let mut from = Some(FIRST_HASH);
    let mut chunks = 0;
    while let Some(start) = from {
        let page = core.index.list(start, None, PAGE).await?;
        from = next_page(&page, PAGE);
        let mut index_batch = IndexBatch::new(&core.index);
        for (id, location) in page {
            if let Location::Pack { address, encoding } = location
                && is_lost(RecordHeader::at(address, id, encoding))
            {
                index_batch.set_location(id, Some(location), None);
                chunks += 1;
            }
        }
        index_batch.apply();
        flush_index_if_needed(core).await?;
    }
    Ok(chunks)
}
