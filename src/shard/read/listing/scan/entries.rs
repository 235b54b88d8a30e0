//! Pure: reads the entries of one directory in the order of their keys.
//!
//! Entries are stored by name, but a directory sorts as `name/`, so `a-b` precedes the directory
//! `a`. A directory is therefore held back until the stored names pass `name/`. Each name that is
//! held back is a prefix of the next one, so there are at most `NAME_BYTES_MAX`, and the last comes
//! first.

use crate::schema::keys;
use crate::schema::records::{Entry, decode};
use dfs_core::error::Result;
use dfs_core::limits::NAME_BYTES_MAX;
use dfs_core::types::{Inode, Name};
use dfs_store::KeyspaceRead;
use std::collections::VecDeque;

/// Entries in the first read after a seek. Each further read takes twice as many, so that a scan
/// which stops or skips ahead has read at most about twice what it needed.
const BATCH_MIN: usize = 4;
/// Entries in one read, at which the cost of its seek no longer matters.
const BATCH_MAX: usize = 256;

/// A cursor over the entries of a directory.
pub(super) struct OrderedEntries {
    dir: Inode,
    /// Entries that were read, in stored order.
    buffered: VecDeque<(String, Entry)>,
    /// The first name that was not read; `None` before the first read.
    unread: Option<Vec<u8>>,
    batch: usize,
    is_exhausted: bool,
    /// The directories that are held back, each as `name/`.
    held: Vec<(String, Entry)>,
}

impl OrderedEntries {
    pub fn new(dir: Inode) -> OrderedEntries {
        OrderedEntries {
            dir,
            buffered: VecDeque::new(),
            unread: None,
            batch: BATCH_MIN,
            is_exhausted: false,
            held: Vec::new(),
        }
    }

    /// Returns the next entry with its name, followed by `/` for a directory. Entries whose keys all
    /// precede `position`, which is relative to the directory, may be left out. After the first
    /// call, the position may only move past a prefix of a key that was returned. Subtracts the
    /// records that it reads from `records_left`.
    pub fn next(
        &mut self,
        view: &dyn KeyspaceRead,
        position: &[u8],
        records_left: &mut usize,
    ) -> Result<Option<(String, Entry)>> {
        let position = &position[..position.len().min(NAME_BYTES_MAX + 1)];
        if self.unread.is_none() {
            let find = |name: &Name| {
                view.get(&keys::entry(self.dir, name))?
                    .as_deref()
                    .map(decode)
                    .transpose()
            };
            self.held = dirs_before(position, records_left, find)?;
        }
        loop {
            if self.buffered.is_empty() && !self.is_exhausted {
                self.read(view, position)?;
                *records_left = records_left.saturating_sub(self.buffered.len());
            }
            let held = self.held.last();
            let precedes = |(name, _): &mut (String, Entry)| held.is_none_or(|it| *name < it.0);
            match self.buffered.pop_front_if(precedes) {
                Some(file @ (_, Entry::File { .. })) => return Ok(Some(file)),
                Some((name, dir)) => self.held.push((name + "/", dir)),
                None => return Ok(self.held.pop()),
            }
        }
    }

    /// Reads the next entries that are not stored before the position.
    fn read(&mut self, view: &dyn KeyspaceRead, position: &[u8]) -> Result<()> {
        let from = match self.unread.as_deref().filter(|unread| *unread >= position) {
            Some(unread) => {
                self.batch = BATCH_MAX.min(2 * self.batch);
                self.row(unread)
            }
            None => {
                self.batch = BATCH_MIN;
                self.row(position)
            }
        };
        let end = keys::after(&self.row(&[]));
        view.scan(&from, end.as_deref(), &mut |row, raw| {
            let name = keys::name_of(row)?.into();
            self.buffered.push_back((name, decode(raw)?));
            Ok(self.buffered.len() < self.batch)
        })?;
        self.is_exhausted = self.buffered.len() < self.batch;
        let last = self.buffered.back().map_or("", |(name, _)| name);
        self.unread = Some(dfs_proto::position_after_key(last));
        Ok(())
    }

    /// Returns the key in the entries table for any bytes in place of a name.
    fn row(&self, name: &[u8]) -> Vec<u8> {
        [&keys::rows_of(keys::ENTRIES, self.dir)[..], name].concat()
    }
}

/// Returns the directories that are stored before a position, but have keys at or after it, each as
/// `name/`. Subtracts its calls of `find` from `records_left`.
pub(super) fn dirs_before(
    position: &[u8],
    records_left: &mut usize,
    find: impl Fn(&Name) -> Result<Option<Entry>>,
) -> Result<Vec<(String, Entry)>> {
    let mut dirs = Vec::new();
    for (len, byte) in position.iter().enumerate().take(NAME_BYTES_MAX + 1) {
        if *byte <= b'/'
            && let Ok(name) = std::str::from_utf8(&position[..len])
            && let Ok(name) = Name::parse(name)
        {
            *records_left = records_left.saturating_sub(1);
            let dir = find(&name)?.filter(|entry| entry.file().is_none());
            dirs.extend(dir.map(|dir| (format!("{name}/"), dir)));
        }
        if *byte == b'/' {
            break;
        }
    }
    Ok(dirs)
}
