//! Pure: drops the automatic history that `quotas::history` has found to exceed an allowance.

use crate::gc::purge::take_due;
use crate::gc::task::{Budget, changeable_row};
use crate::links;
use crate::schema::command::MaintenanceProgress;
use crate::schema::keys;
use crate::schema::quotas::HistoryItem;
use crate::schema::records::decode;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Scope;
use crate::state::{resolve, versions};
use crate::versioning::chain::VersionChain;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{FileVersion, Inode};

/// Applies `MaintenanceTask::Evict`.
pub(crate) fn evict(
    batch: &mut WriteBatch<'_>,
    items: &[HistoryItem],
) -> Result<MaintenanceProgress> {
    let mut budget = Budget::new(u32::MAX);
    for item in items {
        if budget.is_empty(batch) {
            return Ok(budget.progress(true));
        }
        match item {
            HistoryItem::Deletion(key) => drop(take_due(batch, key, true)?),
            HistoryItem::Version(key, inode, number) => {
                budget.take(erase_version(batch, key, *inode, *number)?.into());
            }
        }
    }
    Ok(budget.progress(false))
}

/// Erases an old version of the entry with this key, unless it is versioned history by now. Returns
/// whether it did.
fn erase_version(
    batch: &mut WriteBatch<'_>,
    key: &Bytes,
    inode: Inode,
    number: FileVersion,
) -> Result<bool> {
    let Some(raw) = changeable_row(batch, keys::ENTRIES, key)? else {
        return Ok(false);
    };
    let dir = resolve::live_dir(batch, keys::inode_of(key)?)?;
    let Some((dir, mut chain)) = dir.zip(VersionChain::of(decode(&raw)?)) else {
        return Ok(false);
    };
    if chain.inode != inode || dir.versioned.is_some() || chain.is_versioned() {
        return Ok(false);
    }
    let Some(old) = versions::find(batch, inode, number)? else {
        return Ok(false);
    };
    chain.charge(batch)?;
    chain.erase(batch, &old.file)?;
    let scope = Scope::Live(&dir.quotas);
    links::update_unlogged(batch, scope, key.clone(), &raw, &chain.into_entry())?;
    Ok(true)
}
