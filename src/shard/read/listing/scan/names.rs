//! Pure: merges the entries of one directory with its marker rows, in the order of their keys.
//!
//! A hidden directory is held back until the names in the trash pass `name/`, as any other is in `entries`.

use crate::read::listing::scan::entries::{OrderedEntries, dirs_before};
use crate::schema::keys;
use crate::schema::records::Entry;
use crate::schema::versioning::hidden_dir;
use crate::state::subtree::DirRow;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::NAME_BYTES_MAX;
use dfs_core::types::{Inode, Name};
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
    /// The hidden directories that are held back, each as `name/`; `None` before the first read.
    held: Option<Vec<(String, Entry)>>,
}

impl OrderedNames {
    pub fn new(dir: Inode, with_markers: bool) -> OrderedNames {
        OrderedNames {
            dir,
            entries: OrderedEntries::new(dir),
            entry: None,
            removed: None,
            unread: with_markers.then(|| keys::rows_of(keys::DELETED, dir)),
            held: (!with_markers).then(Vec::new),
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
        if self.held.is_none() {
            let find = |name: &Name| hidden_dir(view, self.dir, name);
            self.held = Some(dirs_before(position, records_left, find)?);
        }
        if self.removed.is_none()
            && let Some(unread) = self.unread.take()
        {
            self.read_removed(view, &unread, position)?;
            *records_left = records_left.saturating_sub(1);
        }
        let entry = self.entry.as_ref();
        let precedes_entry = |name: &String| entry.is_none_or(|entry| *name <= entry.0);
        let held = self.held.get_or_insert_default();
        let removed = self.removed.as_ref();
        let is_due = |(name, _): &mut (String, Entry)| {
            precedes_entry(name) && removed.is_none_or(|removed| *name < removed.0)
        };
        if let Some((name, dir)) = held.pop_if(is_due) {
            return Ok(Some((name, Some(dir))));
        }
        if let Some((name, row)) = self.removed.take_if(|(name, _)| precedes_entry(name)) {
            let hidden = hidden_dir(view, self.dir, &Name::parse(&name)?)?;
            let hidden = hidden.map(|dir| (format!("{name}/"), dir));
            // The position may be between its name and its keys.
            held.extend(hidden.filter(|dir| held.last() != Some(dir)));
            return Ok(Some((name, row.filter(|entry| entry.file().is_some()))));
        }
        Ok(self.entry.take().map(|(name, entry)| (name, Some(entry))))
    }

    /// Reads the first row of the next name in the trash. A marker row precedes the others.
    fn read_removed(
        &mut self,
        view: &dyn KeyspaceRead,
        unread: &[u8],
        position: &[u8],
    ) -> Result<()> {
        let rows = keys::rows_of(keys::DELETED, self.dir);
        let from = [&rows, &position[..position.len().min(NAME_BYTES_MAX + 1)]].concat();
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
