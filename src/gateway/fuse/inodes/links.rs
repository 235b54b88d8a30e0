//! Records the mount's own changes of files with several names.
//!
//! Any name leads to the file, so the table keeps only one. If that is removed and no other is known,
//! the file is located like one that another client has renamed.

use super::cache::MAX_AGE;
use super::state::{Inodes, State};
use dfs_client::types::{FileId, Name};

impl Inodes {
    /// Returns whether a file had several names at its last lookup.
    pub fn is_linked(&self, id: FileId) -> bool {
        self.state.lock().links.get(&id).is_some()
    }

    /// Records that a file has got a further name.
    pub fn linked(&self, id: FileId) {
        let place = self.place(id);
        if let Some((_, name)) = &place {
            self.state.lock().note_link(id, name);
        }
        self.expire_in_kernel(place);
    }

    /// Makes the next request on a file use this name, unless it has lost it.
    pub fn prefer_name(&self, id: FileId, dir: FileId, name: &Name) {
        let mut state = self.state.lock();
        if state
            .cache
            .name(dir, name)
            .is_some_and(|it| it.0 == Some(id))
        {
            state.table.relink(id, dir, name);
        }
    }

    /// Records that a file has lost a name, but has others.
    pub fn unlinked(&self, dir: FileId, name: &Name, id: FileId) {
        self.expire_name(dir, name);
        self.locked(|state, now| {
            let State { table, cache, .. } = state;
            cache.change(id, None, now);
            let is_valid =
                |other: &&Name| cache.name(dir, other).is_some_and(|it| it.0 == Some(id));
            if table.place(id) == Some((dir, name))
                && let Some(other) = state.links.get(&id).into_iter().flatten().find(is_valid)
            {
                table.relink(id, dir, other);
            }
        });
    }

    /// Records that a rename has turned one name of a file into a copy at this place. The kernel moves
    /// its entry there, and must not use it.
    pub fn separated(&self, id: FileId, dir: FileId, name: &Name) {
        let place = (dir, name.clone());
        self.locked(|state, now| state.table.displace(id, &place, now + MAX_AGE));
        self.expire_in_kernel([place]);
    }
}
