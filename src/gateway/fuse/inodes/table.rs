//! Pure: the parent and name of each file that the kernel remembers, and the node ids of files.
//!
//! A file's node id is its file id, except that the mounted directory is inode 1, and that a file
//! whose inode was retired has an alias. A file that was moved by a copy has the node ids of its
//! source as aliases.

use super::snapshots::is_in_snapshots;
use crate::attr::Stat;
use dfs_client::types::{DfsPath, FileId, Name};
use dfs_client::{Reason, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

/// The node id of the mounted directory, fixed by FUSE.
pub(super) const ROOT_INODE: u64 = 1;
/// The first alias. Neither the cluster's file ids nor those of `snapshots` get this far.
const FIRST_ALIAS: u64 = 1 << 63;
/// No file has this id. It is the parent of those that have lost their names.
const NO_FILE: FileId = FileId(0);

/// A directory and a name in it.
pub(super) type Place = (FileId, Name);

/// Invariants:
/// 1. Following the parents of an inode ends at the root or at an inode without a name.
/// 2. An inode exists exactly while it has references. The root has no inode.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Table {
    root: FileId,
    root_path: DfsPath,
    /// Not a hash map, which would need three times its size while it doubles, and never shrinks.
    inodes: BTreeMap<FileId, Inode>,
    aliases: HashMap<u64, Alias>,
    /// The alias that lookups of a file return.
    current: HashMap<FileId, u64>,
    next_alias: u64,
    next_serial: u32,
    /// The last attributes of removed entries, for `fstat` of a directory or FIFO that is still open.
    removed: HashMap<FileId, Stat>,
    /// Inodes that another client has moved, each with its former path, and the time until which the
    /// kernel may still reach it there.
    displaced: HashMap<FileId, (DfsPath, Duration)>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Inode {
    parent: FileId,
    name: Name,
    /// The kernel's lookups of all its node ids, its children in this table, and holds.
    references: u64,
    /// Differs each time that a file enters the table.
    serial: u32,
}

#[derive(Clone, Serialize, Deserialize)]
struct Alias {
    file: FileId,
    lookups: u64,
}

impl Table {
    pub fn new(root: FileId, root_path: DfsPath) -> Table {
        Table {
            root,
            root_path,
            inodes: BTreeMap::new(),
            aliases: HashMap::new(),
            current: HashMap::new(),
            next_alias: FIRST_ALIAS,
            next_serial: 0,
            removed: HashMap::new(),
            displaced: HashMap::new(),
        }
    }

    // --- node ids ---

    pub fn file_id(&self, inode: u64) -> FileId {
        match inode {
            ROOT_INODE => self.root,
            FIRST_ALIAS.. => self.aliases.get(&inode).map_or(NO_FILE, |alias| alias.file),
            _ => self
                .aliases
                .get(&inode)
                .map_or(FileId(inode), |alias| alias.file),
        }
    }

    pub fn inode_of(&self, id: FileId) -> u64 {
        if id == self.root {
            ROOT_INODE
        } else {
            self.current.get(&id).copied().unwrap_or(id.0)
        }
    }

    /// Returns a number that stays the same while the kernel remembers a file, and then changes.
    pub fn serial(&self, id: FileId) -> u32 {
        self.inodes.get(&id).map_or(0, |inode| inode.serial)
    }

    /// Gives a file a new alias, unless lookups already return another node id than `inode`.
    pub fn retire(&mut self, inode: u64) {
        let file = self.file_id(inode);
        if self.inode_of(file) == inode && self.inodes.contains_key(&file) {
            self.add_alias(file);
            self.drop_unused_alias(inode);
        }
    }

    fn add_alias(&mut self, file: FileId) {
        let lookups = 0;
        self.aliases
            .insert(self.next_alias, Alias { file, lookups });
        self.current.insert(file, self.next_alias);
        self.next_alias += 1;
    }

    /// Makes lookups of a file return its own id, unless that is the node id of its copy.
    pub fn use_own_id(&mut self, file: FileId) {
        if !self.aliases.contains_key(&file.0)
            && let Some(alias) = self.current.remove(&file)
        {
            self.drop_unused_alias(alias);
        }
    }

    /// Gives the place and all node ids of a file to its copy.
    pub fn transfer(&mut self, source: FileId, copy: FileId) {
        let Some(mut inode) = self.inodes.remove(&source) else {
            return;
        };
        self.removed.remove(&source);
        self.displaced.remove(&source);
        let current = self.current.remove(&source);
        let mut lookups = inode.references;
        if current.is_some() {
            for alias in self
                .aliases
                .values_mut()
                .filter(|alias| alias.file == source)
            {
                alias.file = copy;
                lookups = lookups.saturating_sub(alias.lookups);
            }
        }
        if lookups > 0 {
            self.aliases.insert(
                source.0,
                Alias {
                    file: copy,
                    lookups,
                },
            );
        }
        if let Some(former) = self.current.insert(copy, current.unwrap_or(source.0)) {
            self.drop_unused_alias(former);
        }
        // A lookup may have found the copy already.
        if let Some(found) = self.inodes.remove(&copy) {
            inode.references += found.references;
            self.release(found.parent, 1);
        }
        self.inodes.insert(copy, inode);
    }

    /// Counts a lookup that has found `id` under this name. Returns its node id, and its previous
    /// place if that was another.
    pub fn enter(&mut self, id: FileId, parent: FileId, name: &Name) -> (u64, Option<Place>) {
        let was_removed = self.is_removed(id);
        let previous = self.acquire(id, parent, name);
        if was_removed && !self.is_removed(id) {
            // The file was undeleted. Give it a new node id, because the kernel and the open files
            // treat the old one as removed.
            self.retire(self.inode_of(id));
        }
        if self.file_id(self.inode_of(id)) != id {
            // The file is back, but its copy still has its node id.
            self.add_alias(id);
        }
        let inode = self.inode_of(id);
        if let Some(alias) = self.aliases.get_mut(&inode) {
            alias.lookups += 1;
        }
        (inode, previous)
    }

    /// Counts another lookup of a node id. Returns false if it has no inode.
    pub fn remember(&mut self, inode: u64) -> bool {
        if let Some(alias) = self.aliases.get_mut(&inode) {
            alias.lookups += 1;
        }
        self.hold(self.file_id(inode))
    }

    pub fn forget(&mut self, inode: u64, lookups: u64) {
        let id = self.file_id(inode);
        if let Some(alias) = self.aliases.get_mut(&inode) {
            alias.lookups = alias.lookups.saturating_sub(lookups);
            self.drop_unused_alias(inode);
        }
        self.release(id, lookups);
    }

    fn drop_unused_alias(&mut self, inode: u64) {
        if let Some(alias) = self.aliases.get(&inode)
            && alias.lookups == 0
            && self.inode_of(alias.file) != inode
        {
            self.aliases.remove(&inode);
        }
    }

    // --- references ---

    /// Adds a reference to an inode. Returns false if there is no such inode.
    pub fn hold(&mut self, id: FileId) -> bool {
        let inode = self.inodes.get_mut(&id);
        inode.map(|inode| inode.references += 1).is_some()
    }

    /// Drops references to an inode, and with the last one the inode and its reference to its parent.
    pub fn release(&mut self, mut id: FileId, mut references: u64) {
        while let Some(inode) = self.inodes.get_mut(&id) {
            inode.references = inode.references.saturating_sub(references);
            if inode.references > 0 {
                return;
            }
            let parent = inode.parent;
            self.inodes.remove(&id);
            self.removed.remove(&id);
            self.displaced.remove(&id);
            if let Some(alias) = self.current.remove(&id) {
                self.aliases.remove(&alias);
            }
            id = parent;
            references = 1;
        }
    }

    /// Adds a reference to an inode at this place. Returns its previous place if that was another.
    fn acquire(&mut self, id: FileId, parent: FileId, name: &Name) -> Option<Place> {
        if id == self.root || self.hold(id) {
            return self.relink(id, parent, name);
        }
        let is_known = parent == self.root || self.hold(parent);
        let inode = Inode {
            parent: if is_known { parent } else { NO_FILE },
            name: name.clone(),
            references: 1,
            serial: self.next_serial,
        };
        self.next_serial = self.next_serial.wrapping_add(1);
        self.inodes.insert(id, inode);
        None
    }

    // --- places ---

    /// Moves an inode, if there is one. Returns its previous place if that was another.
    pub fn relink(&mut self, id: FileId, parent: FileId, name: &Name) -> Option<Place> {
        let inode = self.inodes.get(&id)?;
        if (inode.parent, &inode.name) == (parent, name) {
            return None;
        }
        // The parent's own place may be outdated, and below this inode (invariant 1).
        if self.ancestors(parent).any(|above| above == id) {
            return None;
        }
        if parent != self.root && !self.hold(parent) {
            return None;
        }
        self.removed.remove(&id);
        let inode = self.inodes.get_mut(&id)?;
        let old_parent = std::mem::replace(&mut inode.parent, parent);
        let old_name = std::mem::replace(&mut inode.name, name.clone());
        self.release(old_parent, 1);
        (old_parent != NO_FILE).then_some((old_parent, old_name))
    }

    /// Takes an inode's name away. `last` has its attributes, if they are known.
    pub fn unlink(&mut self, id: FileId, last: Option<Stat>) {
        if let Some(inode) = self.inodes.get_mut(&id) {
            let parent = std::mem::replace(&mut inode.parent, NO_FILE);
            self.removed
                .extend(last.map(|last| (id, Stat { nlink: 0, ..last })));
            self.release(parent, 1);
        }
    }

    /// Moves the inodes on `path`, whose names have these `ids` now, and notes them as displaced
    /// `until` then. Returns the places that inodes have left, or `None` if the path does not lead
    /// through the mounted directory. Otherwise the caller must release a reference to the last inode.
    pub fn attach(
        &mut self,
        path: &DfsPath,
        ids: &[FileId],
        until: Duration,
    ) -> Option<Vec<Place>> {
        let root_depth = if self.root == FileId::ROOT {
            0
        } else {
            1 + ids.iter().position(|id| *id == self.root)?
        };
        let mut ancestors = std::iter::successors(Some(path.clone()), DfsPath::parent);
        self.root_path = ancestors.find(|above| above.depth() == root_depth)?;
        let mut parent = self.root;
        let mut left = Vec::new();
        let former = Vec::from_iter(ids.iter().map(|id| self.path(*id).ok()));
        for ((id, name), former) in ids.iter().zip(path.names()).zip(former).skip(root_depth) {
            if let Some(previous) = self.acquire(*id, parent, &name) {
                self.displaced
                    .extend(former.map(|former| (*id, (former, until))));
                left.push(previous);
            }
            parent = *id;
        }
        for id in ids[root_depth..].iter().rev().skip(1) {
            self.release(*id, 1);
        }
        Some(left)
    }

    /// Notes that the kernel may reach a file at a place that it has left, `until` then.
    pub fn displace(&mut self, id: FileId, (dir, name): &Place, until: Duration) {
        let former = self.path(*dir).and_then(|dir| dir.join(name)).ok();
        self.displaced
            .extend(former.map(|path| (id, (path, until))));
    }

    /// Returns the path by which the kernel may still reach a file, if it or an ancestor is displaced.
    pub fn former_path(&mut self, id: FileId, now: Duration) -> Option<DfsPath> {
        if self.displaced.is_empty() {
            return None;
        }
        self.displaced.retain(|_, (_, until)| now < *until);
        let mut id = id;
        let mut names = Vec::new();
        loop {
            if let Some((former, _)) = self.displaced.get(&id) {
                let join = |path: DfsPath, name| path.join(name).ok();
                return names.into_iter().rev().try_fold(former.clone(), join);
            }
            let (parent, name) = self.place(id)?;
            names.push(name);
            id = parent;
        }
    }

    /// Returns whether a file or an ancestor is displaced. None of them is afterwards.
    pub fn take_displaced(&mut self, id: FileId, now: Duration) -> bool {
        let is_displaced = self.former_path(id, now).is_some();
        if is_displaced {
            for above in Vec::from_iter(self.ancestors(id)) {
                self.displaced.remove(&above);
            }
        }
        is_displaced
    }

    /// Returns `None` for the root, and for a file without an inode or a name.
    pub fn place(&self, id: FileId) -> Option<(FileId, &Name)> {
        let inode = self
            .inodes
            .get(&id)
            .filter(|inode| inode.parent != NO_FILE)?;
        Some((inode.parent, &inode.name))
    }

    pub fn is_removed(&self, id: FileId) -> bool {
        (self.inodes.get(&id)).is_some_and(|inode| inode.parent == NO_FILE)
    }

    pub fn last_attrs(&self, id: FileId) -> Option<&Stat> {
        self.removed.get(&id)
    }

    /// Returns the path at which a file was last seen.
    ///
    /// # Errors
    /// `NoSuchEntry` if it or an ancestor has lost its name; `PathTooLong`.
    pub fn path(&self, mut id: FileId) -> Result<DfsPath> {
        let mut names = Vec::new();
        while id != self.root {
            let (parent, name) = self.place(id).ok_or(Reason::NoSuchEntry)?;
            names.push(name.as_str());
            id = parent;
        }
        if names.is_empty() {
            return Ok(self.root_path.clone());
        }
        names.push(self.root_path.as_str().trim_end_matches('/'));
        names.reverse();
        DfsPath::try_from(names.join("/")).map_err(|_| Reason::PathTooLong.at(&self.root_path))
    }

    /// Returns DIR for a file at or below `DIR/.snap`; `None` if DIR is above the mounted directory.
    pub fn live_ancestor(&self, id: FileId) -> Option<FileId> {
        self.ancestors(id).find(|above| !is_in_snapshots(*above))
    }

    /// Records the new path of DIR, for a mounted directory at or below `DIR/.snap`.
    pub fn move_root_below(&mut self, dir: &DfsPath) -> Result<()> {
        if let Some(root) = self.root_path.split_snapshot() {
            let mut names = root.name.iter().chain(&root.below);
            self.root_path = names.try_fold(dir.snapshots_dir()?, |path, name| path.join(name))?;
        }
        Ok(())
    }

    /// Returns a file and the directories above it.
    fn ancestors(&self, id: FileId) -> impl Iterator<Item = FileId> {
        std::iter::successors(Some(id), |id| Some(self.place(*id)?.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ROOT: FileId = FileId(10);
    const NOW: Duration = Duration::ZERO;
    const LATER: Duration = Duration::from_secs(1);

    fn name(text: &str) -> Name {
        Name::parse(text).unwrap()
    }

    fn path(text: &str) -> DfsPath {
        DfsPath::parse(text).unwrap()
    }

    /// `/m` is mounted, and has the directory `a` (11) with the entry `b` (12).
    fn table() -> Table {
        let mut table = Table::new(ROOT, path("/m"));
        table.enter(FileId(11), ROOT, &name("a"));
        table.enter(FileId(12), FileId(11), &name("b"));
        table
    }

    #[test]
    fn a_child_keeps_the_path_of_a_forgotten_parent() {
        let mut table = table();
        table.forget(11, 1);
        assert_eq!(table.path(FileId(12)).unwrap(), path("/m/a/b"));
        table.forget(12, 1);
        assert!(table.inodes.is_empty());
    }

    #[test]
    fn a_retired_inode_keeps_its_file_while_lookups_get_one_alias() {
        let mut table = table();
        table.retire(12);
        let (alias, _) = table.enter(FileId(12), FileId(11), &name("b"));
        table.retire(12);
        assert!(alias >= FIRST_ALIAS);
        assert_eq!(table.inode_of(FileId(12)), alias);
        assert_eq!(
            [12, alias].map(|inode| table.file_id(inode)),
            [FileId(12); 2]
        );
        table.forget(12, 1);
        assert_eq!(table.path(FileId(12)).unwrap(), path("/m/a/b"));
    }

    #[test]
    fn a_copy_has_the_node_ids_of_its_source_until_they_are_forgotten() {
        let mut table = table();
        table.transfer(FileId(12), FileId(13));
        table.transfer(FileId(13), FileId(14));
        assert_eq!(table.enter(FileId(14), ROOT, &name("c")).0, 12);
        let (undeleted, _) = table.enter(FileId(12), FileId(11), &name("b"));
        assert_eq!(
            [12, undeleted].map(|inode| table.file_id(inode)),
            [FileId(14), FileId(12)]
        );
        for inode in [12, undeleted, 12, 11] {
            table.forget(inode, 1);
        }
        assert!(table.inodes.is_empty() && table.aliases.is_empty() && table.current.is_empty());
    }

    #[test]
    fn attaching_follows_the_mounted_directory_and_reports_a_move_once() {
        let mut table = table();
        let ids = [9, 10, 13, 11].map(FileId);
        let left = table.attach(&path("/x/y/new/c"), &ids, LATER).unwrap();
        assert_eq!(left, [(ROOT, name("a"))]);
        assert_eq!(table.path(FileId(12)).unwrap(), path("/x/y/new/c/b"));
        assert_eq!(table.former_path(FileId(12), NOW), Some(path("/x/y/a/b")));
        assert!(table.take_displaced(FileId(12), NOW));
        assert!(!table.take_displaced(FileId(12), NOW));
    }

    #[test]
    fn a_file_outside_the_mounted_directory_is_not_followed() {
        let mut table = table();
        assert_eq!(
            table.attach(&path("/m/a"), &[9, 11].map(FileId), LATER),
            None
        );
    }

    proptest! {
        #[test]
        fn no_sequence_of_replies_makes_a_cycle_or_leaks_an_inode(
            steps in prop::collection::vec((0..7_u8, 11..16_u64, 10..16_u64), 0..60),
        ) {
            let mut table = Table::new(ROOT, path("/m"));
            let mut lookups: Vec<u64> = Vec::new();
            for (action, id, other) in steps {
                let id = FileId(id);
                let other = FileId(other);
                let new_name = name("n");
                match action {
                    0 | 1 if id != other => lookups.push(table.enter(id, other, &new_name).0),
                    2 => drop(table.relink(id, other, &new_name)),
                    3 => table.unlink(id, None),
                    4 => table.retire(table.inode_of(id)),
                    5 if id != other && other != ROOT => {
                        table.attach(&path("/m/x/y"), &[ROOT, other, id], LATER);
                        table.release(id, 1);
                    }
                    6 if !lookups.is_empty() => {
                        table.forget(lookups.swap_remove(id.0 as usize % lookups.len()), 1);
                    }
                    _ => {}
                }
                for inode in &lookups {
                    let id = table.file_id(*inode);
                    prop_assert!(table.inodes.contains_key(&id));
                    prop_assert!(table.ancestors(id).take(10).count() < 10);
                }
            }
            for inode in lookups {
                table.forget(inode, 1);
            }
            prop_assert!(table.inodes.is_empty() && table.displaced.is_empty());
            prop_assert!(table.aliases.is_empty() && table.current.is_empty());
        }
    }
}
