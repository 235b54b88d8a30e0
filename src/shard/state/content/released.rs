//! Pure: released pages, and the pins that keep them.
//!
//! Pages that no version or upload names any more move to a [`Released`] row in one small step.
//! They keep their references, so a reader that has resolved the version can still fetch its
//! chunks. Maintenance drops the row after a delay, unless a reader has pinned it by then.

use crate::schema::keys;
use crate::schema::records::{Header, Pin, Released, decode, encode};
use crate::schema::reject::corrupt_record;
use crate::state::write_batch::WriteBatch;
use dfs_core::error::Result;
use dfs_core::limits::{RELEASE_DELAY_MIN_MS, RELEASE_DELAY_MS};
use dfs_core::types::{FileVersion, Inode, PinId, ShardTime};
use dfs_store::KeyspaceRead;

/// Stores a released row, unless it names no record.
pub(crate) fn add(batch: &mut WriteBatch<'_>, row: &Released) {
    // A record is released only once, so its id makes the key unique. Allocating one could fail.
    let first_page = row.pages.first().map(|page| page.0);
    let Some(number) = row.index.map(|index| index.0).or(first_page) else {
        return;
    };
    // The rows of uploads sort first, so that the table is in the order of due times.
    let at = row.of.map_or(ShardTime(0), |_| batch.header().time);
    let key = keys::released(batch.header().root, at, number);
    batch.replace_content(key, None, Some(encode(row)));
}

/// Returns the time at which the delay of a released row ends.
pub(crate) fn delay_end(header: &Header, key: &[u8], row: &Released) -> Result<ShardTime> {
    let at = keys::number_at(key, 1 + size_of::<Inode>()).map(ShardTime);
    let at = at.ok_or_else(|| corrupt_record("the key of a released row is too short"))?;
    Ok(match row.of {
        None => at,
        Some(_) if at < header.release_early_before => at.plus_ms(RELEASE_DELAY_MIN_MS),
        Some(_) => at.plus_ms(RELEASE_DELAY_MS),
    })
}

/// Returns whether a pin that has not expired by `time` covers a released row.
pub(crate) fn is_pinned(view: &dyn KeyspaceRead, row: &Released, time: ShardTime) -> Result<bool> {
    let Some((inode, newest)) = row.of else {
        return Ok(false);
    };
    let from = keys::pin(inode, FileVersion(0), PinId([0; 16]));
    let to = keys::successor(&keys::pin(inode, newest, PinId([0xff; 16])));
    has_live_pin(view, &from, Some(&to), time)
}

/// Returns whether a pin with `from <= key < to` has not expired by `time`.
pub(crate) fn has_live_pin(
    view: &dyn KeyspaceRead,
    from: &[u8],
    to: Option<&[u8]>,
    time: ShardTime,
) -> Result<bool> {
    let mut is_live = false;
    view.scan(from, to, &mut |_, pin| {
        is_live = decode::<Pin>(pin)?.expires > time;
        Ok(!is_live)
    })?;
    Ok(is_live)
}
