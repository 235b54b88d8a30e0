//! Pure: what one change row means for a watcher.
//!
//! A rename with one visible end is shown as a creation or a removal.

use crate::schema::history::{ChangeDetails, Guard, Moved, OtherEnd};
use crate::schema::records::{ChangeRow, LoggedChange};
use crate::watch::access::WatchAccess;
use dfs_core::error::{Result, WatchEnd};
use dfs_core::types::{DfsPath, FileId, Kind, Uid};
use dfs_proto::watch::{
    Boundary, EntryChange, EventKind, Item, ObjectChange, Pairing, Relation, WatchScope,
};

/// One user's watch of one shard, while that shard has one path.
pub(super) struct Watcher<'a> {
    access: &'a WatchAccess<'a>,
    scope: &'a WatchScope,
    prefix: &'a str,
}

/// One of the paths of a row.
struct End {
    relation: Relation,
    /// Set if the watcher is shown the path.
    shown: Option<DfsPath>,
}

impl End {
    fn change(self, id: FileId, kind: EventKind) -> Option<EntryChange> {
        self.shown.map(|path| EntryChange {
            path,
            id,
            kind,
            author: Uid::default(),
            object: ObjectChange::None,
        })
    }
}

/// Returns the event for an entry that existed before it got its path.
fn arrival(kind: Kind) -> EventKind {
    let has_entries = kind == Kind::Dir;
    EventKind::Create { kind, has_entries }
}

impl<'a> Watcher<'a> {
    pub fn new(access: &'a WatchAccess<'a>, scope: &'a WatchScope, prefix: &'a str) -> Watcher<'a> {
        Watcher {
            access,
            scope,
            prefix,
        }
    }

    /// Sets the change, the pairing and the boundary of a row's item.
    pub fn describe(
        &self,
        row: &ChangeRow,
        details: &ChangeDetails,
        item: &mut Item,
    ) -> Result<()> {
        self.describe_entry(row, details, item)?;
        if let Some(change) = &mut item.change {
            change.author = row.user;
            change.object = match (&row.change, &details.object.change) {
                (LoggedChange::Exchanged { .. }, _) => ObjectChange::Exchange,
                // The watcher sees only the source of this rename.
                (_, ObjectChange::Put(_)) if change.kind == EventKind::Remove => {
                    ObjectChange::Delete
                }
                _ => self.access.shown_object(&details.object),
            };
        }
        Ok(())
    }

    fn describe_entry(
        &self,
        row: &ChangeRow,
        details: &ChangeDetails,
        item: &mut Item,
    ) -> Result<()> {
        let here = self.end(&row.path, &details.guards)?;
        if let Some(moved) = &details.moved {
            return self.describe_move(row, moved, here, item);
        }
        let relation = match &row.change {
            LoggedChange::RangeSplit(_, names) | LoggedChange::RangeMerged { names, .. } => {
                self.scope.relation(&names.prefix_in(self.prefix))
            }
            _ => here.relation,
        };
        let id = row.id;
        match row.change {
            LoggedChange::Created(kind) => {
                let has_entries = false;
                item.change = here.change(id, EventKind::Create { kind, has_entries });
            }
            LoggedChange::Wrote(version) => {
                item.change = here.change(id, EventKind::Update { version })
            }
            LoggedChange::Attributes => item.change = here.change(id, EventKind::Attrs),
            LoggedChange::Removed if relation.is_on_the_way() => {
                item.boundary = Some(Boundary::Ended(WatchEnd::Removed));
            }
            LoggedChange::Removed => item.change = here.change(id, EventKind::Remove),
            LoggedChange::Split(shard) | LoggedChange::RangeSplit(shard, _)
                if relation != Relation::Unrelated =>
            {
                let takes_over = relation.is_on_the_way();
                item.boundary = Some(Boundary::Split { shard, takes_over });
            }
            LoggedChange::Merged { shard, last }
            | LoggedChange::RangeMerged { shard, last, .. }
                if relation == Relation::Inside =>
            {
                item.boundary = Some(Boundary::Merged { shard, last });
            }
            _ => {}
        }
        Ok(())
    }

    fn describe_move(
        &self,
        row: &ChangeRow,
        moved: &Moved,
        here: End,
        item: &mut Item,
    ) -> Result<()> {
        let id = row.id;
        let kind = moved.kind;
        let (is_source, exchanged) = match row.change {
            LoggedChange::MovedOut { .. } => (true, None),
            LoggedChange::Exchanged { other, .. } => (false, Some(other)),
            _ => (false, None),
        };
        let (there, other_relation) = match (&moved.other_end, &row.change) {
            (
                OtherEnd::Local(guards),
                LoggedChange::Renamed { from: path, .. }
                | LoggedChange::Exchanged { with: path, .. },
            ) => {
                let there = self.end(path, guards)?;
                let relation = there.relation;
                (Some(there), Some(relation))
            }
            (OtherEnd::Remote(path), _) => (None, Some(self.scope.relation(path))),
            _ => (None, None),
        };
        let is_passed = here.relation.is_on_the_way();
        let ends = if there.as_ref().is_some_and(|it| it.relation.is_on_the_way())
            || is_passed && (is_source || exchanged.is_some())
        {
            Some(WatchEnd::Renamed)
        } else {
            (is_passed && kind == Kind::Dir).then_some(WatchEnd::Replaced)
        };
        if let Some(why) = ends {
            item.boundary = Some(Boundary::Ended(why));
            return Ok(());
        }
        let is_inside = here.relation == Relation::Inside;
        item.pairing = match (is_inside, other_relation, &there) {
            (true, Some(Relation::Inside), None) => Some(match exchanged {
                Some(other) => Pairing::Exchange(id.min(other)),
                None if is_source => Pairing::Source(id),
                None => Pairing::Target(id),
            }),
            (true, Some(Relation::Inside) | None, _) => None,
            (true, Some(_), _) => (!is_source).then_some(Pairing::Arrival),
            (false, Some(Relation::Inside), Some(_)) => exchanged.map(|_| Pairing::Arrival),
            (false, ..) => None,
        };
        item.change = match there.filter(|there| there.shown.is_some()) {
            None if is_source => here.change(id, EventKind::Remove),
            None => here.change(id, arrival(kind)),
            Some(there) if here.shown.is_none() => match exchanged.zip(moved.other_kind) {
                Some((other, kind)) => there.change(other, arrival(kind)),
                None => there.change(id, EventKind::Remove),
            },
            Some(there) => there.shown.and_then(|from| {
                let exchange = exchanged.is_some();
                here.change(
                    id,
                    EventKind::Rename {
                        from,
                        kind,
                        exchange,
                    },
                )
            }),
        };
        Ok(())
    }

    /// Places a path of a row, which is below the shard's root.
    fn end(&self, path: &str, guards: &[Guard]) -> Result<End> {
        let path = match path {
            "" => self.prefix.to_owned(),
            _ => [self.prefix, "/", path].concat(),
        };
        let relation = self.scope.relation(&path);
        let is_covered = matches!(relation, Relation::Same | Relation::Inside);
        let path = if !is_covered {
            None
        } else if path.is_empty() {
            Some(DfsPath::root())
        } else {
            DfsPath::try_from(path).ok()
        };
        let shown = match path {
            Some(path) if self.access.shows(&path, guards)? => Some(path),
            _ => None,
        };
        Ok(End { relation, shown })
    }
}
