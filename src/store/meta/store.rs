//! `MetaStore`: the in-memory state of all replicas, publishing applied changes, and opening read
//! views. The invariants are in the module documentation of `meta`.

use crate::meta::arena::Record;
use crate::meta::keys::{NODE_KEYSPACE, engine_key, lookup_key};
use crate::meta::keyspace_rows;
use crate::meta::memtable::SharedMemtable;
use crate::meta::replicas::{self, ReplicaApplyState, ReplicaKeyspaces, ReplicaRecord};
use crate::meta::runs::{Manifest, RunReader};
use crate::meta::view::ReadView;
use crate::{OnFatal, RecordChange, record};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, Inode, Keyspace, ReplicaId};
use dfs_env::KvEngine;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The active memtable grows to at most this multiple of its limit, plus one batch.
const OVERFULL_FACTOR: usize = 2;

/// The thresholds that trigger a flush.
#[derive(Clone, Copy, Debug)]
pub struct FlushOptions {
    /// Size of the active memtable at which a flush starts, bytes.
    pub bytes: usize,
    /// A flush starts after this time even if the memtable is smaller.
    pub after: std::time::Duration,
}

impl Default for FlushOptions {
    fn default() -> Self {
        FlushOptions {
            bytes: dfs_core::limits::FLUSH_BYTES_DEFAULT,
            after: dfs_core::limits::FLUSH_AFTER,
        }
    }
}

/// The metadata of one node.
pub struct MetaStore {
    pub(super) engine: Arc<dyn KvEngine>,
    /// Held while the sorted runs are read in order to change them.
    pub(super) runs_lock: Arc<Mutex<()>>,
    /// Whether a merge of runs may be due.
    pub(super) may_merge: AtomicBool,
    /// The thresholds that the store was opened with, and those in effect.
    opened_with: FlushOptions,
    options: RwLock<FlushOptions>,
    pub(super) state: RwLock<State>,
    /// The number of open read views at each sequence number. Views are added under the lock of
    /// `state`.
    views: Arc<Mutex<BTreeMap<u64, usize>>>,
    /// The replica records that belong to the frozen memtable, while there is one.
    pub(super) frozen_replicas: Mutex<Vec<ReplicaRecord>>,
    /// Notified when a flush has ended or the thresholds have changed.
    pub(super) space_freed: tokio::sync::Notify,
    /// Serializes flushes.
    pub(super) flush_lock: tokio::sync::Mutex<()>,
    /// Keyspace parts released since startup, each with the number of freezes before its release.
    pub(super) released_parts: Mutex<BTreeMap<(Keyspace, Inode), u64>>,
    /// Stops the process (`fail_stop`), except in tests.
    on_fatal: OnFatal,
}

pub(super) struct State {
    pub(super) active: Arc<SharedMemtable>,
    pub(super) frozen: Option<Arc<SharedMemtable>>,
    /// Sequence number of the newest publish.
    sequence: u64,
    pub(super) replicas: BTreeMap<GroupId, Replica>,
    /// Number of memtables frozen since startup.
    pub(super) frozen_count: u64,
    /// Number of those that have been flushed.
    pub(super) flushed_count: u64,
    /// This keyspace and all higher ones are empty.
    pub(super) next_keyspace: Keyspace,
    /// Keyspaces that hold the subtrees of several replicas, or did at some time since they were
    /// filled.
    shared: BTreeSet<Keyspace>,
    /// Groups with a replica that is being added or removed.
    pub(super) changing: BTreeSet<GroupId>,
}

impl State {
    pub(super) fn allocate_keyspace(&mut self) -> Keyspace {
        let keyspace = self.next_keyspace;
        self.next_keyspace = keyspace.next();
        keyspace
    }

    /// Marks a replica's keyspaces as used, so that they are not allocated again.
    fn reserve_keyspaces(&mut self, keyspaces: ReplicaKeyspaces) {
        let first_free = keyspaces.own.max(keyspaces.tree).next();
        self.next_keyspace = self.next_keyspace.max(first_free);
    }
}

/// The in-memory state of one replica.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    /// As of the newest publish.
    pub(super) current: ReplicaRecord,
    /// As of the last synced flush.
    pub(super) flushed: ReplicaRecord,
    /// Changed since the last freeze.
    pub(super) dirty: bool,
}

impl Replica {
    fn new(record: ReplicaRecord, dirty: bool) -> Replica {
        Replica {
            current: record.clone(),
            flushed: record,
            dirty,
        }
    }
}

/// A child group that a split creates, as seen by a replica of the parent.
#[derive(Clone, Debug)]
pub struct SplitChild {
    pub group: GroupId,
    /// The child's replica on this node; `None` if it has none here.
    pub replica: Option<ReplicaId>,
    /// The root directory of the child's subtree.
    pub root: Inode,
    /// The applied state after which the child's log starts.
    pub applied: ReplicaApplyState,
    /// The child's initial records outside the tree tables.
    pub own_records: Vec<RecordChange>,
}

impl MetaStore {
    /// Like [`MetaStore::open_with`], but stops the process when a commit fails.
    #[cfg(any(test, feature = "testing"))]
    pub fn open(engine: Arc<dyn KvEngine>, options: FlushOptions) -> Result<Arc<MetaStore>> {
        Self::open_with(
            engine,
            options,
            Arc::new(|what, error| crate::fail_stop(what, error)),
        )
    }

    /// Opens the store with the state of the last synced flush.
    ///
    /// `on_fatal` is called when an engine commit fails. If it returns, the caller gets the error and the
    /// engine rejects all later calls.
    ///
    /// # Errors
    /// `corrupt` if a replica record or the manifest fails its checksum.
    pub fn open_with(
        engine: Arc<dyn KvEngine>,
        options: FlushOptions,
        on_fatal: OnFatal,
    ) -> Result<Arc<MetaStore>> {
        let records = replicas::load(&*engine)?;
        Manifest::load(&*engine.begin_read()?)?;
        let next_keyspace = keyspace_rows::first_free(&*engine, &records)?;
        let split_off = records
            .iter()
            .filter(|record| record.keyspaces.tree != record.keyspaces.own);
        let released = keyspace_rows::parts(&*engine)?
            .into_iter()
            .map(|(keyspace, _)| keyspace);
        let shared = split_off
            .map(|record| record.keyspaces.tree)
            .chain(released)
            .collect();
        let replicas = records
            .into_iter()
            .map(|record| (record.group, Replica::new(record, false)))
            .collect();
        Ok(Arc::new(MetaStore {
            engine,
            runs_lock: Arc::default(),
            may_merge: AtomicBool::new(true),
            opened_with: options,
            options: RwLock::new(options),
            state: RwLock::new(State {
                active: Arc::default(),
                frozen: None,
                sequence: 0,
                replicas,
                frozen_count: 0,
                flushed_count: 0,
                next_keyspace,
                shared,
                changing: BTreeSet::new(),
            }),
            views: Arc::default(),
            frozen_replicas: Mutex::default(),
            space_freed: tokio::sync::Notify::new(),
            flush_lock: tokio::sync::Mutex::new(()),
            released_parts: Mutex::default(),
            on_fatal,
        }))
    }

    /// Stops the process, because the durable state is unknown after a failed commit.
    pub(super) fn fatal(&self, error: Error) -> Error {
        (self.on_fatal)("metadata", &error);
        error
    }

    /// Returns the current record of every replica on this node.
    pub fn replicas(&self) -> Vec<ReplicaRecord> {
        self.state
            .read()
            .replicas
            .values()
            .map(|replica| replica.current.clone())
            .collect()
    }

    /// Returns two records of a group's replica: the current one and the one as of the last synced
    /// flush.
    pub fn replica(&self, group: GroupId) -> Option<(ReplicaRecord, ReplicaRecord)> {
        let state = self.state.read();
        state
            .replicas
            .get(&group)
            .map(|replica| (replica.current.clone(), replica.flushed.clone()))
    }

    /// Adds a replica with its bootstrap state. It is durable only after the next
    /// [`MetaStore::flush`], which the caller must run before the replica votes, appends or serves
    /// requests.
    pub fn add_replica(&self, record: ReplicaRecord, bootstrap: Vec<RecordChange>) {
        let mut state = self.state.write();
        let replica = Replica::new(record.clone(), true);
        let before = state.replicas.insert(record.group, replica);
        assert!(before.is_none(), "a group has one replica on a node");
        state.reserve_keyspaces(record.keyspaces);
        self.insert(&mut state, record.keyspaces, bootstrap);
    }

    /// Makes one batch of a group's changes visible, together with its applied position. Fails and
    /// panics like [`MetaStore::publish_split`].
    #[cfg(any(test, feature = "testing"))]
    pub fn publish(
        &self,
        replica: (GroupId, ReplicaId),
        applied: ReplicaApplyState,
        changes: Vec<RecordChange>,
    ) -> Result<()> {
        self.publish_split(replica, applied, changes, Vec::new())
    }

    /// Makes one batch of a group's changes visible, together with its applied position and the
    /// groups that were split from it.
    ///
    /// # Errors
    /// `failed` if the replica is not on this node; `corrupt` if a corrupt tombstone prevents a
    /// split. Nothing is changed in either case.
    ///
    /// # Panics
    /// If the applied position would decrease, which is a bug in the caller.
    pub fn publish_split(
        &self,
        (group, id): (GroupId, ReplicaId),
        applied: ReplicaApplyState,
        changes: Vec<RecordChange>,
        children: Vec<SplitChild>,
    ) -> Result<()> {
        let mut state = self.state.write();
        // Read the tombstones before any change, since that can fail, but under the lock, since a
        // replica may be removed concurrently.
        let removed = children.iter().map(|child| self.tombstone(child.group));
        let removed: Vec<Option<ReplicaId>> = removed.collect::<Result<_>>()?;
        let replica = state.replicas.get_mut(&group);
        let Some(replica) = replica.filter(|replica| replica.current.replica == id) else {
            return Err(Error::failed(format!(
                "replica {id} of group {group} was removed"
            )));
        };
        assert!(
            applied.position >= replica.current.applied.position,
            "applied positions only grow"
        );
        replica.current.applied = applied;
        replica.dirty = true;
        let keyspaces = replica.current.keyspaces;
        self.insert(&mut state, keyspaces, changes);
        for (child, removed) in children.into_iter().zip(removed) {
            self.add_split_child(&mut state, keyspaces, child, removed);
        }
        Ok(())
    }

    /// Creates the child's replica, which takes over a subtree and gets its own records. Instead
    /// queues the subtree for removal if this node gets no replica of the child, already has one,
    /// is adding or removing one, or has a tombstone for it. `removed` is the child group's
    /// tombstone.
    fn add_split_child(
        &self,
        state: &mut State,
        parent: ReplicaKeyspaces,
        child: SplitChild,
        removed: Option<ReplicaId>,
    ) {
        state.shared.insert(parent.tree);
        let group = child.group;
        let root = child.root;
        let replica = match child.replica {
            Some(_) if state.replicas.contains_key(&group) || state.changing.contains(&group) => {
                None
            }
            Some(replica) if removed >= Some(replica) => None,
            replica => replica,
        };
        let Some(replica) = replica else {
            let key = keyspace_rows::part_key(parent.tree, root);
            self.insert(
                state,
                ReplicaKeyspaces::single(NODE_KEYSPACE),
                vec![(key.into(), Some(Bytes::new()))],
            );
            return;
        };
        let keyspaces = ReplicaKeyspaces {
            own: state.allocate_keyspace(),
            tree: parent.tree,
        };
        let record = ReplicaRecord {
            group,
            replica,
            keyspaces,
            applied: child.applied,
        };
        let created = Replica::new(record, true);
        state.replicas.insert(group, created);
        self.insert(state, keyspaces, child.own_records);
    }

    pub(super) fn insert(
        &self,
        state: &mut State,
        keyspaces: ReplicaKeyspaces,
        changes: Vec<RecordChange>,
    ) {
        state.sequence += 1;
        let sequence = state.sequence;
        let views = self.views.lock();
        let mut active = state.active.write();
        let mut stored = Vec::new();
        for (key, value) in changes {
            if let Some(value) = &value {
                stored.clear();
                stored.extend_from_slice(value);
                stored.extend_from_slice(&record::record_hash(&key, value).to_le_bytes());
            }
            let record = Record {
                sequence,
                key: &lookup_key(keyspaces.keyspace_of(&key), &key),
                value: value.is_some().then_some(&stored[..]),
            };
            active.insert(record, &views);
        }
    }

    /// Returns a read view of the given keyspaces, as of the newest publish.
    pub fn view(self: &Arc<Self>, keyspaces: ReplicaKeyspaces) -> Result<ReadView> {
        self.view_of(&self.state.read(), keyspaces)
    }

    /// Returns a read view of a group's records, with the replica record as of the same instant.
    pub fn replica_view(
        self: &Arc<Self>,
        group: GroupId,
    ) -> Result<Option<(ReplicaRecord, ReadView)>> {
        let state = self.state.read();
        let Some(replica) = state.replicas.get(&group) else {
            return Ok(None);
        };
        let view = self.view_of(&state, replica.current.keyspaces)?;
        Ok(Some((replica.current.clone(), view)))
    }

    fn view_of(&self, state: &State, keyspaces: ReplicaKeyspaces) -> Result<ReadView> {
        let engine = RunReader::new(self.engine.begin_read()?)?;
        *self.views.lock().entry(state.sequence).or_default() += 1;
        let exclusive = keyspaces.tree == keyspaces.own && !state.shared.contains(&keyspaces.own);
        Ok(ReadView {
            keyspaces,
            exclusive,
            sequence: state.sequence,
            active: state.active.clone(),
            frozen: state.frozen.clone(),
            engine,
            views: self.views.clone(),
        })
    }

    /// Makes an installed Raft snapshot the replica's state. Its records are already in the engine.
    pub(super) fn adopt(&self, record: ReplicaRecord) {
        let group = record.group;
        let replica = Replica::new(record, false);
        let mut state = self.state.write();
        state.reserve_keyspaces(replica.current.keyspaces);
        state.replicas.insert(group, replica);
    }

    /// Returns true if a memtable holds changes to the keyspace.
    pub(super) fn has_unflushed_in(&self, keyspace: Keyspace) -> bool {
        let state = self.state.read();
        let start = engine_key(keyspace, &[]);
        let end = engine_key(keyspace.next(), &[]);
        let has_changes = |memtable: &SharedMemtable| {
            !memtable
                .read()
                .range((&start, false), &end, &start, u64::MAX, 1)
                .0
                .is_empty()
        };
        has_changes(&state.active)
            || state
                .frozen
                .as_ref()
                .is_some_and(|memtable| has_changes(memtable))
    }

    /// Returns true if the active memtable has reached its limit and cannot be frozen yet
    /// (invariant 2).
    pub fn is_full(&self) -> bool {
        let state = self.state.read();
        state.frozen.is_some() && state.active.read().bytes() >= self.options().bytes
    }

    /// Returns true if the active memtable is so far over its limit that applying committed entries
    /// must wait. A follower needs this, because its leader's disk may be faster.
    pub fn is_overfull(&self) -> bool {
        let state = self.state.read();
        let limit = self.options().bytes.saturating_mul(OVERFULL_FACTOR);
        state.frozen.is_some() && state.active.read().bytes() >= limit
    }

    /// Waits until the store is not [overfull](Self::is_overfull).
    pub async fn wait_for_memtable_space(&self) {
        dfs_env::wait_until(&self.space_freed, || !self.is_overfull()).await;
    }

    /// Returns the size of the active memtable in bytes.
    pub fn active_bytes(&self) -> usize {
        self.state.read().active.read().bytes()
    }

    /// Returns true if the active memtable is large enough to start a flush.
    pub fn needs_flush(&self) -> bool {
        self.active_bytes() >= self.options().bytes
    }

    /// Returns true if there are unflushed changes, including those of a flush that failed for lack
    /// of space.
    pub fn has_unflushed(&self) -> bool {
        self.active_bytes() > 0 || self.state.read().frozen.is_some()
    }

    /// Returns the thresholds that trigger a flush.
    pub fn options(&self) -> FlushOptions {
        *self.options.read()
    }

    /// Replaces the thresholds. `None` restores the one that the store was opened with.
    pub fn override_options(&self, bytes: Option<usize>, after: Option<std::time::Duration>) {
        *self.options.write() = FlushOptions {
            bytes: bytes.unwrap_or(self.opened_with.bytes),
            after: after.unwrap_or(self.opened_with.after),
        };
        self.space_freed.notify_waiters();
    }

    /// Returns the engine, for managing its disk space.
    pub fn engine(&self) -> Arc<dyn KvEngine> {
        self.engine.clone()
    }

    /// Returns the bytes that the engine uses.
    pub fn used_bytes(&self) -> Result<u64> {
        self.engine.used_bytes()
    }
}
