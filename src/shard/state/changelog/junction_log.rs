//! Pure: the junction log. It records by revision how the paths of a shard and of its children have
//! changed, so that a watcher can tell where they were. It is trimmed with the changelog.

use crate::schema::cross_shard::Reattachment;
use crate::schema::history::{ChildJunction, JunctionChange, OwnJunction};
use crate::schema::keys;
use crate::schema::records::{ParentLink, decode, encode};
use crate::schema::reject::corrupt_record;
use crate::state::write_batch::WriteBatch;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, Revision};
use dfs_store::KeyspaceRead;

/// Records, at the newest revision, what has happened to the shard itself.
pub(crate) fn record_own(batch: &mut WriteBatch<'_>, row: &OwnJunction) {
    batch.put(keys::own_junction(batch.header().revision), encode(row));
}

/// Records what a revision has done to the junction at an absolute path.
pub(crate) fn record_child(
    batch: &mut WriteBatch<'_>,
    revision: Revision,
    shard: GroupId,
    path: &str,
    change: JunctionChange,
) -> Result<()> {
    let path = path.strip_prefix(&*batch.prefix()?).map(str::to_owned);
    let path = path.ok_or_else(|| corrupt_record("a junction is outside its shard"))?;
    let key = keys::child_junction(revision, shard, change == JunctionChange::Attached);
    batch.put(key, encode(&ChildJunction { path, change }));
    Ok(())
}

/// Records the net effect of a request, whose rows are those after `before`. A child loses its path
/// at the first row and gets the new one at the last, so it has none that it never served.
pub(crate) fn record_reattachments(
    batch: &mut WriteBatch<'_>,
    before: Revision,
    reattachments: &[Reattachment],
) -> Result<()> {
    let last = batch.header().revision;
    for reattachment in reattachments {
        let [from, to] =
            [&reattachment.from, &reattachment.to].map(|it| it.as_ref().map(ParentLink::prefix));
        if from == to {
            continue;
        }
        let shard = reattachment.shard;
        if let Some(from) = from {
            record_child(batch, before.next(), shard, &from, JunctionChange::Detached)?;
        }
        if let Some(to) = to {
            record_child(batch, last, shard, &to, JunctionChange::Attached)?;
        }
    }
    Ok(())
}

/// Drops the rows of the revisions that the changelog no longer has.
pub(super) fn trim(batch: &mut WriteBatch<'_>) -> Result<()> {
    let trimmed = batch.header().changes_trimmed;
    for part in [keys::OWN_JUNCTIONS, keys::CHILD_JUNCTIONS] {
        while let Some((key, _)) = batch.collect(&part, &part, 1)?.pop()
            && revision_of(&key)? <= trimmed
        {
            batch.delete(key);
        }
    }
    Ok(())
}

/// Visits the rows about the shard itself after a revision, while `visit` returns true.
pub(crate) fn visit_own(
    view: &dyn KeyspaceRead,
    after: Revision,
    mut visit: impl FnMut(Revision, OwnJunction) -> bool,
) -> Result<()> {
    let from = keys::own_junction(after.next());
    let to = keys::after(&keys::OWN_JUNCTIONS);
    view.scan(&from, to.as_deref(), &mut |key, row| {
        Ok(visit(revision_of(key)?, decode(row)?))
    })
}

/// Visits the rows about child shards after a revision, while `visit` returns true.
pub(crate) fn visit_children(
    view: &dyn KeyspaceRead,
    after: Revision,
    mut visit: impl FnMut(Revision, GroupId, ChildJunction) -> bool,
) -> Result<()> {
    let from = keys::child_junction(after.next(), GroupId(0), false);
    let to = keys::after(&keys::CHILD_JUNCTIONS);
    view.scan(&from, to.as_deref(), &mut |key, row| {
        let shard = GroupId(number_at(key, 10)?);
        Ok(visit(revision_of(key)?, shard, decode(row)?))
    })
}

fn revision_of(key: &[u8]) -> Result<Revision> {
    number_at(key, 2).map(Revision)
}

fn number_at(key: &[u8], at: usize) -> Result<u64> {
    keys::number_at(key, at).ok_or_else(|| corrupt_record("a key of the junction log is too short"))
}
