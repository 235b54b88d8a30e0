//! Pure: reads one page of a shard's changes for a watcher.

use crate::read;
use crate::schema::command::Principal;
use crate::schema::history::JunctionChange;
use crate::schema::keys;
use crate::schema::records::{ChangeRow, LoggedChange};
use crate::schema::reject::corrupt_record;
use crate::state::changelog::junction_log;
use crate::watch::access::{WatchAccess, WatchedEntry};
use crate::watch::item::Watcher;
use crate::watch::position::{NextMove, children_at, ended, prefix_at};
use dfs_core::error::{Error, Reason, Result, WatchEnd};
use dfs_core::types::{GroupId, Revision};
use dfs_proto::watch::{Boundary, ChangePage, Item, Pairing, Relation, WatchScope};
use dfs_store::KeyspaceRead;
use std::collections::BTreeMap;

/// Rows that one page reads, whether they concern the watcher or not: a few milliseconds of work.
const ROWS_MAX: u64 = 8_192;
/// A page ends once the rows of its items have this size. It is all that a node holds for a watcher.
const PAGE_BYTES: usize = 64 << 10;

/// The child shards that leave a scope at one revision, and those that join it.
type Moves = BTreeMap<Revision, (Vec<GroupId>, Vec<GroupId>)>;

/// Returns the changes after a revision that concern a scope. The page ends early at a row after
/// which the shard has no part in the scope.
///
/// # Errors
/// As [`position`](crate::watch::position()); `not_found` if the watched path does not exist and no
/// row says why.
pub fn changes(
    view: &dyn KeyspaceRead,
    user: &Principal,
    scope: &WatchScope,
    after: Revision,
) -> Result<ChangePage> {
    let header = read::header(view)?;
    // A replica that is behind the watcher must not deny it because of outdated modes.
    if after > header.revision {
        return Err(ended(WatchEnd::Future));
    }
    let access = WatchAccess::new(view, user, &header, &scope.path);
    let found = access.authorize(|_| {})?;
    let (prefix, next_move) = prefix_at(view, &header, after)?;
    let mut page = ChangePage {
        after,
        upto: after,
        items: Vec::new(),
        is_complete: true,
    };
    // Only a poll that its watcher no longer needs asks about a shard outside the scope.
    let relation_at = |dir: &str| scope.relation(&header.prefix_at(dir));
    let Some(prefix) = prefix.filter(|it| relation_at(it) != Relation::Unrelated) else {
        return Err(ended(WatchEnd::Foreign));
    };
    let watcher = Watcher::new(&access, scope, &prefix);
    let last = header
        .revision
        .min(Revision(after.0.saturating_add(ROWS_MAX)));
    let mut moves = moves(view, scope, &prefix, after, last)?;
    let from = keys::change(after.next());
    let to = keys::change(last.next());
    let mut bytes = 0;
    let mut moved = None;
    view.scan(&from, Some(&to[..]), &mut |key, value| {
        let revision = page.upto.next();
        if keys::number_at(key, 1) != Some(revision.0) {
            return Err(missing_row(revision));
        }
        let (row, details) = ChangeRow::decode_with_details(value)?;
        // The item of a split says which shard joins, and the children of a merged range are followed
        // already.
        let changes_boundary = matches!(
            row.change,
            LoggedChange::Split(_)
                | LoggedChange::RangeSplit(..)
                | LoggedChange::RangeMerged { .. }
        );
        let (leaves, joins) = moves
            .remove(&revision)
            .filter(|_| !changes_boundary)
            .unwrap_or_default();
        let mut item = Item {
            revision,
            time: row.wall,
            txn: row.txn,
            change: None,
            pairing: None,
            leaves,
            joins,
            boundary: None,
        };
        page.upto = revision;
        if next_move.as_ref().is_some_and(|it| it.revision == revision) {
            moved = Some((item, row));
            return Ok(false);
        }
        watcher.describe(&row, &details, &mut item)?;
        let is_last = matches!(
            item.boundary,
            Some(
                Boundary::Ended(_)
                    | Boundary::Split {
                        takes_over: true,
                        ..
                    }
            )
        );
        if is_of_interest(&item) {
            bytes += prefix.len() + value.len();
            page.items.push(item);
        }
        Ok(!is_last && bytes < PAGE_BYTES && !access.seen.is_spent())
    })?;
    if let Some(((item, row), next)) = moved.zip(next_move) {
        let boundary = Some(departure(view, scope, &prefix, &row, &next)?);
        page.items.push(Item { boundary, ..item });
    }
    page.is_complete = page.upto == header.revision;
    if page.items.is_empty() && page.upto < last && !access.seen.is_spent() {
        return Err(missing_row(page.upto.next()));
    } else if page.items.is_empty() && page.is_complete && found == WatchedEntry::Missing {
        return Err(Reason::NoSuchEntry.at(&scope.path));
    }
    Ok(page)
}

fn missing_row(revision: Revision) -> Error {
    corrupt_record(format!("the change row of revision {revision} is missing"))
}

fn is_of_interest(item: &Item) -> bool {
    // The other half of a rename waits for this one, even if the user may not see it.
    let is_half = item.pairing.is_some_and(|it| it != Pairing::Arrival);
    let moves_shards = !item.leaves.is_empty() || !item.joins.is_empty();
    item.change.is_some() || item.boundary.is_some() || is_half || moves_shards
}

/// Returns the child shards that leave and join the scope after one revision and up to another.
fn moves(
    view: &dyn KeyspaceRead,
    scope: &WatchScope,
    prefix: &str,
    after: Revision,
    upto: Revision,
) -> Result<Moves> {
    let mut moves = Moves::new();
    junction_log::visit_children(view, after, |revision, shard, row| {
        if revision <= upto && scope.relation(&[prefix, &row.path].concat()) == Relation::Inside {
            let (leaves, joins) = moves.entry(revision).or_default();
            match row.change {
                JunctionChange::Detached => leaves.push(shard),
                JunctionChange::Attached => joins.push(shard),
                JunctionChange::HandedOver | JunctionChange::Merged => {}
            }
        }
        revision <= upto
    })?;
    Ok(moves)
}

/// Returns what it means for a scope that the shard loses its path.
fn departure(
    view: &dyn KeyspaceRead,
    scope: &WatchScope,
    prefix: &str,
    row: &ChangeRow,
    next: &NextMove,
) -> Result<Boundary> {
    if scope
        .relation(&read::header(view)?.prefix_at(prefix))
        .is_on_the_way()
    {
        return Ok(match next.parent.filter(|_| next.is_removed) {
            Some(parent) => Boundary::Detached {
                parent,
                root: row.id,
            },
            None => Boundary::Ended(WatchEnd::Renamed),
        });
    }
    let all = children_at(view, scope, prefix, next.revision)?.into_iter();
    let inside = all.filter(|(_, relation)| *relation == Relation::Inside);
    let children = inside.map(|(shard, _)| shard).collect();
    Ok(Boundary::Reattached { children })
}
