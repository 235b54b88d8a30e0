//! Pure: visits an entry and all below it in its shard, with what an access decision needs.

use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry};
use crate::state::caller::Caller;
use crate::state::permission::{self, STEPS_PER_UNIT};
use crate::state::subtree::DirRow;
use crate::state::write_batch::WriteBatch;
use crate::versioning::chain::VersionChain;
use crate::versioning::rights;
use dfs_access::policy::Values;
use dfs_access::{Action, Ancestors, Details, Subject, Target, Verdict};
use dfs_core::error::Result;
use dfs_core::limits::REQUEST_WORK_MAX;
use dfs_core::types::Kind;
use std::rc::Rc;

/// The work of one walk: about 10,000 files. A rename makes up to three. The walk counts for itself,
/// because what the budget charges depends on the other operations of the request.
const WORK_MAX: u64 = REQUEST_WORK_MAX / 8;
/// Reading a row, a directory or a version.
const RECORD_COST: u64 = 32;
/// A decision, apart from policies and ancestors.
const DECISION_COST: u64 = 4;

/// A walk that ends early once it has done too much work.
pub(super) struct Walk {
    /// Entries that still share the path of their parent, each with the rest of its own.
    pending: Vec<(Visited, String)>,
    work: u64,
}

/// An entry, a marker row, or a deletion that can still be undeleted.
pub(super) struct Visited {
    pub entry: Entry,
    pub path: Rc<str>,
    pub ancestors: Rc<Ancestors>,
    /// It or an ancestor is in the trash.
    pub is_removed: bool,
}

impl Walk {
    /// Starts at an entry with this absolute path.
    pub fn new(entry: &Entry, path: &str, ancestors: &Ancestors) -> Walk {
        let top = Visited {
            entry: entry.clone(),
            path: path.into(),
            ancestors: Rc::new(ancestors.clone()),
            is_removed: false,
        };
        Walk {
            pending: vec![(top, String::new())],
            work: 0,
        }
    }

    /// Returns whether the walk has left something out.
    pub fn is_exhausted(&self) -> bool {
        self.work > WORK_MAX
    }

    /// Returns the next entry. If it is a directory, the walk goes on in it if `enters` says so, which
    /// also gets the ancestors of its entries.
    pub fn next(
        &mut self,
        batch: &mut WriteBatch<'_>,
        enters: fn(&DirRecord, &Ancestors) -> bool,
    ) -> Result<Option<Visited>> {
        let Some((mut visited, rest)) = self.pending.pop().filter(|_| !self.is_exhausted()) else {
            return Ok(None);
        };
        visited.path = [&*visited.path, &rest].concat().into();
        if let Entry::Dir { inode, .. } = visited.entry {
            let record = batch.dir(inode)?;
            let mut inside = Ancestors::clone(&visited.ancestors);
            inside.enter((&record.attrs).into(), &record.settings);
            self.work += 3 * RECORD_COST + inside.restricted.len() as u64;
            if enters(record, &inside) {
                self.read_rows(batch, &visited, &Rc::new(inside))?;
            }
        }
        Ok(Some(visited))
    }

    fn read_rows(
        &mut self,
        batch: &WriteBatch<'_>,
        dir: &Visited,
        inside: &Rc<Ancestors>,
    ) -> Result<()> {
        for table in [keys::ENTRIES, keys::DELETED] {
            let rows = keys::rows_of(table, dir.entry.inode());
            batch.scan(&rows, keys::after(&rows).as_deref(), &mut |key, raw| {
                self.work += RECORD_COST;
                let (is_removed, entry) = match DirRow::decode(key, raw)? {
                    DirRow::Entry(entry) => (false, entry),
                    DirRow::Deleted(row) if row.due > batch.header().time && !row.is_hidden() => {
                        (!row.is_marker(), row.entry)
                    }
                    _ => return Ok(!self.is_exhausted()),
                };
                let below = Visited {
                    entry,
                    path: dir.path.clone(),
                    ancestors: inside.clone(),
                    is_removed: is_removed || dir.is_removed,
                };
                self.pending
                    .push((below, format!("/{}", keys::name_of(key)?)));
                Ok(!self.is_exhausted())
            })?;
        }
        Ok(())
    }

    /// Returns the first of the `actions` that the caller may not take on a directory, or on a version of
    /// a file to which it applies. A junction passes.
    pub fn first_denied(
        &mut self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        visited: &Visited,
        actions: &[Action],
    ) -> Result<Option<(Action, Verdict)>> {
        if let Entry::Dir { inode, .. } = visited.entry {
            let dir = batch.dir(inode)?.inherited();
            let subject = Subject::Dir(&dir.permissions, &dir.settings);
            return self.denied_on(batch, caller, visited, subject, actions);
        }
        let Some(chain) = VersionChain::of(visited.entry.clone()) else {
            return Ok(None);
        };
        let mut denied = self.denied_on(
            batch,
            caller,
            visited,
            Subject::File(&chain.latest),
            actions,
        )?;
        let needs_history =
            actions.contains(&Action::ReadVersion) || actions.contains(&Action::Erase);
        let mut guard = chain.latest.clone();
        for number in chain.numbers().skip(1) {
            if !needs_history || denied.is_some() || self.is_exhausted() {
                break;
            }
            self.work += RECORD_COST;
            let file = &chain.read(batch, number)?;
            if file.attrs.id != guard.attrs.id {
                guard = file.clone();
            }
            let subject = Subject::OldVersion {
                file,
                guard: &guard,
            };
            denied = self.denied_on(batch, caller, visited, subject, actions)?;
        }
        Ok(denied)
    }

    fn denied_on(
        &mut self,
        batch: &WriteBatch<'_>,
        caller: &Caller<'_>,
        visited: &Visited,
        subject: Subject<'_>,
        actions: &[Action],
    ) -> Result<Option<(Action, Verdict)>> {
        let target = Target {
            details: Details {
                values: Values::CHECKED_ELSEWHERE,
                ..rights::implied_details()
            },
            ..Target::new(&visited.path, &visited.ancestors, subject)
        };
        for &action in actions.iter().filter(|it| applies(**it, subject)) {
            let verdict = self.decide(batch, caller, action, target)?;
            // Without versioning, a user who may move a file can take it to where it may be purged.
            let is_free = action == Action::Erase && visited.ancestors.custodian.is_none();
            if rights::is_forbidden(verdict) || !verdict.is_allowed() && !is_free {
                return Ok(Some((action, verdict)));
            }
        }
        Ok(None)
    }

    /// Decides an action, and counts the work.
    pub fn decide(
        &mut self,
        batch: &WriteBatch<'_>,
        caller: &Caller<'_>,
        action: Action,
        target: Target<'_>,
    ) -> Result<Verdict> {
        let cost = DECISION_COST + target.ancestors.restricted.len() as u64;
        batch.charge(cost)?;
        let verdict = permission::verdict_on(batch, caller, action, target)?;
        self.work += cost + verdict.steps / STEPS_PER_UNIT;
        Ok(verdict)
    }
}

fn applies(action: Action, subject: Subject<'_>) -> bool {
    use Action as A;
    match subject {
        _ if subject
            .file()
            .is_some_and(|it| it.kind() == Kind::DeleteMarker) =>
        {
            action == A::Erase
        }
        Subject::File(_) => !matches!(action, A::List | A::ReadVersion),
        Subject::OldVersion { .. } => matches!(action, A::ReadVersion | A::Erase),
        _ => matches!(action, A::List | A::Write | A::Delete | A::SetPermissions),
    }
}
