//! Pure: finds the directories of a kind that has a recursive count. It reads only the entries of
//! directories that have one below them.

use crate::read::paths::dir_path;
use crate::read::records::{dir_record, header};
use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry, decode};
use crate::schema::versioning::VersionStats;
use dfs_core::error::Result;
use dfs_core::types::DfsPath;
use dfs_proto::ColdDir;
use dfs_store::KeyspaceRead;

/// Returns the shard's directories whose own policy converts cold files, without those in the trash.
///
/// # Errors
/// `busy` while the shard is frozen; `corrupt` for a corrupt record.
pub fn cold_dirs(view: &dyn KeyspaceRead) -> Result<Vec<ColdDir>> {
    let found = counted_dirs(view, |stats| stats.cold_dirs)?.into_iter();
    let describe = |(path, record): (DfsPath, DirRecord)| cold_dir(path, &record);
    Ok(found.filter_map(describe).collect())
}

/// Describes a directory; `None` unless its own policy converts cold files.
pub fn cold_dir(path: DfsPath, record: &DirRecord) -> Option<ColdDir> {
    Some(ColdDir {
        path,
        policy: record.settings.policy.cold()?,
        record: record.attrs.extensions.get(),
    })
}

/// Returns the directories that add to `count` themselves. Fails like [`cold_dirs`].
pub(super) fn counted_dirs(
    view: &dyn KeyspaceRead,
    count: fn(VersionStats) -> u64,
) -> Result<Vec<(DfsPath, DirRecord)>> {
    let header = header(view)?;
    let mut found = Vec::new();
    let mut dirs = vec![header.root];
    while let Some(inode) = dirs.pop() {
        let record = dir_record(view, inode)?;
        let below = count(record.version_stats());
        if below > 0 {
            let rows = keys::rows_of(keys::ENTRIES, inode);
            view.scan(&rows, keys::after(&rows).as_deref(), &mut |_, row| {
                if let Entry::Dir { inode, .. } = decode(row)? {
                    dirs.push(inode);
                }
                Ok(true)
            })?;
        }
        if count(record.tree_stats()) != below
            && !header.is_range_of(inode)
            && let Some(path) = dir_path(view, inode)?
        {
            found.push((path, record));
        }
    }
    Ok(found)
}
