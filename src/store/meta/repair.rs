//! Repairs corrupt records in the KV engine with values from other replicas.
//!
//! A corrupt record still identifies its original value: by its checksum or, if the checksum was
//! hit, by the value itself. Another replica's value for the same key can therefore be validated,
//! regardless of what either replica has applied. It is written to the memtable as a separate
//! change, and the next flush replaces the corrupt record. A corrupt key or a lost page cannot be
//! repaired this way.

use crate::KeyspaceRead;
use crate::meta::keys::engine_key;
use crate::meta::memtable::SharedMemtable;
use crate::meta::runs::RunReader;
use crate::meta::store::MetaStore;
use crate::record::{self, CHECKSUM_BYTES, record_hash};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, ReplicaId};
use dfs_env::KvRead;
use std::sync::Arc;

/// A record in the engine that fails its checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptRecord {
    /// The key, without the keyspace prefix.
    pub key: Bytes,
    stored: Bytes,
}

impl CorruptRecord {
    /// Returns true if `value` is the record's original value: it matches the stored checksum or
    /// the stored value.
    pub fn had_value(&self, value: &[u8]) -> bool {
        let Some(value_len) = self.stored.len().checked_sub(CHECKSUM_BYTES) else {
            return false;
        };
        let (kept, sum) = self.stored.split_at(value_len);
        kept == value || sum == record_hash(&self.key, value).to_le_bytes()
    }
}

impl MetaStore {
    /// Returns up to `max` corrupt records of a group's replica that reads would hit. Scans the
    /// entire replica, so it blocks.
    ///
    /// # Errors
    /// `corrupt` if the engine cannot be scanned.
    pub fn corrupt_records(
        self: &Arc<Self>,
        group: GroupId,
        max: usize,
    ) -> Result<Vec<CorruptRecord>> {
        let Some((record, view)) = self.replica_view(group)? else {
            return Ok(Vec::new());
        };
        let mut found = Vec::new();
        let keyspaces = record.keyspaces;
        for keyspace in keyspaces.distinct() {
            let start = engine_key(keyspace, &[]);
            let end = engine_key(keyspace.next(), &[]);
            view.engine.scan(&start, Some(&end), &mut |full, stored| {
                let key = &full[start.len()..];
                if keyspaces.keyspace_of(key) == keyspace && record::verify(key, stored).is_err() {
                    found.push(CorruptRecord {
                        key: Bytes::copy_from_slice(key),
                        stored: Bytes::copy_from_slice(stored),
                    });
                }
                found.len() < max
            })?;
        }
        // A corrupt record is harmless if a memtable has a newer version.
        found.retain(|corrupt| view.get(&corrupt.key).is_err());
        Ok(found)
    }

    /// Rewrites a corrupt record. Returns false if `value` is not its original value, and true if
    /// it was repaired or has been replaced meanwhile.
    ///
    /// # Errors
    /// Any error of the engine.
    pub fn repair_record(
        &self,
        (group, id): (GroupId, ReplicaId),
        corrupt: &CorruptRecord,
        value: &[u8],
    ) -> Result<bool> {
        if !corrupt.had_value(value) {
            return Ok(false);
        }
        let mut state = self.state.write();
        let Some(replica) = state.replicas.get(&group) else {
            return Ok(true);
        };
        let keyspaces = replica.current.keyspaces;
        let full = engine_key(keyspaces.keyspace_of(&corrupt.key), &corrupt.key);
        if replica.current.replica != id {
            return Ok(true);
        }
        // The state lock is held, so no publish can write a newer value concurrently.
        let contains_key =
            |memtable: &SharedMemtable| memtable.read().get(&full, u64::MAX).is_some();
        let newer = contains_key(&state.active)
            || state.frozen.as_ref().is_some_and(|one| contains_key(one));
        let flushed = || RunReader::new(self.engine.begin_read()?)?.get(&full);
        if newer || flushed()?.as_ref() != Some(&corrupt.stored) {
            return Ok(true);
        }
        self.insert(
            &mut state,
            keyspaces,
            vec![(corrupt.key.clone(), Some(Bytes::copy_from_slice(value)))],
        );
        Ok(true)
    }
}
