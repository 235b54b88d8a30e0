//! Pure: drops expired uploads and leases, and old versions that are past retention. Notes that the
//! locks of a file have ended.

use crate::delegations;
use crate::gc::task::{Budget, changeable_row};
use crate::links;
use crate::ops::multipart;
use crate::ops::uploads::{self, StoredUpload};
use crate::schema::command::MaintenanceProgress;
use crate::schema::keys;
use crate::schema::leases::LeaseRow;
use crate::schema::multipart::MultipartKeys;
use crate::schema::records::{Deleted, Entry, Upload, decode, encode};
use crate::schema::usage::VersionBytes;
use crate::schema::versioning::is_marker_key;
use crate::state::dir_delta::DirDelta;
use crate::state::resolve;
use crate::state::subtree::DirRow;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Scope;
use crate::state::{checksum, leases, versions};
use crate::versioning::object_lock;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Inode, Name, Timestamp};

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
            let scope = resolve::scope_of(batch, keys::inode_of(key)?)?;
            if let Some((rows, _, None)) = MultipartKeys::parse(key) {
                budget.take(multipart::release_parts(batch, &rows, scope)? as u64);
            }
            let key = key.clone();
            uploads::release(batch, StoredUpload { key, raw, row }, scope)?;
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
        if key.first() == Some(&keys::DELEGATIONS) {
            progress.dropped += u64::from(delegations::table::drop_if_due(batch, key)?);
        } else if key.first().is_some_and(|it| leases::TABLES.contains(it))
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
/// versions, so the directory keeps its version and there is no change row. A file whose
/// versions predate its versioned tree gets their sums instead, which counts as one.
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
    if settings.versioning.is_none() {
        file.attrs.extensions.take::<VersionBytes>();
    } else if *old_versions > 0 && !file.attrs.extensions.contains::<VersionBytes>() {
        let sums = versions::version_bytes(batch, *inode, *old_versions, file)?;
        file.attrs.extensions.set(&sums);
        dropped = 1;
    }
    if dropped > 0 {
        links::update_unlogged(batch, Scope::Live(&resolved.quotas), key, &raw, &entry)?;
    }
    Ok(dropped)
}

/// Applies `MaintenanceTask::ClearRetentions`.
pub(crate) fn clear_retentions(
    batch: &mut WriteBatch<'_>,
    rows: &[Bytes],
    wall: Timestamp,
) -> Result<MaintenanceProgress> {
    let mut budget = Budget::new(TASK_DROPS_MAX);
    for key in rows {
        if budget.is_empty(batch) {
            return Ok(budget.progress(true));
        }
        let table = if is_marker_key(key) {
            keys::DELETED
        } else {
            keys::ENTRIES
        };
        let Some(raw) = changeable_row(batch, table, key)? else {
            continue;
        };
        let row = DirRow::decode(key, &raw)?;
        let entry = row.clone().into_live_entry();
        let Some(mut chain) = entry.as_ref().and_then(object_lock::chain_with_locks) else {
            continue;
        };
        if object_lock::find_lock(batch, &chain, wall, batch.header().time)?.is_some() {
            continue;
        }
        chain.edit_history(|history| history.may_be_locked = false);
        let entry = chain.into_entry();
        let value = match row {
            DirRow::Deleted(row) => encode(&Deleted { entry, ..row }),
            _ => encode(&entry),
        };
        let mut delta = DirDelta::checksum(checksum::replace(
            batch,
            key.clone(),
            Some(&raw),
            Some(value),
        )?);
        delta.versions.locked = 1_u64.wrapping_neg();
        let dir = keys::inode_of(key)?;
        let stats_until = resolve::removed_ancestor(batch, dir)?;
        checksum::propagate_until(batch, dir, delta, stats_until)?;
        budget.take(1);
    }
    Ok(budget.progress(false))
}
