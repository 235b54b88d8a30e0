//! Pure: drops released pages with their references, after which GC may delete their chunks.

use crate::gc::task::Budget;
use crate::schema::command::MaintenanceProgress;
use crate::schema::keys;
use crate::schema::records::{Released, decode, encode};
use crate::state::checksum;
use crate::state::content::{blobs, pages, released};
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;

/// Applies `MaintenanceTask::DropReleased`.
pub(crate) fn drop_released(
    batch: &mut WriteBatch<'_>,
    rows: &[Bytes],
    records: u32,
) -> Result<MaintenanceProgress> {
    let own = keys::rows_of(keys::RELEASED, batch.header().root);
    let mut budget = Budget::new(records);
    let time = batch.header().time;
    for key in rows.iter().filter(|key| key.starts_with(&own)) {
        let Some(raw) = batch.get(key)? else {
            continue;
        };
        let mut row: Released = decode(&raw)?;
        if released::delay_end(batch.header(), key, &row)? > time
            || released::is_pinned(batch, &row, time)?
        {
            continue;
        }
        while !budget.is_empty(batch)
            && let Some(page) = row.pages.pop()
        {
            budget.take(pages::remove(batch, page)?);
        }
        if !row.pages.is_empty() {
            checksum::set_content(batch, key.clone(), Some(encode(&row)))?;
            return Ok(budget.progress(true));
        }
        if let Some(index) = row.index {
            blobs::remove(batch, index)?;
        }
        batch.replace_content(key.clone(), Some(&raw), None);
        budget.take(1);
    }
    Ok(budget.progress(false))
}

/// Applies `MaintenanceTask::ReleaseEarly`.
pub(crate) fn release_early(batch: &mut WriteBatch<'_>) -> Result<MaintenanceProgress> {
    let header = batch.header_mut();
    header.release_early_before = header.time.plus_ms(1);
    Ok(MaintenanceProgress::default())
}
