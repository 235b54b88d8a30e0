//! Pure: keeps the ctime that a program has seen on a file with uncommitted writes.
//!
//! The commit of those writes sets another, but POSIX lets no `close` do that. git notes the ctime before it
//! closes a file, and stops a rebase if the file then seems changed. So this mount goes on showing the first.

use super::recent::Recent;
use crate::attr::Stat;
use dfs_client::types::{FileId, Timestamp};

/// Files whose ctimes are kept at least. Any other has that of its commit, as on all other mounts.
const FILES: usize = 32_768;

/// For each file, the ctime that was shown, and that of the commit for which it stands.
pub struct ShownCtimes(Recent<FileId, (Timestamp, Option<Timestamp>)>);

impl ShownCtimes {
    pub fn new() -> ShownCtimes {
        ShownCtimes(Recent::new(FILES))
    }

    /// Records that a program sees a file with uncommitted changes.
    pub fn show_uncommitted(&mut self, stat: &Stat) {
        self.0.insert(stat.id, (stat.ctime, None));
    }

    /// Records a change of attributes. The kernel reads them before some, with no program looking.
    pub fn change_attrs(&mut self, id: FileId) {
        self.0.remove(&id);
    }

    /// Records that a commit has stored a file just as it was with the ctime `uncommitted`.
    pub fn commit(&mut self, uncommitted: Timestamp, stat: &Stat) {
        if let Some((shown, stored @ None)) = self.0.get_mut(&stat.id)
            && *shown == uncommitted
        {
            *stored = Some(stat.ctime);
        }
    }

    /// Returns the ctime to show.
    pub fn get(&self, stat: &Stat) -> Timestamp {
        match self.0.get(&stat.id) {
            Some((shown, Some(stored))) if *stored == stat.ctime => *shown,
            _ => stat.ctime,
        }
    }
}
