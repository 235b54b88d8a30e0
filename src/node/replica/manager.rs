//! The `Replicas` component: the registry of this node's replicas, running or not.

use crate::local::Local;
use crate::peers::Peers;
use crate::replica::activity::{Activity, Visits};
use crate::replica::group::{Group, GroupContext, RootGroup};
use crate::replica::metrics::ReplicaMetrics;
use crate::replica::prefixes::PrefixTable;
use crate::replica::state_machine::GroupStateMachine;
use crate::replica::state_machine::suspects::SuspectGroups;
use crate::storage::Storage;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, ReplicaId, RouteKey};
use dfs_env::{Env, wait_until};
use dfs_raft::RaftGroup;
use dfs_store::meta::MetaStore;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::Notify;

/// A running replica.
#[derive(Clone)]
pub enum RunningReplica {
    Root(Arc<RootGroup>),
    Shard(Arc<Group>),
}

impl RunningReplica {
    pub fn raft(&self) -> &Arc<RaftGroup> {
        match self {
            RunningReplica::Root(group) => &group.raft,
            RunningReplica::Shard(group) => &group.raft,
        }
    }

    pub fn machine(&self) -> &Arc<GroupStateMachine> {
        match self {
            RunningReplica::Root(group) => &group.machine,
            RunningReplica::Shard(group) => &group.machine,
        }
    }

    fn shard(&self) -> Option<&Arc<Group>> {
        match self {
            RunningReplica::Shard(group) => Some(group),
            RunningReplica::Root(_) => None,
        }
    }
}

/// A replica that is not running, with the reason.
pub type InactiveReplica = (GroupId, ReplicaId, String);

/// All replicas of a node.
pub struct Replicas {
    pub(super) env: Env,
    pub(super) local: Arc<Local>,
    pub(super) storage: Arc<Storage>,
    pub(super) peers: Arc<Peers>,
    pub(super) context: GroupContext,
    pub(super) running: RwLock<BTreeMap<GroupId, RunningReplica>>,
    /// Replicas call it under their own locks, so its holder must not call them.
    pub(super) activity: Arc<Mutex<Activity>>,
    /// What the replicas were last told about the disk's free space.
    pub(super) has_low_log_space: Mutex<bool>,
    /// Notified when a replica is added to `running`.
    pub(super) started: Notify,
    /// Unusable replicas, with the reason.
    pub(super) broken: RwLock<BTreeMap<GroupId, (ReplicaId, String)>>,
    /// Replicas that cannot be opened until their log is repaired, with what they are waiting for.
    pub(super) awaiting_repair: RwLock<BTreeMap<GroupId, (ReplicaId, String)>>,
    /// What recoveries from a lost quorum have excluded. Changed under `lifecycle_lock`.
    pub(super) recovery: RwLock<dfs_store::recovery_file::RecoveryRecord>,
    /// Held while a replica is created or removed.
    pub(super) lifecycle_lock: tokio::sync::Mutex<()>,
    /// Replicas that received Raft messages but do not exist on this node, and since when.
    pub(super) awaited_replicas: AwaitedReplicas,
    /// This node is full and no other node could take over leadership, so users get `no_space`.
    pub(super) no_transfer_target: AtomicBool,
    /// Notified after each background flush.
    pub(super) flushed: Notify,
    /// The last flush ran out of space. The database can be full even if the disk is not.
    pub(super) flush_out_of_space: AtomicBool,
}

impl Replicas {
    pub fn new(
        local: Arc<Local>,
        storage: Arc<Storage>,
        peers: Arc<Peers>,
        context: GroupContext,
    ) -> Arc<Replicas> {
        Arc::new(Replicas {
            env: local.env.clone(),
            local,
            storage,
            peers,
            context,
            running: RwLock::default(),
            activity: Arc::default(),
            has_low_log_space: Mutex::new(false),
            started: Notify::new(),
            broken: RwLock::default(),
            awaiting_repair: RwLock::default(),
            recovery: RwLock::default(),
            lifecycle_lock: tokio::sync::Mutex::default(),
            awaited_replicas: Mutex::default(),
            no_transfer_target: AtomicBool::new(false),
            flushed: Notify::new(),
            flush_out_of_space: AtomicBool::new(false),
        })
    }

    /// Returns the environment of Raft and the log; applies and flushes use its threads.
    pub(crate) fn raft_env(&self) -> &Env {
        &self.context.machines.raft_env
    }

    pub(super) fn store(&self) -> &Arc<MetaStore> {
        self.storage.meta_store()
    }

    /// Returns the groups in whose local records a read found corruption.
    pub fn suspects(&self) -> &SuspectGroups {
        &self.context.machines.suspects
    }

    /// Returns the signal that is notified when the local root replica's records change.
    pub fn root_changed(&self) -> &Notify {
        &self.context.machines.root_changed
    }

    /// Returns the running local replica of a group.
    pub fn running(&self, group: GroupId) -> Option<RunningReplica> {
        self.running.read().get(&group).cloned()
    }

    /// Waits until a local replica of the group is running.
    pub async fn wait_running(&self, group: GroupId) {
        wait_until(&self.started, || self.running(group).is_some()).await;
    }

    /// Returns true if the group's replica is broken or waits for log repair.
    pub(super) fn is_inactive(&self, group: GroupId) -> bool {
        self.broken.read().contains_key(&group) || self.awaiting_repair.read().contains_key(&group)
    }

    /// Marks a replica for replacement. It may never have started, have stopped, or keep voting
    /// until it is replaced.
    pub fn mark_broken(&self, group: GroupId, replica: ReplicaId, why: String) {
        tracing::error!(%group, %replica, %why, "a replica must be replaced");
        self.awaiting_repair.write().remove(&group);
        self.broken.write().insert(group, (replica, why));
        self.mark_for_visit(group);
    }

    /// Registers the replicas that must be replaced and those that need log repair. Neither kind is
    /// started.
    pub fn mark_inactive(&self, broken: Vec<InactiveReplica>, needs_repair: Vec<InactiveReplica>) {
        for (group, replica, why) in broken {
            self.mark_broken(group, replica, why);
        }
        for (group, replica, why) in needs_repair {
            tracing::error!(
                %group, %replica, %why,
                "a replica needs log repair before it can open"
            );
            self.awaiting_repair.write().insert(group, (replica, why));
        }
    }

    /// Updates the reason why a replica is still waiting for repair.
    pub fn set_wait_reason(&self, group: GroupId, why: String) {
        if let Some((_, known)) = self.awaiting_repair.write().get_mut(&group) {
            *known = why;
        }
    }

    /// Adds a replica that has started.
    pub(super) fn add_running(&self, group: GroupId, running: RunningReplica) {
        let activity = self.activity.clone();
        let observer = move |role| activity.lock().set(group, role);
        observer(None);
        running.raft().observe_quiescence(Some(Box::new(observer)));
        let is_low = self.has_low_log_space.lock();
        running.raft().set_low_space(*is_low);
        let other = self.running.write().insert(group, running);
        assert!(other.is_none(), "rule 1: group {group} runs twice");
    }

    /// Removes a replica that has stopped, or is about to.
    pub(super) fn take_running(&self, group: GroupId) -> Option<RunningReplica> {
        let running = self.running.write().remove(&group)?;
        running.raft().observe_quiescence(None);
        self.activity.lock().remove(group);
        self.context.machines.prefixes.write().set(group, None);
        Some(running)
    }

    /// Returns the groups that a worker has to visit now. Some may have no running replica.
    pub(crate) fn due(&self, visits: &mut Visits) -> BTreeSet<GroupId> {
        self.activity.lock().take_due(visits, self.env.clock.now())
    }

    /// Like [`Self::due`], for the running replicas.
    pub(crate) fn due_replicas(&self, visits: &mut Visits) -> Vec<(GroupId, RunningReplica)> {
        self.running_among(self.due(visits))
    }

    /// Like [`Self::due`], for the shards that this node leads. Passes the others to `forget`.
    pub(crate) fn due_leaders(
        &self,
        visits: &mut Visits,
        mut forget: impl FnMut(&GroupId),
    ) -> Vec<Arc<Group>> {
        let mut led = Vec::new();
        for group in self.due(visits) {
            match self.local_shard(group) {
                Some(shard) if shard.raft.is_leader() => led.push(shard),
                _ => forget(&group),
            }
        }
        led
    }

    /// Returns the replicas that are not quiesced. Only their groups can have a member that lags.
    pub(crate) fn awake(&self) -> Vec<(GroupId, RunningReplica)> {
        let awake = self.activity.lock().awake.clone();
        self.running_among(awake)
    }

    fn running_among(&self, groups: BTreeSet<GroupId>) -> Vec<(GroupId, RunningReplica)> {
        let running = |group| Some((group, self.running(group)?));
        groups.into_iter().filter_map(running).collect()
    }

    /// Has every worker visit a group, without waking it.
    pub(crate) fn mark_for_visit(&self, group: GroupId) {
        self.activity.lock().mark(group);
    }

    /// Has every worker visit all replicas.
    pub(crate) fn mark_all_for_visit(&self) {
        self.activity.lock().mark_all();
    }

    /// Returns the shards whose records in the local root replica have changed since the last call.
    pub(crate) fn take_changed_shards(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.context.machines.changed_shards.lock())
    }

    /// Returns the prefixes of the local shard replicas.
    pub(crate) fn prefixes(&self) -> RwLockReadGuard<'_, PrefixTable> {
        self.context.machines.prefixes.read()
    }

    /// Returns all running replicas, ordered by group.
    pub fn all(&self) -> Vec<(GroupId, RunningReplica)> {
        let running = self.running.read();
        running.iter().map(|(id, one)| (*id, one.clone())).collect()
    }

    /// Returns the replicas that must be replaced, including those that a recovery has set aside.
    pub fn broken(&self) -> Vec<InactiveReplica> {
        let mut broken = to_list(&self.broken);
        let set_aside = self.recovery.read().set_aside.clone();
        for (group, replica) in set_aside {
            if self.local_replica_id(group) == Some(replica) && !self.is_broken(group, replica) {
                broken.push((group, replica, "a recovery has set it aside".to_owned()));
            }
        }
        broken
    }

    /// Returns true if a recovery has stopped this replica for good.
    pub fn is_set_aside(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.recovery.read().set_aside.get(&group) == Some(&replica)
    }

    /// Returns true if this replica must be replaced.
    pub fn is_broken(&self, group: GroupId, replica: ReplicaId) -> bool {
        let broken = self.broken.read();
        broken.get(&group).is_some_and(|(one, _)| *one == replica)
    }

    /// Returns the replicas that are waiting for log repair.
    pub fn awaiting_repair(&self) -> Vec<InactiveReplica> {
        to_list(&self.awaiting_repair)
    }

    /// Returns the Raft core of the running local replica of a group.
    pub fn raft(&self, group: GroupId) -> Option<Arc<RaftGroup>> {
        let running = self.running.read();
        running.get(&group).map(|one| one.raft().clone())
    }

    /// Returns the running local replica of the root group.
    pub fn root(&self) -> Option<Arc<RootGroup>> {
        match self.running.read().get(&GroupId::ROOT) {
            Some(RunningReplica::Root(group)) => Some(group.clone()),
            _ => None,
        }
    }

    /// Returns all running shard replicas.
    pub fn shards(&self) -> Vec<Arc<Group>> {
        let running = self.running.read();
        let shards = running.values().filter_map(RunningReplica::shard);
        shards.cloned().collect()
    }

    /// Returns the local shard replica that is nearest to a key.
    ///
    /// # Errors
    /// `redirect` if no local shard covers the path.
    pub fn shard_of<'k>(&self, key: impl Into<RouteKey<'k>>) -> Result<Arc<Group>> {
        let key = key.into();
        let prefixes = self.prefixes();
        let found = prefixes
            .shards()
            .on_the_way(key)
            .find_map(|(_, shard)| self.local_shard(shard));
        found.ok_or_else(|| {
            let why = "this node has no replica of the shard that owns the path";
            Error::new(Code::Redirect, why).at(key.path())
        })
    }

    /// Returns the instruments of the local replicas.
    pub fn metrics(&self) -> &ReplicaMetrics {
        &self.context.machines.metrics
    }

    /// Returns the local replica of a shard, if there is one.
    pub fn local_shard(&self, id: GroupId) -> Option<Arc<Group>> {
        self.running(id)?.shard().cloned()
    }

    /// Like [`Self::local_shard`], for request handlers.
    ///
    /// # Errors
    /// `redirect` if this node has no replica of the shard.
    pub fn shard(&self, id: GroupId) -> Result<Arc<Group>> {
        let why = || format!("this node has no replica of shard {id}");
        let here = self.local_shard(id);
        here.ok_or_else(|| Error::new(Code::Redirect, why()))
    }

    /// Returns the id of this node's replica of a group, even if it is not running or its metadata
    /// was lost.
    pub fn local_replica_id(&self, group: GroupId) -> Option<ReplicaId> {
        match self.store().replica(group) {
            Some((record, _)) => Some(record.replica),
            None => self.broken.read().get(&group).map(|(lost, _)| *lost),
        }
    }

    /// Returns true if a tombstone covers this replica: the node has removed it.
    pub fn is_tombstoned(&self, group: GroupId, replica: ReplicaId) -> bool {
        let tombstone = self.store().tombstone(group);
        self.local_replica_id(group) != Some(replica)
            && tombstone.is_ok_and(|highest| highest >= Some(replica))
    }

    /// Returns whether this node leads a group.
    pub(crate) fn leads(&self, group: GroupId) -> bool {
        self.raft(group).is_some_and(|raft| raft.is_leader())
    }

    /// Returns the Raft core of a group that this node leads, and `redirect` on every other node.
    pub(crate) fn ensure_leader(&self, group: GroupId) -> Result<Arc<RaftGroup>> {
        let raft = self.raft(group).filter(|raft| raft.is_leader());
        raft.ok_or_else(|| Error::new(Code::Redirect, "not the leader"))
    }

    /// Returns the root group if this node leads it.
    pub(crate) fn leading_root(&self) -> Option<Arc<RootGroup>> {
        self.root().filter(|root| root.raft.is_leader())
    }

    /// Returns the root group if the local replica is initialized.
    pub(crate) fn initialized_root(&self) -> Option<Arc<RootGroup>> {
        (self.root()).filter(|root| root.machine.has_state())
    }

    /// Returns the root group if this node leads it.
    ///
    /// # Errors
    /// `redirect` on every other node.
    pub(crate) fn ensure_root_leader(&self) -> Result<Arc<RootGroup>> {
        self.leading_root()
            .ok_or_else(|| Error::new(Code::Redirect, "this node does not lead the root group"))
    }

    /// Returns whether a replica is a member, as of a moment that a quorum confirms. A replica
    /// whose removal is uncommitted still is one, because the change may be lost with its leader.
    pub(crate) async fn confirm_membership(
        &self,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<bool> {
        let raft = self.raft(group).ok_or_else(|| {
            Error::new(Code::Redirect, format!("no replica of group {group} here"))
        })?;
        raft.read_barrier().await?;
        Ok(raft.is_member(replica))
    }
}

fn to_list(inactive: &RwLock<BTreeMap<GroupId, (ReplicaId, String)>>) -> Vec<InactiveReplica> {
    let inactive = inactive.read();
    let entry =
        |(group, (replica, why)): (&GroupId, &(ReplicaId, String))| (*group, *replica, why.clone());
    inactive.iter().map(entry).collect()
}

/// Replicas that peers send messages to, but that do not exist on this node.
pub type AwaitedReplicas = Mutex<BTreeMap<(GroupId, ReplicaId), AwaitedReplica>>;

/// A replica that this node expects a split to create.
pub struct AwaitedReplica {
    pub(super) since: Duration,
    /// Time of the last message for the replica.
    pub(super) last_message_at: Duration,
    /// Last index of each local log about `SPLIT_WAIT` after the first message. By then the split
    /// entry was already in a majority of its group's logs.
    pub(super) last_indexes: Vec<(GroupId, u64)>,
}
