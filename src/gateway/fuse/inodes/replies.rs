//! Builds the entries and attributes that the kernel gets, and records what it then knows.

use super::cache::{Known, LookedUp, MAX_AGE};
use super::state::{Inodes, State};
use super::table::Place;
use crate::attr::{Stat, system_time};
use crate::kernel::{Attr, Entry};
use dfs_client::types::{FileId, Kind, Name};
use fuser::{FileAttr, INodeNo};
use std::time::Duration;

impl Inodes {
    /// See [`ShownPermissions::show`](super::shown::ShownPermissions::show).
    pub fn show_permissions(&self, stat: &Stat) -> Duration {
        if !self.ids.kernel_checks {
            return Duration::ZERO;
        }
        self.shown.lock().show(stat, self.start())
    }

    fn file_attr(&self, stat: &Stat) -> FileAttr {
        FileAttr {
            ctime: system_time(self.ctimes.lock().get(stat)),
            ..self.ids.file_attr(stat)
        }
    }

    /// Returns the reply to a GETATTR or SETATTR. `st_ino` is the file id, whatever the node id.
    pub fn attr(&self, known: &Known) -> Attr {
        self.show_permissions(&known.stat);
        let attr = self.file_attr(&known.stat);
        let ttl = known.ttl;
        Attr { attr, ttl }
    }

    /// Returns the reply for an entry that the mount has just created, and counts a lookup.
    pub fn entry(&self, dir: FileId, name: &Name, known: &Known) -> Entry {
        let entry_ttl = self.locked(|state, now| state.cache.ttl(now, now));
        let known = known.clone();
        self.found_entry(dir, name, &LookedUp { known, entry_ttl })
    }

    /// Returns the reply to a lookup, and counts it.
    pub fn found_entry(&self, dir: FileId, name: &Name, found: &LookedUp) -> Entry {
        let id = found.known.stat.id;
        self.show_permissions(&found.known.stat);
        let mut entry = self.uncounted_entry(found);
        let mut has_moved = false;
        let (inode, previous) = self.locked(|state, now| {
            state.cache.told(dir, name, Some(id), now + entry.entry_ttl);
            has_moved = state.table.place(id) != Some((dir, name));
            let (inode, mut previous) = state.table.enter(id, dir, name);
            let serial = state.table.serial(id);
            entry.generation = state.generations.get(inode, &found.known.stat, serial);
            if found.known.stat.is_linked() {
                let names = state.note_link(id, name);
                previous.take_if(|former| former.0 == dir && names.contains(&former.1));
            } else {
                state.links.remove(&id);
            }
            let State { table, cache, .. } = state;
            // The kernel gives a directory only one name, but a file keeps its former one too.
            if let Some(former) = &previous
                && found.known.stat.kind != Kind::Dir
            {
                let until = cache.name(former.0, &former.1).map(|(_, until)| until);
                table.displace(id, former, until.unwrap_or(now + MAX_AGE));
            }
            (inode, previous)
        });
        self.expire_in_kernel(previous);
        if has_moved {
            self.record_path(id);
        }
        if inode != id.0 {
            // fuser sends one number as both node id and `st_ino`. The next GETATTR corrects that.
            entry.attr.ino = INodeNo(inode);
            entry.attr_ttl = Duration::ZERO;
        }
        entry
    }

    /// Returns an entry of a plain READDIR, from which the kernel learns no node id.
    pub fn uncounted_entry(&self, found: &LookedUp) -> Entry {
        let stat = &found.known.stat;
        Entry {
            attr: self.file_attr(stat),
            attr_ttl: found.known.ttl,
            entry_ttl: match stat.kind {
                // Never let the kernel cache the name of a symlink. It follows one without a
                // request, and would miss that the link was replaced.
                Kind::Symlink => Duration::ZERO,
                // Nor one of several names. A request on the inode could succeed under another name,
                // and so hide that this one was removed or replaced.
                _ if stat.is_linked() => Duration::ZERO,
                _ => found.entry_ttl,
            },
            generation: 0,
        }
    }

    /// Makes the kernel look these names up again.
    pub fn expire_in_kernel(&self, places: impl IntoIterator<Item = Place>) {
        for (dir, name) in places {
            (self.notifier).expire_entry(self.inode_of(dir), &name);
        }
    }
}
