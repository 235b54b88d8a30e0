//! Pure: how hard links are stored.
//!
//! 1. Each name of a file has a complete entry, so reads need not know about links. The entries
//!    differ only in their [`NextLink`].
//! 2. The names are in one directory and one shard, and form a ring in the order of their keys.
//! 3. The last name owns the file's versions and content. A purge therefore drops
//!    those after all other names.
//! 4. Neither an old version nor a row of the trash has links.

use crate::schema::keys;
use crate::schema::records::{Entry, decode};
use crate::schema::reject::corrupt_record;
use crate::schema::usage::VersionBytes;
use dfs_core::error::Result;
use dfs_core::limits::LINKS_MAX;
use dfs_core::types::{Extension, FileInfo, Inode, LinkCount, Name};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};

/// The extension field that leads to a file's next name. Clients never get it, because they may not
/// be allowed to list the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NextLink {
    pub name: Name,
    /// This entry has the last name, and `name` is the first.
    pub is_last: bool,
}

impl Extension for NextLink {
    const TAG: u16 = 221;
}

impl Entry {
    /// Returns whether the entry is one of several names of a file.
    pub(crate) fn is_linked(&self) -> bool {
        self.file().is_some_and(|file| file.links() > 1)
    }

    /// Returns false if another name owns the records that the entry leads to (rule 3).
    pub(crate) fn owns_records(&self) -> bool {
        self.next_link().is_none_or(|next| next.is_last)
    }

    pub(crate) fn next_link(&self) -> Option<NextLink> {
        self.file()?.attrs.extensions.get()
    }

    /// Returns the entry that the file would have with a single name.
    pub(crate) fn without_links(&self) -> Entry {
        let mut entry = self.clone();
        if let Entry::File { file, .. } = &mut entry {
            clear_links(file);
        }
        entry
    }

    /// Returns the entries that the file has under these distinct names.
    pub(crate) fn for_names(&self, mut names: Vec<Name>) -> Vec<(Name, Entry)> {
        names.sort_unstable();
        let count = names.len();
        let entry_at = |at: usize| {
            let mut entry = self.without_links();
            if let (Entry::File { file, .. }, 2..) = (&mut entry, count) {
                file.attrs.extensions.set(&LinkCount(count as u32));
                file.attrs.extensions.set(&NextLink {
                    name: names[(at + 1) % count].clone(),
                    is_last: at + 1 == count,
                });
            }
            (names[at].clone(), entry)
        };
        (0..count).map(entry_at).collect()
    }

    /// Returns the file's other names in `dir`. The entry itself need not be stored any more.
    pub(crate) fn other_names(&self, view: &dyn KeyspaceRead, dir: Inode) -> Result<Vec<Name>> {
        let broken = || corrupt_record(format!("a name of file {} is missing", self.inode()));
        let mut names = Vec::new();
        let mut next = self.next_link();
        for _ in 1..self.file().map_or(1, FileInfo::links).min(LINKS_MAX) {
            let name = next.ok_or_else(broken)?.name;
            let other: Entry = decode(&view.get(&keys::entry(dir, &name))?.ok_or_else(broken)?)?;
            if other.inode() != self.inode() {
                return Err(broken());
            }
            next = other.next_link();
            names.push(name);
        }
        Ok(names)
    }
}

/// Removes the fields that describe the names of a file.
pub(crate) fn clear_links(file: &mut FileInfo) {
    file.attrs.extensions.take::<LinkCount>();
    file.attrs.extensions.take::<NextLink>();
}

/// Returns a version for a client: with only the number of its names, and without its charges.
pub(crate) fn without_names(mut file: FileInfo) -> FileInfo {
    file.attrs.extensions.take::<NextLink>();
    file.attrs.extensions.take::<VersionBytes>();
    file
}
