//! Pure: the child shards that are attached to this one, and how a request changes their links.
//!
//! A child stores its [`ParentLink`]: the names, owners, modes and policies of all its ancestors.
//! An operation that may change any of these calls `before_change` first, and need know nothing
//! else about shards. At the end of the request, `reattachments` compares each link with what it was
//! at the start and in between. The request commits only if exactly those shards are frozen for
//! exactly that change.

use crate::schema::cross_shard::{Blocker, Reattachment};
use crate::schema::keys;
use crate::schema::payload::ChildJunction;
use crate::schema::records::{
    ChildShard, Entry, FormerChild, ParentLink, PathStep, decode, encode,
};
use crate::schema::reject::{StepResult, WALK_MAX, corrupt_record, reject, unreachable_dir};
use crate::state::intents::ensure_no_intent_below;
use crate::state::resolve;
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Reason, Result, VersioningReason};
use dfs_core::limits::SESSION_HORIZON_MS;
use dfs_core::types::{DfsPath, GroupId, Inode, Name, NameRange};
use dfs_store::KeyspaceRead;

/// Announces that an entry is about to be renamed, replaced, removed or undeleted. Rejects a
/// directory with an intent below it, whose transaction relies on its path.
pub(crate) fn before_change(batch: &mut WriteBatch<'_>, entry: &Entry) -> StepResult<()> {
    match *entry {
        Entry::File { .. } => Ok(()),
        Entry::Dir { inode, .. } => before_dir_change(batch, inode),
        Entry::Junction { shard, .. } => Ok(note_link(batch, shard)?),
    }
}

/// Like `before_change` for a directory, also if only its inherited attributes change.
pub(crate) fn before_dir_change(batch: &mut WriteBatch<'_>, dir: Inode) -> StepResult<()> {
    ensure_no_intent_below(batch, dir)?;
    if batch.dir(dir)?.stats.junctions == 0 {
        return Ok(());
    }
    batch.exempt(|batch| {
        for child in children_under(batch, dir)? {
            note_link(batch, child.shard)?;
        }
        Ok(())
    })
}

/// Announces that a junction is removed as an empty directory. The child verifies that when it
/// is frozen; if it has refused, the operation is rejected here.
pub(crate) fn require_empty(batch: &mut WriteBatch<'_>, shard: GroupId) -> StepResult<()> {
    match batch.reattachment_log.not_empty.get(&shard) {
        None => {}
        Some(Blocker::Entries(0) | Blocker::LockedVersions) => {
            return reject(VersioningReason::CannotHide);
        }
        Some(&Blocker::Entries(entries)) => return reject(Reason::NotEmpty { entries }),
        Some(Blocker::DefaultRetention) => return reject(VersioningReason::DefaultsConflict),
        Some(Blocker::Locks) => return reject(Reason::LockedBelow),
        Some(Blocker::Snapshots) => return reject(Reason::HasSnapshots),
    }
    batch.reattachment_log.assumed_empty.insert(shard);
    Ok(())
}

/// Rejects the removal of an entry if a shard at or below it has refused its freeze because of its
/// snapshots.
pub(crate) fn ensure_no_snapshots(batch: &mut WriteBatch<'_>, entry: &Entry) -> StepResult<()> {
    if has_refused(batch, entry, Blocker::Snapshots)? {
        return reject(Reason::HasSnapshots);
    }
    Ok(())
}

/// Returns whether a shard at or below an entry has refused its freeze because of this blocker.
/// Reads nothing unless some shard has.
pub(crate) fn has_refused(
    batch: &mut WriteBatch<'_>,
    entry: &Entry,
    blocker: Blocker,
) -> Result<bool> {
    let mut refused = batch.reattachment_log.not_empty.clone();
    refused.retain(|_, found| *found == blocker);
    Ok(match *entry {
        Entry::Junction { shard, .. } => refused.contains_key(&shard),
        Entry::Dir { inode, .. } if !refused.is_empty() => {
            let children = children_under(batch, inode)?;
            children
                .iter()
                .any(|child| refused.contains_key(&child.shard))
        }
        Entry::Dir { .. } | Entry::File { .. } => false,
    })
}

fn note_link(batch: &mut WriteBatch<'_>, shard: GroupId) -> Result<()> {
    let link = link_of(batch, shard)?;
    // No operation changes the path of a range.
    if let Some(link) = link.as_ref().filter(|it| it.range_step().is_none()) {
        let prefix = link.prefix();
        let until = batch.header().time;
        let former = FormerChild {
            shard,
            prefix,
            until,
        };
        add_former_child(batch, &former)?;
    }
    let log = &mut batch.reattachment_log;
    if *log.before.entry(shard).or_insert_with(|| link.clone()) != link {
        log.changed_between.insert(shard);
    }
    Ok(())
}

/// Records where a child shard was attached, so that [`lookup`](crate::txn::lookup) still finds its
/// replies. Drops more expired rows than it adds.
pub(crate) fn add_former_child(batch: &mut WriteBatch<'_>, former: &FormerChild) -> Result<()> {
    let table = keys::table(keys::FORMER_CHILDREN);
    let now = batch.header().time;
    for (key, row) in batch.collect(&table, &table, 2)? {
        if now.since(decode::<FormerChild>(&row)?.until) > SESSION_HORIZON_MS {
            batch.delete(key);
        }
    }
    let hour = former.until.0 / SESSION_HORIZON_MS;
    let key = keys::former_child(hour, former.shard, &former.prefix);
    let known = batch.get(&key)?.map(|row| decode::<FormerChild>(&row));
    if (known.transpose()?).is_none_or(|known| known.until < former.until) {
        batch.put(key, encode(former));
    }
    Ok(())
}

/// Returns the attached child shards with their present prefixes.
pub(crate) fn attached_children(batch: &mut WriteBatch<'_>) -> Result<Vec<FormerChild>> {
    let mut children = Vec::new();
    let until = batch.header().time;
    for (shard, child) in child_rows(batch)? {
        children.extend(link_of(batch, shard)?.map(|link| FormerChild {
            shard,
            prefix: child.prefix_at(&link.prefix()),
            until,
        }));
    }
    Ok(children)
}

/// Returns the attached child shards through which a path at or below `top` may lead.
pub(crate) fn children_towards(batch: &mut WriteBatch<'_>, top: &DfsPath) -> Result<Vec<GroupId>> {
    let mut shards = Vec::new();
    for child in attached_children(batch)? {
        let range = NameRange::of_prefix(&child.prefix);
        let root = DfsPath::parse(&format!("{}/", range.map_or(&*child.prefix, |it| it.0)))?;
        if root.is_at_or_below(top) || top.is_at_or_below(&root) {
            shards.push(child.shard);
        }
    }
    Ok(shards)
}

/// Returns the changes that the current request has made to the links of child shards, in the order
/// of their ids.
///
/// A link that was changed and changed back is included, as after a removal and an undelete. The
/// operations in between saw another tree than the one by which they were routed.
pub(crate) fn reattachments(batch: &mut WriteBatch<'_>) -> Result<Vec<Reattachment>> {
    let mut changed = Vec::new();
    for (shard, from) in batch.reattachment_log.before.clone() {
        let to = link_of(batch, shard)?;
        let log = &batch.reattachment_log;
        let require_empty = log.assumed_empty.contains(&shard);
        if from != to || require_empty || log.changed_between.contains(&shard) {
            changed.push(Reattachment {
                shard,
                require_empty,
                from,
                to,
            });
        }
    }
    Ok(changed)
}

/// Returns the link that a child shard must have; `None` if it is not attached to this shard, or is
/// in a removed subtree.
pub(crate) fn link_of(batch: &mut WriteBatch<'_>, shard: GroupId) -> Result<Option<ParentLink>> {
    let Some(child) = child_row(batch, shard)? else {
        return Ok(None);
    };
    let root = batch.header().root;
    let parent = batch.header().group;
    let Some(steps) = steps_to_child(batch, root, shard, &child)? else {
        return Ok(None);
    };
    let mut dirs = batch.parent_link()?.map_or(Vec::new(), |link| link.dirs);
    dirs.extend(steps);
    Ok(Some(ParentLink { parent, dirs }))
}

/// Returns the shards attached in or below a directory, excluding those in removed subtrees of it.
pub(crate) fn children_under(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<Vec<ChildJunction>> {
    let junctions = batch.dir(dir)?.stats.junctions;
    let mut found = Vec::new();
    if junctions == 0 {
        return Ok(found);
    }
    batch.exempt(|batch| -> Result<()> {
        for (shard, child) in child_rows(batch)? {
            let steps = steps_to_child(batch, dir, shard, &child)?;
            found.extend(steps.map(|steps| ChildJunction { shard, steps }));
        }
        Ok(())
    })?;
    if found.len() as u64 == junctions {
        Ok(found)
    } else {
        Err(corrupt_record(format!(
            "directory {dir} counts {junctions} shards below it, not {}",
            found.len()
        )))
    }
}

/// Returns the path from a directory down to a child shard's root; `None` if no chain of entries
/// leads there.
fn steps_to_child(
    batch: &mut WriteBatch<'_>,
    from: Inode,
    shard: GroupId,
    child: &ChildShard,
) -> Result<Option<Vec<PathStep>>> {
    // The row of a merged or purged shard stays here even if its directory is split off. Only some
    // replicas have the records of that directory, so reading them would make their charges differ.
    if batch.get(&keys::to_destroy(shard))?.is_some() {
        return Ok(None);
    }
    if child.names.is_some() {
        let step = batch.dir(child.dir)?.step_to_range(child.dir);
        return Ok((from == child.dir).then(|| vec![step]));
    }
    let mut dir = child.dir;
    let mut name = child.name.clone();
    let mut inode = child.root;
    let mut steps = Vec::new();
    while steps.len() < WALK_MAX {
        match resolve::find(batch, dir, &name)?.map(|found| found.entry) {
            Some(Entry::Junction { shard: found, .. }) if steps.is_empty() && found == shard => {}
            Some(Entry::Dir { inode: found, .. }) if !steps.is_empty() && found == inode => {}
            _ => return Ok(None),
        }
        let record = batch.dir(dir)?;
        let within = record.inherited();
        steps.push(PathStep {
            within,
            name,
            inode,
        });
        if dir == from {
            steps.reverse();
            return Ok(Some(steps));
        }
        match record.name.clone().filter(|_| record.parent != dir) {
            Some(own_name) => (inode, dir, name) = (dir, record.parent, own_name),
            None => return Ok(None),
        }
    }
    Err(unreachable_dir(child.dir))
}

/// Returns the shards whose junctions are in or below a directory, including those in removed
/// subtrees that can still be undeleted.
pub(crate) fn child_rows_below(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
) -> Result<Vec<(GroupId, ChildShard)>> {
    let mut below = Vec::new();
    for (shard, child) in child_rows(batch)? {
        if batch.get(&keys::to_destroy(shard))?.is_some() {
            continue;
        }
        let mut at = child.dir;
        for _ in 0..WALK_MAX {
            if at == dir {
                below.push((shard, child));
                break;
            }
            match batch.find_dir(at)?.map(|record| record.parent) {
                Some(parent) if parent != at => at = parent,
                _ => break,
            }
        }
    }
    Ok(below)
}

/// Returns a child shard's row, if this shard has one.
pub(crate) fn child_row(batch: &WriteBatch<'_>, shard: GroupId) -> Result<Option<ChildShard>> {
    let row = batch.get(&keys::child_shard(shard))?;
    row.map(|row| decode(&row)).transpose()
}

/// Returns the rows of all child shards.
pub(crate) fn child_rows(view: &dyn KeyspaceRead) -> Result<Vec<(GroupId, ChildShard)>> {
    let table = keys::table(keys::CHILD_SHARDS);
    let mut rows = Vec::new();
    view.scan(&table, keys::after(&table).as_deref(), &mut |key, row| {
        rows.push((GroupId(keys::split_last_number(key)?.1), decode(row)?));
        Ok(true)
    })?;
    Ok(rows)
}

/// Returns the child shards that are name ranges of this shard's root.
pub(crate) fn child_ranges(view: &dyn KeyspaceRead) -> Result<Vec<(GroupId, NameRange)>> {
    let rows = child_rows(view)?.into_iter();
    Ok(Vec::from_iter(
        rows.filter_map(|(shard, row)| Some((shard, row.names?))),
    ))
}

/// Updates a child shard's row after its junction has moved within this shard.
pub(crate) fn update_child_row(
    batch: &mut WriteBatch<'_>,
    shard: GroupId,
    dir: Inode,
    name: &Name,
) -> Result<()> {
    let row = child_row(batch, shard)?;
    let row = row.ok_or_else(|| corrupt_record(format!("no row for child shard {shard}")))?;
    let name = name.clone();
    let moved = ChildShard { dir, name, ..row };
    batch.put(keys::child_shard(shard), encode(&moved));
    Ok(())
}

/// Returns whether the shard still has to add its inherited share to its header.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn is_unreconciled(view: &dyn KeyspaceRead) -> Result<bool> {
    Ok(view.get(&keys::unreconciled())?.is_some())
}

/// Returns whether the header's counters are correct: the shard and all its children are
/// reconciled.
pub(crate) fn is_reconciled(view: &dyn KeyspaceRead) -> Result<bool> {
    Ok(!is_unreconciled(view)? && all_children_reconciled(view)?)
}

/// Returns whether the shares of all child shards have been subtracted from this shard's counters.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn all_children_reconciled(view: &dyn KeyspaceRead) -> Result<bool> {
    let table = keys::table(keys::CHILD_SHARDS);
    let mut reconciled = true;
    view.scan(&table, keys::after(&table).as_deref(), &mut |_, row| {
        reconciled = decode::<ChildShard>(row)?.reconciled;
        Ok(reconciled)
    })?;
    Ok(reconciled)
}

/// Returns whether one child shard's share has been subtracted from this shard's counters.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn is_child_reconciled(view: &dyn KeyspaceRead, shard: GroupId) -> Result<bool> {
    let row = view.get(&keys::child_shard(shard))?;
    Ok(row.is_none_or(|row| decode::<ChildShard>(&row).is_ok_and(|row| row.reconciled)))
}
