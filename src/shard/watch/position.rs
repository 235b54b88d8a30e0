//! Pure: where a shard and its children were at a revision, and whether a user may watch.

use crate::read::{self, dir_record};
use crate::schema::command::Principal;
use crate::schema::history::{JunctionChange, OwnJunction};
use crate::schema::keys;
use crate::schema::records::{Entry, Header, decode};
use crate::schema::txn_record::Transaction;
use crate::state::changelog::junction_log;
use crate::state::permission::{Permissions, READ};
use crate::state::write_batch::WriteBatch;
use crate::state::{junctions, transactions};
use dfs_core::error::{Error, Reason, Result, WatchEnd};
use dfs_core::types::{FileId, GroupId, Name, Revision, TxnId};
use dfs_proto::watch::{Point, Position, Relation, Role, WatchScope};
use dfs_store::KeyspaceRead;
use std::collections::{BTreeMap, BTreeSet};

/// What the present tree of a shard has at a watched path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchedEntry {
    /// A file, or a directory without a junction below it.
    Plain,
    WithJunctions,
    Missing,
    /// Another shard owns the path.
    Elsewhere,
}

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
    let found = authorize(view, &header, user, scope, |id| dirs.push(id))?;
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

/// Checks the present modes on the way to the watched path, as far as this shard knows them, and
/// passes the ids of its own directories on that way to `visit`. Ignores intents.
pub(super) fn authorize(
    view: &dyn KeyspaceRead,
    header: &Header,
    user: &Principal,
    scope: &WatchScope,
    mut visit: impl FnMut(FileId),
) -> Result<WatchedEntry> {
    if read::is_removed(view)? {
        return Ok(WatchedEntry::Elsewhere);
    }
    let names: Vec<Name> = scope.path.names().collect();
    let enter = |dir: Permissions, depth: usize| {
        let allowed = if depth < names.len() || user.may(&dir, READ) {
            user.search(dir, depth)
        } else {
            Err(Reason::NoReadPermission)
        };
        allowed.map_err(|why| why.at(&scope.path))
    };
    let above = read::parent_link(view)?.map_or(Vec::new(), |link| link.dirs);
    for (depth, step) in above.iter().enumerate() {
        enter(Permissions::from(&step.within), depth)?;
        if names.get(depth) != Some(&step.name) {
            return Ok(WatchedEntry::Elsewhere);
        }
    }
    let mut dir = header.root;
    let mut depth = above.len();
    loop {
        let record = dir_record(view, dir)?;
        enter(Permissions::from(&record.attrs), depth)?;
        visit(record.attrs.id);
        let Some(name) = names.get(depth) else {
            return Ok(match record.stats.junctions {
                0 => WatchedEntry::Plain,
                _ => WatchedEntry::WithJunctions,
            });
        };
        depth += 1;
        let entry = view.get(&keys::entry(dir, name))?;
        match entry.map(|entry| decode(&entry)).transpose()? {
            Some(Entry::Dir { inode, .. }) => dir = inode,
            Some(Entry::Junction { .. }) => return Ok(WatchedEntry::Elsewhere),
            Some(Entry::File { .. }) if depth == names.len() => return Ok(WatchedEntry::Plain),
            None if !read::owns_name(view, header, dir, name)? => {
                return Ok(WatchedEntry::Elsewhere);
            }
            Some(Entry::File { .. }) | None => return Ok(WatchedEntry::Missing),
        }
    }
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
