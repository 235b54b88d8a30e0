//! Pure: merges the entries of one directory with its marker rows, in the order of their keys.

use crate::read::listing::scan::entries::OrderedEntries;
use crate::schema::keys;
use crate::schema::records::Entry;
use crate::state::subtree::DirRow;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::NAME_BYTES_MAX;
use dfs_core::types::Inode;
use dfs_store::KeyspaceRead;

/// An entry, or that of a marker row. `None`: the name has other rows in the trash. A scan gets
/// those names too, so that it can stop among very many of them.
pub(super) type Named = Option<Entry>;

/// A cursor over the entries and, if asked for, the marker rows of a directory.
pub(super) struct OrderedNames {
    dir: Inode,
    entries: OrderedEntries,
    /// The next entry and the next name in the trash, if they were read already.
    entry: Option<(String, Entry)>,
    removed: Option<(String, Named)>,
    /// The first key in the trash that was not read; `None`: there is nothing to read.
    unread: Option<Bytes>,
}

impl OrderedNames {
    pub fn new(dir: Inode, with_markers: bool) -> OrderedNames {
        OrderedNames {
            dir,
            entries: OrderedEntries::new(dir),
            entry: None,
            removed: None,
            unread: with_markers.then(|| keys::rows_of(keys::DELETED, dir)),
        }
    }

    /// Like [`OrderedEntries::next`].
    pub fn next(
        &mut self,
        view: &dyn KeyspaceRead,
        position: &[u8],
        records_left: &mut usize,
    ) -> Result<Option<(String, Named)>> {
        if self.entry.is_none() {
            self.entry = self.entries.next(view, position, records_left)?;
        }
        if self.removed.is_none()
            && let Some(unread) = self.unread.take()
        {
            self.read_removed(view, &unread, position)?;
            *records_left = records_left.saturating_sub(1);
        }
        let entry = self.entry.as_ref();
        let removed = self
            .removed
            .take_if(|(name, _)| entry.is_none_or(|entry| *name <= entry.0));
        Ok(removed.or_else(|| self.entry.take().map(|(name, entry)| (name, Some(entry)))))
    }

    /// Reads the first row of the next name in the trash. A marker row precedes the others.
    fn read_removed(
        &mut self,
        view: &dyn KeyspaceRead,
        unread: &[u8],
        position: &[u8],
    ) -> Result<()> {
        let rows = keys::rows_of(keys::DELETED, self.dir);
        let from = [&rows, &position[..position.len().min(NAME_BYTES_MAX)]].concat();
        view.scan(
            unread.max(&from),
            keys::after(&rows).as_deref(),
            &mut |key, raw| {
                let name = keys::name_of(key)?;
                self.unread = keys::after(&keys::deletions_of(self.dir, &name));
                self.removed = Some((name.into(), DirRow::decode(key, raw)?.into_live_entry()));
                Ok(false)
            },
        )
    }
}
