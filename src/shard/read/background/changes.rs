//! Pure: finds the change rows that are past retention.

use crate::read::records::header;
use crate::schema::keys;
use crate::schema::records::ChangeRow;
use crate::schema::reject::corrupt_record;
use dfs_core::error::Result;
use dfs_core::types::{Revision, ShardTime};
use dfs_store::KeyspaceRead;

/// Returns the last revision that may be trimmed, scanning at most `rows` of the oldest change
/// rows. A row may be trimmed if it is older than `keep_ms` at `now`, or while the rows from it on
/// exceed `keep_bytes`. Returns `None` if all rows are kept.
pub fn changes_due(
    view: &dyn KeyspaceRead,
    now: ShardTime,
    keep_ms: u64,
    keep_bytes: u64,
    rows: u32,
) -> Result<Option<Revision>> {
    let header = header(view)?;
    let mut left = header.changes_bytes;
    let mut due = None;
    let mut scanned = 0;
    let end = keys::after(&keys::table(keys::CHANGES));
    let start = keys::change(header.changes_trimmed.next());
    view.scan(&start, end.as_deref(), &mut |key, value| {
        let row = ChangeRow::decode(value)?;
        if scanned == rows || (now.since(row.time) <= keep_ms && left <= keep_bytes) {
            return Ok(false);
        }
        let revision = keys::number_at(key, 1);
        due = Some(Revision(revision.ok_or_else(|| {
            corrupt_record("a key of `changes` is too short")
        })?));
        left = left.saturating_sub(value.len() as u64);
        scanned += 1;
        Ok(true)
    })?;
    Ok(due)
}
