//! Pure: stages the changes of several commands over one read view, so that each command sees the
//! earlier ones. The root group has few records, so a scan merges them in memory.

use bytes::Bytes;
use dfs_core::error::Result;
use dfs_store::{KeyspaceRead, RecordChange, VisitRecord};
use std::collections::BTreeMap;

/// A read view with staged changes on top.
pub struct StagedRecords<'a> {
    view: &'a dyn KeyspaceRead,
    changes: BTreeMap<Bytes, Option<Bytes>>,
}
impl<'a> StagedRecords<'a> {
    /// Starts with no changes.
    pub fn new(view: &'a dyn KeyspaceRead) -> Self {
        StagedRecords {
            view,
            changes: BTreeMap::new(),
        }
    }

    /// Stages the changes of one command.
    pub fn write(&mut self, changes: Vec<RecordChange>) {
        self.changes.extend(changes);
    }

    /// Returns all changes in key order.
    pub fn finish(self) -> Vec<RecordChange> {
        self.changes.into_iter().collect()
    }
}

impl KeyspaceRead for StagedRecords<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        match self.changes.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.view.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        let mut found = BTreeMap::new();
        self.view.scan(from, to, &mut |key, value| {
            found.insert(
                Bytes::copy_from_slice(key),
                Some(Bytes::copy_from_slice(value)),
            );
            Ok(true)
        })?;
        let inside = |key: &Bytes| key[..] >= *from && to.is_none_or(|to| key[..] < *to);
        let staged = self.changes.iter().filter(|(key, _)| inside(key));
        found.extend(staged.map(|(key, value)| (key.clone(), value.clone())));
        for (key, value) in found {
            if let Some(value) = value
                && !visit(&key, &value)?
            {
                break;
            }
        }
        Ok(())
    }
}
