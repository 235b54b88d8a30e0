//! Pure: tells `dfs fsck` whether a snapshot still has all its shards, and where it shows a file.

use crate::read::as_of::start::snapshot_names;
use crate::read::content::splits_after;
use crate::read::records::{child_shards, header, prefix};
use crate::schema::records::Entry;
use crate::schema::reject::WALK_MAX;
use crate::schema::snapshots::{SnapshotParent, SnapshotRow};
use crate::state::intents::has_path;
use crate::state::snapshots;
use dfs_core::error::Result;
use dfs_core::limits::SNAPSHOTS_NAME;
use dfs_core::types::{GroupId, Inode, Name, SnapshotId};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};

/// Something of a snapshot that one shard refers to and others must supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SnapshotPart {
    /// The row of the home shard, or of a shard that was split off later.
    Shard(GroupId),
    /// The rows of the children that this shard had at the time.
    ChildrenOf(GroupId),
}

/// One shard's part in the snapshots of a home shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// For each snapshot of which it has a row: the numbers of rows that it expects in other shards,
    /// and -1 for its own. A single sum would not do, because the children of a lost shard would
    /// make up for it.
    pub rows: Vec<(SnapshotId, SnapshotPart, i64)>,
    /// Its present child shards, which usually include those.
    pub children: Vec<GroupId>,
}

/// Returns this shard's part in the snapshots of `home`.
///
/// # Errors
/// `corrupt` for a corrupt record; `busy` if the shard is frozen, and so may be about to get a row.
pub fn coverage(view: &dyn KeyspaceRead, home: GroupId) -> Result<Coverage> {
    has_path(view)?;
    let header = header(view)?;
    let mut rows = Vec::new();
    for row in snapshots::rows(view)?.iter().filter(|row| row.home == home) {
        for split in splits_after(view, row.origin.revision)? {
            rows.push((row.id, SnapshotPart::Shard(split), 1));
        }
        let mut own = SnapshotPart::Shard(header.group);
        if row.origin.shard == header.group {
            let root = snapshots::dir_at(view, row.sequence, header.root)?;
            let junctions = root.map_or(0, |root| root.stats.junctions);
            rows.push((
                row.id,
                SnapshotPart::ChildrenOf(header.group),
                junctions as i64,
            ));
            if let Some(SnapshotParent(parent)) = row.extensions.get() {
                own = SnapshotPart::ChildrenOf(parent);
            }
        }
        rows.push((row.id, own, -1));
    }
    let children = child_shards(view)?;
    Ok(Coverage { rows, children })
}

/// Returns the path of a saved entry in the newest snapshot that shows it; `None` if none does. Only
/// the home shard knows the start of that path, so any other names the snapshot's id instead.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn path_in_snapshot(
    view: &dyn KeyspaceRead,
    dir: Inode,
    name: &Name,
    entry: &Entry,
) -> Result<Option<String>> {
    let root = header(view)?.root;
    if !snapshots::holds_dir(view, root, dir)? {
        return Ok(None);
    }
    let mut rows = snapshots::rows(view)?;
    rows.sort_unstable_by_key(|row| row.sequence);
    for row in rows.iter().rev() {
        if snapshots::entry_at(view, row.sequence, dir, name)?.as_ref() == Some(entry)
            && let Some(dir) = dir_in_snapshot(view, root, row, dir)?
        {
            return Ok(Some(format!("{dir}/{name}")));
        }
    }
    Ok(None)
}

/// Returns `None` if the directory was in the trash at the time of the snapshot.
fn dir_in_snapshot(
    view: &dyn KeyspaceRead,
    root: Inode,
    row: &SnapshotRow,
    mut dir: Inode,
) -> Result<Option<String>> {
    let mut names = snapshot_names(view)?.into_iter();
    let snapshot = names.find(|(_, id)| *id == row.id);
    let mut below = String::new();
    for _ in 0..WALK_MAX {
        if let Some((name, _)) = snapshot.as_ref().filter(|_| dir == root) {
            let top = prefix(view)?;
            return Ok(Some(format!("{top}/{SNAPSHOTS_NAME}/{name}{below}")));
        }
        let record = snapshots::dir_at(view, row.sequence, dir)?;
        let Some((parent, name)) = record.and_then(|it| Some((it.parent, it.name?))) else {
            break;
        };
        below = format!("/{name}{below}");
        if parent == dir || !snapshots::holds_dir(view, root, parent)? {
            break;
        }
        let entry = snapshots::entry_at(view, row.sequence, parent, &name)?;
        if entry.is_none_or(|entry| entry.inode() != dir) {
            return Ok(None);
        }
        dir = parent;
    }
    Ok(Some(format!("snapshot {}: ...{below}", row.id)))
}
