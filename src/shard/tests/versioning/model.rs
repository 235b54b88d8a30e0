//! A versioned tree as a map from keys to lists of versions. All users may write everything in it.
//!
//! A change notes every rule that it breaks, and the shard may name any of them. The caller discards
//! a model that has broken one.

use super::steps::{Change, Place, Term, User, VersionChange};
use crate::tests::content_support::chunks;
use dfs_core::types::{ETag, Extent, RetentionMode, Versioning};
use std::collections::{BTreeMap, BTreeSet};

/// A class of rejections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    Retained,
    Permission,
    ReadOnly,
    NoObjectLock,
    MustCopy,
    NotEmpty,
    /// Something is missing, in the way, or of another kind.
    Namespace,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Retention {
    pub mode: RetentionMode,
    pub date: i64,
    end: i64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    /// The shard chooses it; `None` until the comparison has looked it up.
    pub etag: Option<ETag>,
    pub is_null: bool,
    /// `None`: a delete marker.
    pub content: Option<Vec<Extent>>,
    pub tag: Option<String>,
    pub owner: User,
    author: User,
    pub retention: Option<Retention>,
    pub is_held: bool,
    is_held_by_admin: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Dir {
    /// It is not implicit.
    pub is_key: bool,
}

#[derive(Clone, Debug)]
pub struct Model {
    pub state: Versioning,
    /// Newest first; never empty.
    pub names: BTreeMap<String, Vec<Version>>,
    pub dirs: BTreeMap<String, Dir>,
    /// The directories that were removed, for as long as there are names below them.
    pub hidden: BTreeMap<String, Dir>,
    /// The directories that are shards. Only a node would merge them to hide them.
    pub shard_roots: BTreeSet<String>,
    /// The true time, and the error of the leaders' clocks.
    pub now: i64,
    pub clock_error: i64,
    /// The user of the next change, and a number that makes its content unique.
    pub user: User,
    pub serial: u64,
    pub broken: Vec<Rule>,
}

fn parent(key: &str) -> Option<&str> {
    key.rsplit_once('/').map(|(dir, _)| dir)
}

pub fn is_below(key: &str, dir: &str) -> bool {
    key.strip_prefix(dir)
        .is_some_and(|rest| rest.starts_with('/'))
}

impl Model {
    pub fn new(now: i64) -> Model {
        Model {
            state: Versioning::Enabled,
            names: BTreeMap::new(),
            dirs: BTreeMap::new(),
            hidden: BTreeMap::new(),
            shard_roots: BTreeSet::new(),
            now,
            clock_error: 0,
            user: User::Ann,
            serial: 0,
            broken: Vec::new(),
        }
    }

    pub fn versions(&self, key: &str) -> &[Version] {
        self.names.get(key).map_or(&[], Vec::as_slice)
    }

    pub fn file(&self, key: &str) -> Option<&Version> {
        self.versions(key).first().filter(|it| it.content.is_some())
    }

    pub fn is_dir(&self, key: &str) -> bool {
        self.dirs.contains_key(key)
    }

    fn exists(&self, key: &str) -> bool {
        self.is_dir(key) || self.file(key).is_some()
    }

    fn has_history(&self, dir: &str) -> bool {
        self.names.keys().any(|key| is_below(key, dir))
    }

    fn is_empty(&self, dir: &str) -> bool {
        let mut all = self.names.keys().chain(self.dirs.keys());
        let has_entries = all.any(|key| is_below(key, dir) && self.exists(key));
        !(has_entries || self.shard_roots.contains(dir) && self.has_history(dir))
    }

    /// Brings back the hidden directories above a key.
    fn reveal_above(&mut self, key: &str) {
        for dir in std::iter::successors(parent(key), |dir| parent(dir)) {
            self.reveal(dir);
        }
    }

    fn reveal(&mut self, key: &str) {
        if let Some(dir) = self.hidden.remove(key) {
            self.mkdir(key, dir.is_key);
        }
    }

    pub fn active(&self, version: &Version) -> Option<Retention> {
        version
            .retention
            .filter(|it| self.now < it.end || self.now + self.clock_error < it.date)
    }

    pub fn is_locked(&self, version: &Version) -> bool {
        version.is_held || self.active(version).is_some()
    }

    /// Returns the names whose versions an entry takes along. A directory leaves those of its own.
    fn names_in(&self, key: &str) -> Vec<String> {
        if self.is_dir(key) {
            self.names
                .keys()
                .filter(|it| is_below(it, key))
                .cloned()
                .collect()
        } else {
            vec![key.to_owned()]
        }
    }

    fn acts_as(&self, owner: User) -> bool {
        self.user == owner || self.user == User::Admin
    }

    fn may_erase(&self, version: &Version) -> bool {
        self.acts_as(User::Ann)
            || self.acts_as(version.owner)
            || version.content.is_none() && self.acts_as(version.author)
    }

    fn require(&mut self, holds: bool, rule: Rule) {
        self.broken.extend((!holds).then_some(rule));
    }

    pub fn apply(&mut self, key: &str, change: Change) {
        self.change(key, change);
        let mut hidden = std::mem::take(&mut self.hidden);
        hidden.retain(|dir, _| !self.is_dir(dir) && self.has_history(dir));
        self.hidden = hidden;
    }

    fn change(&mut self, key: &str, change: Change) {
        let is_suspended = self.state == Versioning::Suspended;
        if let Change::Write { is_posix: true, .. } | Change::Remove { is_posix: true } = change {
            self.require(self.state.default_retention().is_none(), Rule::ReadOnly);
        }
        if let Some(dir) = parent(key).filter(|dir| !self.is_dir(dir)) {
            match change {
                Change::Delete | Change::Version(..) | Change::Purge | Change::Undelete
                    if self.hidden.contains_key(dir) => {}
                Change::Delete if self.exists(dir) => return,
                Change::Put(..) | Change::Delete | Change::Mkdir => self.mkdir(dir, false),
                _ => return self.broken.push(Rule::Namespace),
            }
        }
        match change {
            Change::Put(term, is_held) => {
                let text = self.serial.to_string();
                let content = vec![Extent::Inline(text.clone().into())];
                self.write(key, content, term, is_held).tag = Some(text);
            }
            Change::Write { appends, .. } => {
                let kept = self
                    .file(key)
                    .filter(|_| appends)
                    .and_then(|it| it.content.clone());
                let content = [
                    kept.unwrap_or_default(),
                    chunks(self.serial..self.serial + 1),
                ];
                self.write(key, content.concat(), None, false);
            }
            Change::Mkdir => self.mkdir(key, true),
            Change::Delete if self.is_dir(key) => {}
            Change::Delete => self.push(key, None, is_suspended),
            Change::Remove { .. } if self.is_dir(key) => {
                self.require(self.is_empty(key), Rule::NotEmpty);
                self.hidden.extend(self.dirs.remove_entry(key));
            }
            Change::Remove { .. } => {
                self.require(self.exists(key), Rule::Namespace);
                self.push(key, None, false);
            }
            Change::Purge => self.purge(key),
            Change::Undelete => self.undelete(key),
            Change::Rename(to) => self.rename(key, to, false),
            Change::Exchange(with) => self.rename(key, with, true),
            Change::Rewrite => {
                self.require(self.user == User::Admin, Rule::Permission);
                self.require(!self.is_locked(&self.versions(key)[0]), Rule::Retained);
            }
            Change::Version(at, change) => {
                self.change_version(key, at % self.versions(key).len(), change)
            }
        }
    }

    fn undelete(&mut self, key: &str) {
        let markers = self
            .versions(key)
            .iter()
            .position(|it| it.content.is_some());
        if markers.is_none() && self.hidden.contains_key(key) {
            self.reveal_above(key);
            return self.reveal(key);
        }
        self.require(markers.is_some() && !self.exists(key), Rule::Namespace);
        for _ in 0..markers.unwrap_or(0) {
            self.erase(key, 0, false);
        }
    }

    fn mkdir(&mut self, key: &str, is_key: bool) {
        self.require(self.file(key).is_none(), Rule::Namespace);
        self.dirs.insert(key.into(), Dir { is_key });
    }

    fn push(&mut self, key: &str, content: Option<Vec<Extent>>, is_null: bool) {
        let previous = if content.is_some() {
            self.file(key)
        } else {
            self.versions(key).first()
        };
        let new = Version {
            etag: None,
            is_null,
            tag: previous
                .filter(|_| content.is_some())
                .and_then(|it| it.tag.clone()),
            content,
            owner: previous.map_or(self.user, |it| it.owner),
            author: self.user,
            retention: None,
            is_held: false,
            is_held_by_admin: false,
        };
        let mut versions = self.names.remove(key).unwrap_or_default();
        versions.retain_mut(|old| {
            let is_replaced = is_null && std::mem::take(&mut old.is_null);
            !is_replaced || old.author != self.user && !self.may_erase(old)
        });
        versions.insert(0, new);
        self.names.insert(key.into(), versions);
    }

    fn version_mut(&mut self, key: &str, at: usize) -> &mut Version {
        &mut self.names.get_mut(key).unwrap()[at]
    }

    fn start(&self, (mode, ms): Term, clock_error: i64) -> Retention {
        let end = self.now + ms as i64;
        Retention {
            mode,
            date: end + clock_error,
            end,
        }
    }

    fn write(
        &mut self,
        key: &str,
        content: Vec<Extent>,
        term: Option<Term>,
        is_held: bool,
    ) -> &mut Version {
        self.require(!self.is_dir(key), Rule::Namespace);
        self.require(
            self.state.has_object_lock() || term.is_none() && !is_held,
            Rule::NoObjectLock,
        );
        let default = self
            .state
            .default_retention()
            .map(|it| (it.mode, it.duration_ms));
        let is_weaker = term
            .zip(default)
            .is_some_and(|(own, default)| own.0 < default.0 || own.1 < default.1);
        self.require(!is_weaker || self.acts_as(User::Ann), Rule::Permission);
        let default = default.map(|it| self.start(it, self.clock_error));
        let retention = term.map(|it| self.start(it, 0)).or(default);
        self.push(key, Some(content), self.state == Versioning::Suspended);
        let is_admin = self.user == User::Admin;
        let new = self.version_mut(key, 0);
        new.is_held_by_admin = is_held && is_admin;
        new.retention = retention;
        new.is_held = is_held;
        new
    }

    /// Takes an entry and all below it out of the model. Their keys become relative to it.
    fn detach(&mut self, key: &str) -> Model {
        let mut taken = Model::new(0);
        for name in self.names_in(key) {
            if let Some(versions) = self.names.remove(&name) {
                self.require(
                    !versions.iter().any(|it| self.is_locked(it)),
                    Rule::Retained,
                );
                taken.names.insert(name[key.len()..].into(), versions);
            }
        }
        for (name, dir) in self
            .dirs
            .extract_if(.., |name, _| name == key || is_below(name, key))
        {
            taken.dirs.insert(name[key.len()..].into(), dir);
        }
        if !taken.dirs.is_empty() {
            for (name, dir) in self.hidden.extract_if(.., |name, _| is_below(name, key)) {
                taken.hidden.insert(name[key.len()..].into(), dir);
            }
            let roots = self
                .shard_roots
                .iter()
                .filter(|it| *it == key || is_below(it, key));
            taken.shard_roots = roots.map(|root| root[key.len()..].into()).collect();
        }
        taken
    }

    fn attach(&mut self, key: &str, taken: Model) {
        for rest in taken.shard_roots {
            self.require(!self.has_history(&format!("{key}{rest}")), Rule::MustCopy);
        }
        for (rest, dir) in taken.hidden {
            self.hidden.insert(format!("{key}{rest}"), dir);
        }
        for (rest, versions) in taken.names {
            let replaced = self.names.insert(format!("{key}{rest}"), versions);
            self.require(replaced.is_none(), Rule::MustCopy);
        }
        for (rest, dir) in taken.dirs {
            self.dirs.insert(format!("{key}{rest}"), dir);
        }
    }

    fn purge(&mut self, key: &str) {
        // The comparison lets only the administrator purge a directory.
        let may = self.versions(key).iter().all(|it| self.may_erase(it));
        self.require(may, Rule::Permission);
        self.require(
            self.is_dir(key) || self.names.contains_key(key) || self.hidden.contains_key(key),
            Rule::Namespace,
        );
        if self.hidden.contains_key(key) {
            let below = Vec::from_iter(self.names.extract_if(.., |name, _| is_below(name, key)));
            for version in below.iter().flat_map(|(_, versions)| versions) {
                self.require(!self.is_locked(version), Rule::Retained);
            }
        }
        self.detach(key);
    }

    fn rename(&mut self, from: &str, to: &str, is_exchange: bool) {
        let has_place = parent(to).is_none_or(|dir| self.is_dir(dir)) && !is_below(to, from);
        self.require(self.exists(from) && has_place, Rule::Namespace);
        if from == to {
            return;
        }
        if is_exchange {
            self.require(self.exists(to) && !is_below(from, to), Rule::Namespace);
            for end in [from, to] {
                self.require(
                    !self.is_dir(end) || self.versions(end).is_empty(),
                    Rule::MustCopy,
                );
            }
        } else if self.exists(to) {
            self.require(self.is_dir(from) == self.is_dir(to), Rule::Namespace);
            self.require(self.is_empty(to), Rule::NotEmpty);
        }
        for end in [from].into_iter().chain(is_exchange.then_some(to)) {
            let may = self
                .versions(end)
                .iter()
                .all(|it| it.author == self.user || self.may_erase(it));
            self.require(
                may || self.is_dir(end) || parent(from) == parent(to),
                Rule::MustCopy,
            );
        }
        let moved = self.detach(from);
        if is_exchange {
            let other = self.detach(to);
            self.attach(from, other);
        }
        self.attach(to, moved);
    }

    fn end_retention(&mut self, version: &Version, bypass: bool) {
        if let Some(active) = self.active(version) {
            self.require(
                bypass && active.mode == RetentionMode::Governance,
                Rule::Retained,
            );
            self.require(self.acts_as(User::Ann), Rule::Permission);
        }
    }

    fn erase(&mut self, key: &str, at: usize, bypass: bool) {
        let version = self.names.get_mut(key).unwrap().remove(at);
        self.names.retain(|_, versions| !versions.is_empty());
        self.require(self.may_erase(&version), Rule::Permission);
        self.require(!version.is_held, Rule::Retained);
        self.end_retention(&version, bypass);
        self.require(
            !self.is_dir(key) || self.file(key).is_none(),
            Rule::Namespace,
        );
        if self.file(key).is_some() {
            self.reveal_above(key);
        }
    }

    fn change_version(&mut self, key: &str, at: usize, change: VersionChange) {
        use VersionChange as C;
        let count = self.versions(key).len();
        let old = self.versions(key)[at].clone();
        let is_marker = old.content.is_none();
        if matches!(change, C::Retain { .. } | C::Hold(_)) {
            self.require(self.state.has_object_lock(), Rule::NoObjectLock);
            self.require(
                self.acts_as(User::Ann) || self.acts_as(old.owner),
                Rule::Permission,
            );
        }
        self.require(
            !is_marker || matches!(change, C::Erase { .. } | C::Expire(..)),
            Rule::Namespace,
        );
        match change {
            C::Erase { bypass } => self.erase(key, at, bypass),
            C::Expire(Place::Current, false) if at == 0 && !is_marker => {
                self.apply(key, Change::Delete)
            }
            C::Expire(Place::LoneMarker, false) if count == 1 && is_marker => {
                self.erase(key, at, false)
            }
            C::Expire(Place::Behind(newer, min), false)
                if newer % count < at && at > min as usize =>
            {
                self.erase(key, at, false)
            }
            C::Expire(..) => {}
            C::Retain { term, bypass } => {
                let mut new = term.map(|it| self.start(it, 0));
                match (old.retention, &mut new) {
                    (Some(old), Some(new)) if new.mode == old.mode && new.date >= old.date => {
                        new.end = new.end.max(old.end)
                    }
                    _ => self.end_retention(&old, bypass),
                }
                self.version_mut(key, at).retention = new;
            }
            C::Hold(is_held) => {
                self.require(
                    is_held || !old.is_held || self.acts_as(User::Ann),
                    Rule::Permission,
                );
                let is_admin = self.user == User::Admin;
                self.require(
                    is_held || !old.is_held_by_admin || is_admin,
                    Rule::Permission,
                );
                let version = self.version_mut(key, at);
                version.is_held = is_held;
                version.is_held_by_admin = is_held && (is_admin || old.is_held_by_admin);
            }
            C::Tag(text) => self.version_mut(key, at).tag = text.map(String::from),
        }
    }
}
