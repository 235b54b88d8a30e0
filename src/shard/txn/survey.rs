//! Pure: reads what a recovery from a lost quorum must know about a shard. Shards that have lost
//! entries may disagree with others about mount points and about entries that moved between them.

use crate::read;
use crate::schema::keys;
use crate::schema::records::{Change, ChangeRow, Deleted, Entry, Header, ParentLink, decode};
use crate::schema::txn_record::EXPORT_RETENTION_MS;
use crate::state::transactions::transactions;
use crate::state::write_batch::WriteBatch;
use crate::state::{mounts, resolve};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{ClusterIncarnation, FileId, GroupId, Inode, Revision};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Number of the newest change rows that are searched for imports. An older import counts as lost,
/// which leaves a needless copy in `lost+found`.
const CHANGES_SEARCHED_MAX: usize = 100_000;

/// One state of a shard, as far as it concerns other shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSurvey {
    pub incarnation: ClusterIncarnation,
    /// The shard's root directory.
    pub root: Inode,
    pub id: FileId,
    /// The end of its highest range of ids.
    pub ids_end: u64,
    /// Where it believes to be mounted. `None`: it is the shard of `/`, or is removed.
    pub link: Option<ParentLink>,
    pub mounts: Vec<MountSurvey>,
    /// The other shard of each transaction that is not finished.
    pub in_doubt: Vec<GroupId>,
    /// The entries that recently moved to another shard, each with the key of its hidden row.
    pub exports: Vec<(FileId, Bytes)>,
    /// Those of the requested entries that arrived from another shard.
    pub imports: Vec<FileId>,
}

/// A child shard, as its parent knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountSurvey {
    pub shard: GroupId,
    /// The child's root directory.
    pub root: Inode,
    /// Its identity. `None`: the mount point is gone, and the child waits to be destroyed.
    pub id: Option<FileId>,
    /// The link that the child must have. `None`: the mount point is in the trash, or gone.
    pub link: Option<ParentLink>,
}

/// Surveys a shard. `moved` are the entries whose arrival is in question.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn survey(view: &dyn KeyspaceRead, moved: &BTreeSet<FileId>) -> Result<ShardSurvey> {
    let header = read::header(view)?;
    let is_removed = read::is_removed(view)?;
    let unfinished = transactions(view)?.into_iter();
    Ok(ShardSurvey {
        incarnation: header.incarnation,
        root: header.root,
        id: read::dir_record(view, header.root)?.attrs.id,
        ids_end: header.next_ids.unwrap_or(header.ids).end,
        link: read::parent_link(view)?.filter(|_| !is_removed),
        mounts: child_mounts(view)?,
        in_doubt: unfinished.filter_map(|(_, row)| row.peer_shard()).collect(),
        exports: exports(view, &header)?,
        imports: imports(view, &header, moved)?,
    })
}

fn child_mounts(view: &dyn KeyspaceRead) -> Result<Vec<MountSurvey>> {
    let (mut batch, mut found) = (WriteBatch::new(view)?, Vec::new());
    for shard in read::child_shards(view)? {
        let Some(child) = mounts::child_row(&batch, shard)? else {
            continue;
        };
        let is_mount =
            |entry: &Entry| matches!(entry, Entry::Mount { shard: it, .. } if *it == shard);
        let named = resolve::find(&batch, child.dir, &child.name)?.map(|found| found.entry);
        let mut entry = named.filter(is_mount);
        if entry.is_none() {
            let prefix = keys::deletions_of(child.dir, &child.name);
            for (_, row) in batch.collect(&prefix, &prefix, usize::MAX)? {
                entry = entry.or(Some(decode::<Deleted>(&row)?.entry).filter(is_mount));
            }
        }
        found.push(MountSurvey {
            shard,
            root: child.root,
            id: entry.as_ref().map(Entry::id),
            link: mounts::link_of(&mut batch, shard)?,
        });
    }
    Ok(found)
}

/// Returns whether a row of the trash keeps an entry that moved to another shard. The other hidden
/// rows are staged trees, which are due at other times.
pub(super) fn is_export(row: &Deleted) -> bool {
    row.is_hidden() && row.due == row.at.plus_ms(EXPORT_RETENTION_MS)
}

fn exports(view: &dyn KeyspaceRead, header: &Header) -> Result<Vec<(FileId, Bytes)>> {
    let (prefix, mut found) = (keys::rows_of(keys::DELETED, header.root), Vec::new());
    view.scan(&prefix, keys::after(&prefix).as_deref(), &mut |key, row| {
        let row: Deleted = decode(row)?;
        if is_export(&row) {
            found.push((row.entry.id(), Bytes::copy_from_slice(key)));
        }
        Ok(true)
    })?;
    Ok(found)
}

fn imports(
    view: &dyn KeyspaceRead,
    header: &Header,
    moved: &BTreeSet<FileId>,
) -> Result<Vec<FileId>> {
    let (mut revision, mut found) = (header.revision, Vec::new());
    let rows = if moved.is_empty() {
        0
    } else {
        CHANGES_SEARCHED_MAX
    };
    for _ in 0..rows {
        let Some(row) = view.get(&keys::change(revision))? else {
            break;
        };
        let row: ChangeRow = decode(&row)?;
        let arrived = matches!(row.change, Change::Created(_) | Change::Exchanged { .. });
        if arrived && row.txn.is_some() && moved.contains(&row.id) {
            found.push(row.id);
        }
        revision = match row.change {
            Change::Recovered { after } => after,
            _ => Revision(revision.0.saturating_sub(1)),
        };
    }
    Ok(found)
}
