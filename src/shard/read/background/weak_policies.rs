//! Pure: finds the directories of a shard whose redundancy is too weak. A redundancy is an
//! administrator's setting, so it reads only the entries of directories that have one below them.

use super::counted_dirs::counted_dirs;
use crate::read::records::{dir_record, header};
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
    if header.group == GroupId::FIRST {
        let policy = dir_record(view, header.root)?.settings.policy;
        if policy.redundancy.is_none() {
            found.push((DfsPath::root(), Redundancy::DEFAULT));
        }
    }
    for (path, record) in counted_dirs(view, |stats| stats.admin_dirs)? {
        found.extend(record.settings.policy.redundancy.map(|own| (path, own)));
    }
    found.retain(|(_, redundancy)| redundancy.tolerance() < failures);
    found.truncate(limit);
    Ok(found)
}
