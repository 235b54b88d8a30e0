//! Pure: finds the directories of a shard whose redundancy is too weak. A redundancy is an
//! administrator's setting, so it reads only the entries of directories that have one below them.

use crate::read::paths::dir_path;
use crate::read::records::{dir_record, header};
use crate::schema::keys;
use crate::schema::records::{Entry, decode};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, GroupId, Redundancy};
use dfs_store::KeyspaceRead;

/// Returns up to `limit` directories whose own redundancy survives fewer than `failures`, without
/// those in the trash. If `/` sets none, it has the default.
///
/// # Errors
/// `busy` while the shard is frozen; `corrupt` for a corrupt record.
pub fn weak_policies(
    view: &dyn KeyspaceRead,
    failures: usize,
    limit: usize,
) -> Result<Vec<(DfsPath, Redundancy)>> {
    let header = header(view)?;
    let mut found = Vec::new();
    let mut dirs = vec![header.root];
    while let Some(inode) = dirs.pop().filter(|_| found.len() < limit) {
        let record = dir_record(view, inode)?;
        if record.version_stats().admin_dirs > 0 {
            let rows = keys::rows_of(keys::ENTRIES, inode);
            view.scan(&rows, keys::after(&rows).as_deref(), &mut |_, row| {
                if let Entry::Dir { inode, .. } = decode(row)? {
                    dirs.push(inode);
                }
                Ok(true)
            })?;
        }
        let is_top = header.group == GroupId::FIRST && inode == header.root;
        let own = record.settings.policy.redundancy;
        if let Some(redundancy) = own.or(is_top.then_some(Redundancy::DEFAULT))
            && redundancy.tolerance() < failures
            && !header.is_range_of(inode)
            && let Some(path) = dir_path(view, inode)?
        {
            found.push((path, redundancy));
        }
    }
    Ok(found)
}
