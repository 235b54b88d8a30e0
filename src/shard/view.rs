//! Pure: shows a shard its own part of a directory that is divided by name range.
//!
//! The shards of such a directory may share a keyspace. A [`ShardView`] hides the rows and
//! subdirectories of the names that others own, and presents the shard's own records as if all were
//! stored under the directory's inode. So all code above it sees an ordinary tree, which is the same
//! on every replica. Checksums cover the records as they are shown.
//!
//! 1. No key has two writers: [`Layout::stored_under`] decides for every read and write.
//! 2. A stored directory record names its parent by the inode under which its entry is stored. So
//!    the outdated records of a merged range never seem to belong to the shard that took its names.

use crate::schema::keys;
use crate::schema::ranges::Layout;
use crate::schema::records::{Header, decode, encode};
use crate::schema::reject::corrupt_record;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::Result;
use dfs_core::limits::SNAPSHOTS_NAME;
use dfs_core::types::{Inode, Name};
use dfs_store::{KeyspaceRead, RecordChange, VisitRecord};
use std::borrow::Cow;
use std::sync::Arc;

/// The tables whose keys start with a directory and a name.
pub(crate) const NAMED_TABLES: [u8; 4] =
    [keys::ENTRIES, keys::UPLOADS, keys::DELETED, keys::HISTORY];
/// The tables in which each shard of a directory has rows of its own for that directory.
const ROOT_TABLES: [u8; 3] = [keys::DIRS, keys::RELEASED, keys::RETAINED];
/// Length of a table byte and an inode.
const HEAD_BYTES: usize = 9;

/// A shard's records, as its state machine and its reads must see them.
pub struct ShardView<V> {
    stored: V,
    /// `None`: the records are shown as they are stored.
    map: Option<Arc<KeyMap>>,
}

impl<V: KeyspaceRead> ShardView<V> {
    /// Wraps the stored records of a replica, which may have none yet.
    ///
    /// # Errors
    /// `corrupt` if the header or the layout is.
    pub fn new(stored: V) -> Result<ShardView<V>> {
        let layout = match stored.get(&keys::header())? {
            Some(header) => Layout::read(&stored, &decode::<Header>(&header)?)?,
            None => None,
        };
        Ok(ShardView::with_map(stored, layout.map(KeyMap::new)))
    }

    /// Wraps the records of a group that is not a shard.
    pub fn unmapped(stored: V) -> ShardView<V> {
        ShardView::with_map(stored, None)
    }

    pub(crate) fn with_map(stored: V, map: Option<Arc<KeyMap>>) -> ShardView<V> {
        ShardView { stored, map }
    }

    /// Converts changes of the shown records into changes of the stored ones.
    ///
    /// # Errors
    /// `corrupt` for a change of another shard's record.
    pub fn to_stored(&self, changes: Vec<RecordChange>) -> Result<Vec<RecordChange>> {
        match &self.map {
            Some(map) => changes.into_iter().map(|it| map.to_stored(it)).collect(),
            None => Ok(changes),
        }
    }
}

impl<V: KeyspaceRead> KeyspaceRead for ShardView<V> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        match &self.map {
            Some(map) => map.get(&self.stored, key),
            None => self.stored.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        match &self.map {
            Some(map) => map.scan(&self.stored, from, to, visit),
            None => self.stored.scan(from, to, visit),
        }
    }

    fn is_exclusive(&self) -> bool {
        self.stored.is_exclusive()
    }
}

/// Translates between the shown and the stored records of one [`Layout`].
pub(crate) struct KeyMap {
    layout: Layout,
    /// The keys, without their table byte, at which the translation may change. Sorted.
    boundaries: Vec<Vec<u8>>,
}

impl KeyMap {
    pub fn new(layout: Layout) -> Arc<KeyMap> {
        let segments = layout.segments.iter();
        let inodes = segments.clone().map(|it| it.inode);
        let inodes = inodes.chain([layout.dir, layout.anchor]);
        let numbers = inodes.flat_map(|inode| [inode.0, inode.0 + 1]);
        let mut boundaries = Vec::from_iter(numbers.map(|it| it.to_be_bytes().to_vec()));
        let reserved = SNAPSHOTS_NAME.as_bytes();
        let after_reserved = [reserved, &[1]].concat();
        let names = segments.flat_map(|it| it.names.start.iter().chain(&it.names.end));
        let names = (names.map(Name::as_bytes)).chain([&[1][..], reserved, &after_reserved]);
        boundaries.extend(names.map(|name| [&layout.dir.0.to_be_bytes(), name].concat()));
        boundaries.sort_unstable();
        Arc::new(KeyMap { layout, boundaries })
    }

    /// Returns the divided directory.
    pub fn dir(&self) -> Inode {
        self.layout.dir
    }

    /// Returns whether an inode stands for the divided directory in stored records.
    fn is_alias(&self, inode: Inode) -> bool {
        let Layout {
            dir,
            anchor,
            segments,
        } = &self.layout;
        inode == *dir || inode == *anchor || segments.iter().any(|it| it.inode == inode)
    }

    /// Returns the key under which a record is stored; `None`: the key is hidden.
    fn stored_key<'k>(&self, key: &'k [u8]) -> Option<Cow<'k, [u8]>> {
        let inode = keys::number_at(key, 1).map(Inode);
        let Some(inode) = inode.filter(|it| is_mapped(key[0]) && self.is_alias(*it)) else {
            return Some(key.into());
        };
        let stored = if inode != self.layout.dir {
            return None;
        } else if NAMED_TABLES.contains(&key[0]) {
            let name = key[HEAD_BYTES..].split(|byte| *byte == 0).next()?;
            self.layout.stored_under(name)?
        } else {
            self.layout.anchor
        };
        if stored == inode {
            return Some(key.into());
        }
        Some(with_head(&keys::rows_of(key[0], stored), key).into())
    }

    /// Translates the parent in a directory record, in either direction (rule 2). `key` is the shown
    /// one. Returns `None` for a subdirectory of another shard.
    fn convert<'v>(&self, key: &[u8], value: &'v [u8], to: Form) -> Result<Option<Cow<'v, [u8]>>> {
        if key[0] != keys::DIRS {
            return Ok(Some(value.into()));
        }
        let ((parent, name), rest) = codec::decode_start::<(Inode, Option<&str>)>(value)?;
        if !self.is_alias(parent) {
            return Ok(Some(value.into()));
        }
        let shown = self.layout.dir;
        let own_name = name.filter(|_| keys::number_at(key, 1) != Some(shown.0));
        let new = match (
            self.layout.stored_under(own_name.unwrap_or("").as_bytes()),
            to,
        ) {
            (Some(stored), Form::Stored) => stored,
            (Some(stored), Form::Shown) if stored == parent => shown,
            _ => return Ok(None),
        };
        if new == parent {
            return Ok(Some(value.into()));
        }
        Ok(Some([&encode(&(new, name)), rest].concat().into()))
    }

    pub fn to_stored(&self, (key, value): RecordChange) -> Result<RecordChange> {
        let foreign = || corrupt_record("a record of another name range would be changed");
        let stored_key = into_bytes(self.stored_key(&key).ok_or_else(foreign)?, &key);
        let Some(value) = value else {
            return Ok((stored_key, None));
        };
        let stored = self
            .convert(&key, &value, Form::Stored)?
            .ok_or_else(foreign)?;
        Ok((stored_key, Some(into_bytes(stored, &value))))
    }

    fn get(&self, stored: &dyn KeyspaceRead, key: &[u8]) -> Result<Option<Bytes>> {
        let found = self.stored_key(key).map(|key| stored.get(&key));
        let Some(value) = found.transpose()?.flatten() else {
            return Ok(None);
        };
        let shown = self.convert(key, &value, Form::Shown)?;
        Ok(shown.map(|shown| into_bytes(shown, &value)))
    }

    fn scan(
        &self,
        stored: &dyn KeyspaceRead,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut VisitRecord<'_>,
    ) -> Result<()> {
        let mut from = from.to_vec();
        while let Some(next) = self.boundary_after(&from)
            && to.is_none_or(|to| next[..] < *to)
        {
            if !self.scan_piece(stored, &from, Some(&next), visit)? {
                return Ok(());
            }
            from = next;
        }
        self.scan_piece(stored, &from, to, visit).map(drop)
    }

    fn boundary_after(&self, key: &[u8]) -> Option<Vec<u8>> {
        let (table, rest) = key.split_first().unwrap_or((&0, &[]));
        let passed = self.boundaries.partition_point(|it| it[..] <= *rest);
        match self.boundaries.get(passed).filter(|_| is_mapped(*table)) {
            Some(next) => Some([&[*table], &next[..]].concat()),
            None => (*table < keys::LAYOUTS).then(|| vec![table + 1]),
        }
    }

    /// Scans keys that have no boundary between them. Returns false if `visit` has stopped the scan.
    fn scan_piece(
        &self,
        stored: &dyn KeyspaceRead,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut VisitRecord<'_>,
    ) -> Result<bool> {
        let mut proceed = true;
        let mut show = |key: &[u8], value: &[u8]| {
            if let Some(value) = self.convert(key, value, Form::Shown)? {
                proceed = visit(key, &value)?;
            }
            Ok(proceed)
        };
        match self
            .stored_key(from)
            .filter(|_| to.is_none_or(|to| from < to))
        {
            None => {}
            Some(Cow::Borrowed(_)) => stored.scan(from, to, &mut show)?,
            Some(Cow::Owned(start)) => {
                let end = match to.filter(|to| to.starts_with(&from[..HEAD_BYTES])) {
                    Some(to) => Some(with_head(&start, to).into()),
                    None => keys::after(&start[..HEAD_BYTES]),
                };
                stored.scan(&start, end.as_deref(), &mut |key, value| {
                    show(&with_head(from, key), value)
                })?;
            }
        }
        Ok(proceed)
    }
}

#[derive(Clone, Copy)]
enum Form {
    Shown,
    Stored,
}

fn is_mapped(table: u8) -> bool {
    NAMED_TABLES.contains(&table) || ROOT_TABLES.contains(&table)
}

/// Returns `key` with the table and the inode of `other`.
fn with_head(other: &[u8], key: &[u8]) -> Vec<u8> {
    [&other[..HEAD_BYTES], &key[HEAD_BYTES..]].concat()
}

fn into_bytes(converted: Cow<'_, [u8]>, original: &Bytes) -> Bytes {
    match converted {
        Cow::Borrowed(_) => original.clone(),
        Cow::Owned(changed) => changed.into(),
    }
}
