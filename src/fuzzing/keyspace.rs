//! An in-memory keyspace for the targets that run a state machine.

use bytes::Bytes;
use dfs_core::error::Result;
use dfs_store::{KeyspaceRead, RecordChange, VisitRecord};
use std::collections::BTreeMap;
use std::ops::Bound;

/// An in-memory keyspace.
#[derive(Clone, Default)]
pub(crate) struct MemoryKeyspace(pub BTreeMap<Bytes, Bytes>);

impl MemoryKeyspace {
    pub(crate) fn write(&mut self, changes: Vec<RecordChange>) {
        for (key, value) in changes {
            match value {
                Some(value) => self.0.insert(key, value),
                None => self.0.remove(&key),
            };
        }
    }
}

impl KeyspaceRead for MemoryKeyspace {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        if to.is_some_and(|to| from >= to) {
            return Ok(());
        }
        let to = to.map_or(Bound::Unbounded, Bound::Excluded);
        for (key, value) in self.0.range::<[u8], _>((Bound::Included(from), to)) {
            if !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }
}
