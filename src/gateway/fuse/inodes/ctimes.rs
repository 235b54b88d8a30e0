//! Pure: keeps the ctime that a program has seen on a file with uncommitted writes.
//!
//! The commit of those writes sets another, but POSIX lets no `close` do that. git notes the ctime before it
//! closes a file, and stops a rebase if the file then seems changed. So this mount goes on showing the first.

use super::recent::Recent;
use crate::attr::Stat;
use dfs_client::access::Acl;
use dfs_client::types::{BlobId, FileId, Gid, Timestamp, Uid};
use serde::{Deserialize, Serialize};

/// Files whose ctimes are kept at least. Any other has that of its commit, as on all other mounts.
const FILES: usize = 32_768;

/// The ctimes that programs have seen on files with uncommitted changes.
#[derive(Clone, Serialize, Deserialize)]
pub struct ShownCtimes(Recent<FileId, Shown>);

#[derive(Clone, Serialize, Deserialize)]
struct Shown {
    ctime: Timestamp,
    /// The ctime of the commit for which it stands.
    stored: Option<Timestamp>,
    attrs: OtherAttrs,
}

/// What another client can change without a conflict with the commit. The ctime must reveal that.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct OtherAttrs {
    mode: u16,
    owner: (Uid, Gid),
    nlink: u32,
    acl: Option<Acl>,
    xattrs: Option<BlobId>,
}

impl OtherAttrs {
    fn of(stat: &Stat) -> OtherAttrs {
        OtherAttrs {
            mode: stat.mode,
            owner: (stat.uid, stat.gid),
            nlink: stat.nlink,
            acl: stat.acls.access.clone(),
            xattrs: stat.xattrs,
        }
    }
}

impl ShownCtimes {
    pub fn new() -> ShownCtimes {
        ShownCtimes(Recent::new(FILES))
    }

    /// Records that a program sees a file with uncommitted changes.
    pub fn show_uncommitted(&mut self, stat: &Stat) {
        let shown = Shown {
            ctime: stat.ctime,
            stored: None,
            attrs: OtherAttrs::of(stat),
        };
        self.0.insert(stat.id, shown);
    }

    /// Records a change of attributes. The kernel reads them before some, with no program looking.
    pub fn change_attrs(&mut self, id: FileId) {
        self.0.remove(&id);
    }

    /// Records that a commit has stored a file just as it was with the ctime `uncommitted`.
    pub fn commit(&mut self, uncommitted: Timestamp, stat: &Stat) {
        if let Some(shown) = self.0.get_mut(&stat.id)
            && shown.ctime == uncommitted
        {
            shown.stored.get_or_insert(stat.ctime);
        }
    }

    /// Returns the ctime to show.
    pub fn get(&self, stat: &Stat) -> Timestamp {
        match self.0.get(&stat.id) {
            Some(shown)
                if shown.stored == Some(stat.ctime) && shown.attrs == OtherAttrs::of(stat) =>
            {
                shown.ctime
            }
            _ => stat.ctime,
        }
    }
}
