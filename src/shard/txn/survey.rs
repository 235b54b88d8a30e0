//! Pure: reads what a recovery from a lost quorum must know about a shard. Shards that have lost
//! entries may disagree with others about junctions and about entries that moved between them.

use crate::read;
use crate::schema::keys;
use crate::schema::records::{ChangeRow, Deleted, Entry, Header, LoggedChange, ParentLink, decode};
use crate::schema::txn_record::EXPORT_RETENTION_MS;
use crate::state::transactions::transactions;
use crate::state::write_batch::WriteBatch;
use crate::state::{junctions, resolve};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{ClusterIncarnation, FileId, GroupId, Inode, Revision, TxnId};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Number of the newest change rows that are searched for the halves of moves. An older move counts
/// as lost, which leaves a needless copy in `lost+found`.
const CHANGES_SEARCHED_MAX: usize = 100_000;

/// Identifies one move of one entry between two shards, both of which compute it. The file id would
/// not do: the target may remember an earlier arrival of the entry, and have lost the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MoveId(pub u64);

impl MoveId {
    /// Stands for a move whose change row was not found. It matches no arrival.
    const UNKNOWN: MoveId = MoveId(0);

    fn new(txn: TxnId, entry: FileId) -> MoveId {
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&entry.0.to_le_bytes(), txn.0);
        MoveId(hash.max(1))
    }
}

/// One state of a shard, as far as it concerns other shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSurvey {
    pub incarnation: ClusterIncarnation,
    /// The shard's root directory.
    pub root: Inode,
    pub id: FileId,
    /// The end of its highest range of ids.
    pub ids_end: u64,
    /// Where it believes to be attached. `None`: it is the shard of `/`, or is removed.
    pub link: Option<ParentLink>,
    pub junctions: Vec<JunctionSurvey>,
    /// The transactions that are not finished, each with its other shard.
    pub in_doubt: BTreeMap<TxnId, GroupId>,
    /// The recent moves to another shard, each with the key of the entry's hidden row.
    pub exports: Vec<(MoveId, Bytes)>,
    /// Those of the requested moves that arrived in this shard.
    pub imports: Vec<MoveId>,
}

/// A child shard, as its parent knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JunctionSurvey {
    pub shard: GroupId,
    /// The child's root directory.
    pub root: Inode,
    /// Its identity. `None`: it is a name range, or its junction is gone and it waits to be destroyed.
    pub id: Option<FileId>,
    /// The link that the child must have. `None`: the junction is in the trash, or gone.
    pub link: Option<ParentLink>,
}

/// Surveys a shard. `moved` are the moves whose arrival is in question.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn survey(view: &dyn KeyspaceRead, moved: &BTreeSet<MoveId>) -> Result<ShardSurvey> {
    let header = read::header(view)?;
    let is_removed = read::is_removed(view)?;
    let unfinished = transactions(view)?.into_iter();
    Ok(ShardSurvey {
        incarnation: header.incarnation,
        root: header.root,
        id: read::dir_record(view, header.root)?.attrs.id,
        ids_end: header.next_ids.unwrap_or(header.ids).end,
        link: own_link(&mut WriteBatch::new(view)?)?.filter(|_| !is_removed),
        junctions: child_junctions(view)?,
        in_doubt: unfinished
            .filter_map(|(txn, row)| Some((txn, row.peer_shard()?)))
            .collect(),
        exports: exports(view, &header)?,
        imports: imports(view, &header, moved)?,
    })
}

/// Returns the shard's link in the form in which its parent computes it.
pub(super) fn own_link(batch: &mut WriteBatch<'_>) -> Result<Option<ParentLink>> {
    let mut link = batch.parent_link()?;
    if let Some(link) = link.as_mut().filter(|_| batch.header().names.is_some()) {
        let root = batch.header().root;
        link.dirs.push(batch.dir(root)?.step_to_range(root));
    }
    Ok(link)
}

fn child_junctions(view: &dyn KeyspaceRead) -> Result<Vec<JunctionSurvey>> {
    let mut batch = WriteBatch::new(view)?;
    let mut found = Vec::new();
    for shard in read::child_shards(view)? {
        let Some(child) = junctions::child_row(&batch, shard)? else {
            continue;
        };
        let is_junction =
            |entry: &Entry| matches!(entry, Entry::Junction { shard: it, .. } if *it == shard);
        let named = resolve::find(&batch, child.dir, &child.name)?.map(|found| found.entry);
        let mut entry = named.filter(is_junction);
        if entry.is_none() {
            let prefix = keys::deletions_of(child.dir, &child.name);
            for (_, row) in batch.collect(&prefix, &prefix, usize::MAX)? {
                entry = entry.or(Some(decode::<Deleted>(&row)?.entry).filter(is_junction));
            }
        }
        found.push(JunctionSurvey {
            shard,
            root: child.root,
            id: entry.as_ref().map(Entry::id),
            link: junctions::link_of(&mut batch, shard)?,
        });
    }
    Ok(found)
}

/// Returns whether a row of the trash keeps an entry that moved to another shard. The other hidden
/// rows are staged trees, which are due at other times.
pub(super) fn is_export(row: &Deleted) -> bool {
    row.is_hidden() && row.due == row.at.plus_ms(EXPORT_RETENTION_MS)
}

fn exports(view: &dyn KeyspaceRead, header: &Header) -> Result<Vec<(MoveId, Bytes)>> {
    let prefix = keys::rows_of(keys::DELETED, header.root);
    let mut found = Vec::new();
    // A hidden row has the time of the change row that names its transaction.
    let mut unmatched = BTreeMap::new();
    view.scan(&prefix, keys::after(&prefix).as_deref(), &mut |key, row| {
        let row: Deleted = decode(row)?;
        if is_export(&row) {
            unmatched.insert((row.entry.id(), row.at), found.len());
            found.push((MoveId::UNKNOWN, Bytes::copy_from_slice(key)));
        }
        Ok(true)
    })?;
    visit_changes(view, header, |row| {
        let left = match row.change {
            LoggedChange::Removed | LoggedChange::MovedOut { .. } => Some(row.id),
            LoggedChange::Exchanged { other, .. } => Some(other),
            _ => None,
        };
        if let Some((txn, id)) = row.txn.zip(left)
            && let Some(at) = unmatched.remove(&(id, row.time))
        {
            found[at].0 = MoveId::new(txn, id);
        }
        !unmatched.is_empty()
    })?;
    Ok(found)
}

fn imports(
    view: &dyn KeyspaceRead,
    header: &Header,
    moved: &BTreeSet<MoveId>,
) -> Result<Vec<MoveId>> {
    let mut found = Vec::new();
    visit_changes(view, header, |row| {
        let arrived = matches!(
            row.change,
            LoggedChange::Created(_) | LoggedChange::Exchanged { .. }
        );
        let id = row.txn.map(|txn| MoveId::new(txn, row.id));
        found.extend(id.filter(|id| arrived && moved.contains(id)));
        found.len() < moved.len()
    })?;
    Ok(found)
}

/// Visits the change rows from the newest backwards, for as long as `visit` returns true.
fn visit_changes(
    view: &dyn KeyspaceRead,
    header: &Header,
    mut visit: impl FnMut(&ChangeRow) -> bool,
) -> Result<()> {
    let mut revision = header.revision;
    for _ in 0..CHANGES_SEARCHED_MAX {
        let Some(row) = view.get(&keys::change(revision))? else {
            break;
        };
        let row = ChangeRow::decode(&row)?;
        if !visit(&row) {
            break;
        }
        revision = match row.change {
            LoggedChange::Recovered { after } => after,
            _ => Revision(revision.0.saturating_sub(1)),
        };
    }
    Ok(())
}
