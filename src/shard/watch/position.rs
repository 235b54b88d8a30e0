//! Pure: where a shard and its children were at a revision.

use crate::read;
use crate::schema::command::Principal;
use crate::schema::history::{JunctionChange, OwnJunction};
use crate::schema::records::Header;
use crate::schema::txn_record::Transaction;
use crate::state::changelog::junction_log;
use crate::state::write_batch::WriteBatch;
use crate::state::{junctions, transactions};
use crate::watch::access::{WatchAccess, WatchedEntry};
use dfs_core::error::{Error, Reason, Result, WatchEnd};
use dfs_core::types::{GroupId, Revision, TxnId};
use dfs_proto::watch::{Point, Position, Relation, Role, WatchScope};
use dfs_store::KeyspaceRead;
use std::collections::{BTreeMap, BTreeSet};

/// Returns a shard's place in a scope at a point of its history.
///
/// # Errors
/// `denied` unless the user may list the watched directory now; `history_gone` if the changelog
/// does not continue from the point; `not_found` for the merge of a child that was removed instead.
pub fn position(
    view: &dyn KeyspaceRead,
    user: &Principal,
    scope: &WatchScope,
    point: Point,
) -> Result<Position> {
    let header = read::header(view)?;
    let mut dirs = Vec::new();
    let found = WatchAccess::new(view, user, &header, &scope.path).authorize(|id| dirs.push(id))?;
    let revision = match point {
        Point::Now => header.revision,
        Point::Revision(revision) => revision,
        Point::Reattachment(txn) => {
            find_reattachment(view, txn)?.ok_or(ended(WatchEnd::Trimmed))?
        }
        Point::Merge { child, root } => match find_merge(view, child)? {
            Some(revision) => revision,
            None if dirs.contains(&root) => return Err(ended(WatchEnd::Trimmed)),
            None => return Err(ended(WatchEnd::Removed)),
        },
    };
    let (prefix, next_move) = prefix_at(view, &header, revision)?;
    let mut is_current = next_move.is_none();
    junction_log::visit_children(view, revision, |_, _, _| {
        is_current = false;
        false
    })?;
    let mut position = Position {
        revision,
        role: Role::Unrelated,
        children: Vec::new(),
        is_current,
    };
    let Some(prefix) = prefix else {
        return Ok(position);
    };
    position.role = match scope.relation(&header.prefix_at(&prefix)) {
        Relation::Ancestor | Relation::Same => Role::Owner,
        Relation::Inside => Role::Inner,
        Relation::Unrelated => return Ok(position),
    };
    if is_current && found == WatchedEntry::Plain {
        return Ok(position);
    }
    for (child, relation) in children_at(view, scope, &prefix, revision)? {
        match relation {
            Relation::Ancestor | Relation::Same => position.role = Role::Above(child),
            Relation::Inside => position.children.push(child),
            Relation::Unrelated => {}
        }
    }
    Ok(position)
}

/// Returns the transactions whose rows this shard may still write, although they may be committed.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn in_doubt(view: &dyn KeyspaceRead) -> Result<BTreeSet<TxnId>> {
    let all = transactions::transactions(view)?.into_iter();
    let open =
        all.filter(|(_, it)| matches!(it, Transaction::Prepared(_) | Transaction::Frozen(_)));
    Ok(open.map(|(txn, _)| txn).collect())
}

pub(super) fn ended(why: WatchEnd) -> Error {
    Reason::Watch(why).into()
}

/// The next change of a shard's own path.
pub(super) struct NextMove {
    pub revision: Revision,
    /// The parent until then.
    pub parent: Option<GroupId>,
    pub is_removed: bool,
}

/// Returns the shard's path right after a revision (`None`: it was removed), and its next change.
///
/// # Errors
/// `history_gone` if the changelog does not continue from that revision.
pub(super) fn prefix_at(
    view: &dyn KeyspaceRead,
    header: &Header,
    at: Revision,
) -> Result<(Option<String>, Option<NextMove>)> {
    if at > header.revision {
        return Err(ended(WatchEnd::Future));
    } else if at < header.changes_trimmed {
        return Err(ended(WatchEnd::Trimmed));
    }
    let mut next = None;
    junction_log::visit_own(view, at, |revision, row| {
        next = Some((revision, row));
        false
    })?;
    match next {
        Some((_, OwnJunction::Recovered)) => Err(ended(WatchEnd::Recovered)),
        Some((
            revision,
            OwnJunction::Moved {
                from, is_removed, ..
            },
        )) => {
            let (parent, prefix) = from.unzip();
            let next = NextMove {
                revision,
                parent,
                is_removed,
            };
            Ok((prefix, Some(next)))
        }
        None if read::is_removed(view)? => Ok((None, None)),
        None => {
            let link = read::parent_link(view)?;
            Ok((Some(link.map_or(String::new(), |it| it.prefix())), None))
        }
    }
}

/// Returns the child shards that were attached right after a revision, when the shard's own path was
/// `prefix`: the present ones, with the later rows of the junction log undone.
pub(super) fn children_at(
    view: &dyn KeyspaceRead,
    scope: &WatchScope,
    prefix: &str,
    at: Revision,
) -> Result<Vec<(GroupId, Relation)>> {
    let mut paths: BTreeMap<GroupId, Option<String>> = BTreeMap::new();
    junction_log::visit_children(view, at, |_, shard, row| {
        let before = (row.change != JunctionChange::Attached).then_some(row.path);
        paths.entry(shard).or_insert(before);
        true
    })?;
    for (shard, names) in junctions::child_ranges(view)? {
        paths.entry(shard).or_insert(Some(names.prefix_in("")));
    }
    let mut batch = WriteBatch::new(view)?;
    let root = batch.header().root;
    for child in junctions::children_under(&mut batch, root)? {
        let names = child.steps.iter().flat_map(|it| ["/", it.name.as_str()]);
        paths.entry(child.shard).or_insert(Some(names.collect()));
    }
    let relate = |(shard, path): (GroupId, Option<String>)| {
        Some((shard, scope.relation(&[prefix, &path?].concat())))
    };
    Ok(paths.into_iter().filter_map(relate).collect())
}

fn find_reattachment(view: &dyn KeyspaceRead, wanted: TxnId) -> Result<Option<Revision>> {
    let mut found = None;
    junction_log::visit_own(view, Revision(0), |revision, row| {
        found = matches!(row, OwnJunction::Moved { txn, .. } if txn == wanted).then_some(revision);
        found.is_none()
    })?;
    Ok(found)
}

fn find_merge(view: &dyn KeyspaceRead, child: GroupId) -> Result<Option<Revision>> {
    let mut found = None;
    junction_log::visit_children(view, Revision(0), |revision, shard, row| {
        found = (shard == child && row.change == JunctionChange::Merged).then_some(revision);
        found.is_none()
    })?;
    Ok(found)
}
