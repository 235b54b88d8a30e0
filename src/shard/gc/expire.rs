//! Pure: drops expired uploads and leases, and old versions that are past retention.

use crate::gc::task::{Budget, changeable_row};
use crate::ops::multipart;
use crate::ops::uploads::{self, StoredUpload};
use crate::schema::command::MaintenanceProgress;
use crate::schema::keys;
use crate::schema::leases::LeaseRow;
use crate::schema::multipart::MultipartKeys;
use crate::schema::records::{Entry, Upload, decode, encode};
use crate::state::dir_delta::DirDelta;
use crate::state::resolve;
use crate::state::write_batch::WriteBatch;
use crate::state::{checksum, leases, versions};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Inode, Name};

/// Uploads or versions that one task drops. Each changes a few records. The parts of a multipart
/// upload count too, but are dropped all at once.
const TASK_DROPS_MAX: u32 = 1_000;

/// Applies `MaintenanceTask::DropUploads`.
pub(crate) fn drop_uploads(
    batch: &mut WriteBatch<'_>,
    rows: &[Bytes],
) -> Result<MaintenanceProgress> {
    let mut budget = Budget::new(TASK_DROPS_MAX);
    for key in rows {
        if budget.is_empty(batch) {
            return Ok(budget.progress(true));
        }
        let Some(raw) = changeable_row(batch, keys::UPLOADS, key)? else {
            continue;
        };
        let row: Upload = decode(&raw)?;
        if row.expires <= batch.header().time {
            let stats_until = resolve::removed_ancestor(batch, keys::inode_of(key)?)?;
            if let Some((rows, _, None)) = MultipartKeys::parse(key) {
                budget.take(multipart::release_parts(batch, &rows, stats_until)? as u64);
            }
            let key = key.clone();
            uploads::release(batch, StoredUpload { key, raw, row }, stats_until)?;
            budget.take(1);
        }
    }
    Ok(budget.progress(false))
}

/// Applies `MaintenanceTask::DropLeases`. No transaction depends on an expired lease.
pub(crate) fn drop_leases(
    batch: &mut WriteBatch<'_>,
    rows: &[Bytes],
) -> Result<MaintenanceProgress> {
    let mut progress = MaintenanceProgress::default();
    for key in rows {
        if key.first().is_some_and(|it| leases::TABLES.contains(it))
            && let Some(row) = batch.get(key)?
            && LeaseRow::decode(key, &row)?.expires() <= batch.header().time
        {
            leases::remove(batch, key.clone())?;
            progress.dropped += 1;
        }
    }
    Ok(progress)
}

/// Applies `MaintenanceTask::DropVersions`.
pub(crate) fn drop_versions(
    batch: &mut WriteBatch<'_>,
    files: &[(Inode, Name)],
) -> Result<MaintenanceProgress> {
    let mut budget = Budget::new(TASK_DROPS_MAX);
    for (dir, name) in files {
        budget.take(apply_retention(batch, *dir, name, budget.left())?.into());
        if budget.is_empty(batch) {
            return Ok(budget.progress(true));
        }
    }
    Ok(budget.progress(false))
}

/// Drops at most `limit` versions of a visible file, and returns their number. No listing shows old
/// versions, so the directory keeps its version and there is no change row.
fn apply_retention(batch: &mut WriteBatch<'_>, dir: Inode, name: &Name, limit: u32) -> Result<u32> {
    let key = keys::entry(dir, name);
    let Some(raw) = changeable_row(batch, keys::ENTRIES, &key)? else {
        return Ok(0);
    };
    let mut entry: Entry = decode(&raw)?;
    let Entry::File {
        inode,
        old_versions,
        file,
    } = &mut entry
    else {
        return Ok(0);
    };
    let Some(resolved) = resolve::live_dir(batch, dir)? else {
        return Ok(0);
    };
    let settings = resolved.policy.settings();
    let mut dropped = 0;
    while dropped < limit
        && (dropped == 0 || !batch.is_slice_used())
        && versions::drop_expired(batch, *inode, *old_versions, file, &settings, 1)? == 1
    {
        *old_versions -= 1;
        dropped += 1;
    }
    if dropped > 0 {
        let hash = checksum::replace(batch, key, Some(&raw), Some(encode(&entry)))?;
        checksum::propagate(batch, dir, DirDelta::checksum(hash))?;
    }
    Ok(dropped)
}
