//! Pure: whether a user may watch a path, and which changes that user is shown.
//!
//! A change is shown if the user could find its path by listing, with the modes and POSIX ACLs as of the
//! change and the bucket documents of now.

use crate::read::decisions::RECORD_STEPS;
use crate::read::{self, UserView, dir_record};
use crate::schema::history::{Guard, LoggedObject};
use crate::schema::keys;
use crate::schema::records::{Entry, Header, decode};
use dfs_access::{Action, Ancestors, DirSettings, Permissions, Principal, READ, SEARCH, Subject};
use dfs_core::error::{Reason, Result, WatchEnd};
use dfs_core::types::{DfsPath, FileId, KeyAction};
use dfs_proto::watch::ObjectChange;
use dfs_store::KeyspaceRead;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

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

/// One user's access to the changes of one shard.
pub(super) struct WatchAccess<'a> {
    pub seen: UserView<'a>,
    header: &'a Header,
    watched: &'a DfsPath,
    /// The part of the watched path that this shard knows is closed now, so it shows no change.
    is_closed: Cell<bool>,
    /// For each directory, the guards of its previous change and whether that was shown.
    verdicts: RefCell<BTreeMap<DfsPath, (Vec<Guard>, bool)>>,
}

impl<'a> WatchAccess<'a> {
    pub fn new(
        view: &'a dyn KeyspaceRead,
        user: &'a Principal,
        header: &'a Header,
        watched: &'a DfsPath,
    ) -> WatchAccess<'a> {
        WatchAccess {
            seen: UserView::new(view, user),
            header,
            watched,
            is_closed: Cell::new(false),
            verdicts: RefCell::default(),
        }
    }

    /// Checks that the user may watch now, as far as this shard can tell, and passes the ids of its own
    /// directories on the way to `visit`.
    pub fn authorize(&self, visit: impl FnMut(FileId)) -> Result<WatchedEntry> {
        let mut dirs = Ancestors::default();
        let mut found = WatchedEntry::Elsewhere;
        if !read::is_removed(self.seen.view)? {
            found = self.descend(self.watched, &mut dirs, visit)?;
        }
        let depth = self.watched.depth();
        let path = self.watched.as_str();
        if dirs.count > depth {
            dirs.count = depth;
            dirs.restricted.retain(|(at, _)| *at < depth);
            // Its own documents are among the buckets already.
            let subject = Subject::Dir(&dirs.parent, &DirSettings::default());
            self.seen.at(path, &dirs).ensure(Action::List, subject)?;
        } else if found == WatchedEntry::Elsewhere {
            // Another shard may have a bucket that opens the path.
            self.seen
                .at(path, &Ancestors::default())
                .ensure(Action::Lookup, Subject::Name)?;
            self.is_closed.set(
                !self
                    .seen
                    .at(path, &dirs)
                    .may(Action::Lookup, Subject::Name)?,
            );
        } else {
            self.seen
                .at(path, &dirs)
                .ensure(Action::Lookup, Subject::Name)?;
        }
        Ok(found)
    }

    /// Returns whether the user is shown a change at or below the watched path.
    ///
    /// # Errors
    /// `history_gone` if that depends on the documents of a bucket that is no longer there.
    pub fn shows(&self, path: &DfsPath, guards: &[Guard]) -> Result<bool> {
        let Some(dir) = path.parent().filter(|_| path != self.watched) else {
            if self.is_closed.get() {
                return Ok(false);
            }
            let (dirs, _) = self.ancestors_of(path, guards)?;
            let access = self.seen.at(path.as_str(), &dirs);
            return Ok(access.may(Action::Lookup, Subject::Name)?
                || access.may(Action::List, Subject::DirName)?);
        };
        if let Some((known, is_shown)) = self.verdicts.borrow().get(&dir)
            && known == guards
        {
            return Ok(*is_shown);
        }
        let (dirs, present) = self.ancestors_of(&dir, guards)?;
        let is_shown =
            !self.is_closed.get() && self.seen.may_list_from(self.watched, &dir, &dirs)?;
        let user = self.seen.user;
        // Its owner and administrators could have removed its policy.
        let mut gone = guards
            .iter()
            .filter(|it| it.has_rules && usize::from(it.depth) >= present);
        let unknown = gone.find(|it| !user.admin && it.permissions.uid != user.uid);
        if unknown.is_some_and(|it| is_shown || usize::from(it.depth) <= self.watched.depth()) {
            return Err(Reason::Watch(WatchEnd::Trimmed).into());
        }
        self.verdicts
            .borrow_mut()
            .insert(dir, (guards.to_vec(), is_shown));
        Ok(is_shown)
    }

    /// Returns what the user may know of an object. As in a listing, its digest is for its readers.
    pub fn shown_object(&self, logged: &LoggedObject) -> ObjectChange {
        let user = self.seen.user;
        let is_in_scope =
            (user.scope.as_ref()).is_none_or(|it| it.actions.contains(KeyAction::Read));
        let is_open = (logged.permissions.as_ref()).is_none_or(|it| it.admit(user, READ));
        let could_list = |before: &Permissions| before.admit(user, READ | SEARCH);
        if logged.change == ObjectChange::Tree
            && logged.permissions.as_ref().is_some_and(could_list)
        {
            return ObjectChange::None;
        }
        let mut change = logged.change.clone();
        if let ObjectChange::Put(object) = &mut change
            && !(is_in_scope && (user.admin || is_open))
        {
            object.etag = None;
            object.checksum = None;
            object.version = None;
        }
        change
    }

    /// Returns the ancestors of a change in a directory, and how many of them the shard has now.
    fn ancestors_of(&self, dir: &DfsPath, guards: &[Guard]) -> Result<(Ancestors, usize)> {
        let mut dirs = Ancestors::default();
        self.descend(dir, &mut dirs, |_| {})?;
        let present = std::mem::replace(&mut dirs.count, dir.depth() + 1);
        self.seen.steps.charge(2 * RECORD_STEPS * present as u64);
        dirs.restricted = guards
            .iter()
            .map(|it| (it.depth.into(), it.permissions.clone()))
            .collect();
        Ok((dirs, present))
    }

    /// Enters the directories of a path, including the last, as far as this shard knows them. Unlike
    /// the walk of a read, it ignores intents, and the path may be above the shard.
    fn descend(
        &self,
        path: &DfsPath,
        dirs: &mut Ancestors,
        mut visit: impl FnMut(FileId),
    ) -> Result<WatchedEntry> {
        let view = self.seen.view;
        let mut names = path.names().peekable();
        for step in read::parent_link(view)?.map_or(Vec::new(), |link| link.dirs) {
            dirs.enter(step.within.permissions, &step.within.settings);
            if names.next() != Some(step.name) {
                return Ok(WatchedEntry::Elsewhere);
            }
        }
        let mut dir = self.header.root;
        loop {
            let record = dir_record(view, dir)?;
            dirs.enter(Permissions::from(&record.attrs), &record.settings);
            visit(record.attrs.id);
            let Some(name) = names.next() else {
                return Ok(match record.stats.junctions {
                    0 => WatchedEntry::Plain,
                    _ => WatchedEntry::WithJunctions,
                });
            };
            let entry = view.get(&keys::entry(dir, &name))?;
            match entry.map(|entry| decode(&entry)).transpose()? {
                Some(Entry::Dir { inode, .. }) => dir = inode,
                Some(Entry::Junction { .. }) => return Ok(WatchedEntry::Elsewhere),
                Some(Entry::File { .. }) if names.peek().is_none() => {
                    return Ok(WatchedEntry::Plain);
                }
                None if !read::owns_name(view, self.header, dir, &name)? => {
                    return Ok(WatchedEntry::Elsewhere);
                }
                Some(Entry::File { .. }) | None => return Ok(WatchedEntry::Missing),
            }
        }
    }
}
