//! This node's cached knowledge of the cluster: the root group's newest cluster view, which nodes
//! are online or offline, and the group locations. Read throughout the node; updated from heartbeat
//! responses and from the root group's records.
//!
//! - `acting_set`: maps chunks to nodes.
//! - `attachments`: finds the attachments of volumes.
//! - `durable`: waits until the view is saved.
//! - `epochs`: builds the rings.
//! - `liveness`: distributes the online and offline nodes as deltas.
//! - `locations`: distributes the locations of groups as deltas.
//! - `reports`: the locations that nodes report while the root group is unreachable.

mod acting_set;
mod attachments;
mod durable;
pub(crate) mod epochs;
mod file;
pub(crate) mod liveness;
pub(crate) mod locations;
pub(crate) mod reports;

pub use epochs::ring_epoch;
pub use file::{FILE, SavedTimes, load, load_with_times, save};

use crate::cluster::tickets::Tickets;
use crate::cluster::topology::domains::Domains;
use crate::cluster::topology::tolerance::Tolerance;
use crate::cluster::view::epochs::rings;
use crate::cluster::view::file::encode_with_checksum;
use crate::cluster::view::locations::LocationCache;
use attachments::AttachmentIndex;
use bytes::Bytes;
use dfs_core::config::cluster::{Setting, Values};
use dfs_core::error::Result;
use dfs_core::types::{
    ClusterId, ClusterIncarnation, Epoch, Extensions, GroupId, NodeId, ShardTime,
};
use dfs_env::Env;
use dfs_proto::{
    AuditedPaths, ClusterView, GroupLocation, Incarnation, LocationCursor, LocationDelta,
    NodeAddress, NodeInfo, NodeState, RingEpoch, StoredSettings,
};
use dfs_ring::OpenEpochs;
use dfs_root::TicketKey;
use dfs_store::replace::replace;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long the users of a view are trusted after the root leader has last confirmed it. A
/// revocation can go unheard for this long.
const USERS_TRUSTED_FOR: Duration = Duration::from_secs(3_600);
/// Interval at which the view is saved even if it is unchanged, for its [`SavedTimes`].
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// How long a worker thread may take for the rings of a view. A ring takes a millisecond for each node.
const RING_WAIT_MIN: Duration = Duration::from_secs(1);
const RING_WAIT_PER_NODE: Duration = Duration::from_millis(5);

/// How current the view is, and when it is saved next.
#[derive(Default)]
struct Freshness {
    times: SavedTimes,
    /// The view's users are trusted until then, by [`uptime`].
    trusted_until: Duration,
    /// Monotonic time of the next periodic save.
    save_at: Duration,
}

/// Returns monotonic time, including the time for which the machine was suspended.
fn uptime(env: &Env) -> Duration {
    env.clock.now() + env.clock.suspended()
}

/// One immutable state of the cluster, as known to this node.
pub struct ClusterState {
    pub cluster: Arc<ClusterView>,
    pub rings: OpenEpochs,
    /// The failure domains of the nodes in `cluster`.
    pub domains: Arc<Domains>,
    /// The voters and copies that those nodes call for.
    pub tolerance: Tolerance,
    /// The settings in `cluster`, which override this node's own.
    pub settings: Arc<Values>,
    /// The audited paths in `cluster`.
    pub audited: Arc<AuditedPaths>,
    /// The attachments in `cluster`.
    pub attachments: Arc<AttachmentIndex>,
    /// Nodes with a heartbeat in the last few seconds, according to the root leader.
    pub online: BTreeSet<NodeId>,
    /// Nodes that have been unresponsive for longer than the offline timeout.
    pub offline: BTreeSet<NodeId>,
    pub groups: LocationCache,
}

impl ClusterState {
    /// Returns the record of a node, even a removed one.
    pub fn node(&self, id: NodeId) -> Option<&NodeInfo> {
        let at = self
            .cluster
            .nodes
            .binary_search_by_key(&id, |node| node.node);
        at.ok().map(|at| &self.cluster.nodes[at])
    }

    /// Returns the nodes that have joined and have not been removed.
    pub fn members(&self) -> impl Iterator<Item = &NodeInfo> {
        let nodes = self.cluster.nodes.iter();
        nodes.filter(|node| node.state.is_in_cluster())
    }

    /// Returns the address of a node, unless it is unknown or removed.
    pub fn address(&self, id: NodeId) -> Option<NodeAddress> {
        let node = self
            .node(id)
            .filter(|node| node.state != NodeState::Removed)?;
        Some(NodeAddress {
            node: id,
            address: node.address.clone(),
        })
    }

    /// Returns where a group's replicas and leader are.
    pub fn location(&self, group: GroupId) -> Option<&GroupLocation> {
        self.groups.get(group)
    }

    /// Returns the redundancy that the cluster would call for with these nodes instead of its own.
    pub fn tolerance_with(&self, nodes: &[NodeInfo]) -> Tolerance {
        let most = self.settings.get(Setting::MaxFailures);
        Tolerance::with_setting(nodes, &self.domains, most)
    }

    /// Returns true if a node is offline, removed or unknown.
    pub fn is_down(&self, node: NodeId) -> bool {
        self.offline.contains(&node)
            || self
                .node(node)
                .is_none_or(|info| !info.state.is_in_cluster())
    }
}

/// Holds the current cluster state, and persists its cluster view.
pub struct ViewCache {
    current: RwLock<Arc<ClusterState>>,
    /// Monotonic time of the last heartbeat response; `None`: there was none in this incarnation.
    last_response: RwLock<Option<Duration>>,
    freshness: Mutex<Freshness>,
    path: PathBuf,
    /// Held while a view is being installed, so that it cannot overwrite a newer one.
    install_lock: tokio::sync::Mutex<()>,
    pending_save: Arc<Mutex<PendingSave>>,
}

/// The view that is waiting to be saved for the next start.
#[derive(Default)]
struct PendingSave {
    /// The newest view, unless the writer task has already taken it.
    next: Option<(Arc<ClusterState>, SavedTimes)>,
    /// A writer task is running and will pick up `next`. There is one file, so only one task may
    /// write.
    is_writing: bool,
    /// The version that this incarnation has last saved.
    saved: u64,
}

impl PendingSave {
    /// Takes the next view for the writer task, which must exit if there is none.
    fn take(&mut self) -> Option<(Arc<ClusterState>, SavedTimes)> {
        self.is_writing = self.next.is_some();
        self.next.take()
    }
}

impl ViewCache {
    /// Creates the cache with the view that the node starts with.
    ///
    /// # Errors
    /// `corrupt` if no ring can be built from the view.
    pub fn new(view: ClusterView, data: &Path) -> Result<ViewCache> {
        let domains = Arc::new(Domains::of(&view.nodes));
        let settings = settings(&view);
        let most = settings.get(Setting::MaxFailures);
        let first = ClusterState {
            tolerance: Tolerance::with_setting(&view.nodes, &domains, most),
            settings,
            audited: Arc::new(view.extensions.get().unwrap_or_default()),
            attachments: Arc::new(AttachmentIndex::of(&view)),
            domains,
            rings: rings(&view, None)?,
            cluster: Arc::new(view),
            online: BTreeSet::new(),
            offline: BTreeSet::new(),
            groups: LocationCache::default(),
        };
        Ok(ViewCache {
            current: RwLock::new(Arc::new(first)),
            last_response: RwLock::new(None),
            freshness: Mutex::default(),
            path: data.join(FILE),
            install_lock: tokio::sync::Mutex::default(),
            pending_save: Arc::default(),
        })
    }

    /// Returns the newest state.
    pub fn current(&self) -> Arc<ClusterState> {
        self.current.read().clone()
    }

    /// Returns the time of the last heartbeat response from the root leader.
    pub fn last_response(&self) -> Option<Duration> {
        *self.last_response.read()
    }

    /// Returns whether the root leader has confirmed the view within `USERS_TRUSTED_FOR`.
    pub fn are_users_trusted(&self, env: &Env) -> bool {
        uptime(env) < self.freshness.lock().trusted_until
    }

    /// Records that the root leader has no newer view.
    pub fn confirm(&self, env: &Env) {
        let mut freshness = self.freshness.lock();
        let now = uptime(env);
        if freshness.trusted_until + SAVE_INTERVAL <= now + USERS_TRUSTED_FOR
            || freshness.times.confirmed.is_none()
        {
            // The saved confirmation is much older than this one.
            freshness.save_at = Duration::ZERO;
        }
        freshness.trusted_until = now + USERS_TRUSTED_FOR;
        freshness.times.confirmed = Some(env.clock.wall());
    }

    /// Continues the trust that an earlier incarnation had left. A confirmation in the future means
    /// that the wall clock was set back, and leaves none.
    pub fn restore(&self, env: &Env, times: SavedTimes) {
        let now = env.clock.wall();
        let age_ms = times.confirmed.map(|at| now.0.saturating_sub(at.0));
        let age = age_ms.and_then(|ms| u64::try_from(ms).ok());
        let age = age.map_or(Duration::MAX, Duration::from_millis);
        let mut freshness = self.freshness.lock();
        freshness.times = times;
        freshness.trusted_until = uptime(env) + USERS_TRUSTED_FOR.saturating_sub(age);
    }

    /// Saves the view with the current cluster time, if that is due.
    pub fn save_if_due(&self, env: &Env, time: ShardTime) {
        let mut freshness = self.freshness.lock();
        let now = env.clock.now();
        freshness.times.cluster = time;
        if now >= freshness.save_at && freshness.times.confirmed.is_some() {
            freshness.save_at = now + SAVE_INTERVAL;
            drop(freshness);
            self.save_in_background(env);
        }
    }

    /// Applies a heartbeat response. The delta comes with the location cursor that the heartbeat
    /// carried. Returns the groups whose locations have changed.
    pub fn apply_heartbeat_response(
        &self,
        at: Duration,
        online: Vec<NodeId>,
        offline: Vec<NodeId>,
        cursor: LocationCursor,
        delta: LocationDelta,
    ) -> Vec<GroupId> {
        let mut current = self.current.write();
        // Under the lock, so that a reader who sees this time also gets the new state.
        *self.last_response.write() = Some(at);
        let mut groups = current.groups.clone();
        let changed = groups.apply_delta(cursor, delta);
        *current = Arc::new(ClusterState {
            cluster: current.cluster.clone(),
            rings: current.rings.clone(),
            domains: current.domains.clone(),
            tolerance: current.tolerance,
            settings: current.settings.clone(),
            audited: current.audited.clone(),
            attachments: current.attachments.clone(),
            online: online.into_iter().collect(),
            offline: offline.into_iter().collect(),
            groups,
        });
        changed
    }

    /// Installs a newer view and schedules saving it. Returns false if the view is not newer.
    pub async fn install(&self, env: &Env, new: ClusterView, tickets: &Tickets) -> Result<bool> {
        let _guard = self.install_lock.lock().await;
        if new.version <= self.current().cluster.version {
            return Ok(false);
        }
        let known = self.current();
        let new = Arc::new(new);
        let rings = if known.cluster.epochs == new.epochs {
            known.rings.clone()
        } else {
            let wait = RING_WAIT_MIN + RING_WAIT_PER_NODE * new.nodes.len() as u32;
            let new = new.clone();
            let build = move || rings(&new, Some((&known.cluster, &known.rings)));
            // A hung disk may block all worker threads, and revocations must still arrive.
            let built = tokio::time::timeout(wait, env.run_blocking(build.clone())).await;
            built.unwrap_or_else(|_| build())?
        };
        let domains = Arc::new(Domains::of(&new.nodes));
        let settings = settings(&new);
        let attachments = Arc::new(AttachmentIndex::of(&new));
        let audited = Arc::new(new.extensions.get().unwrap_or_default());
        let most = settings.get(Setting::MaxFailures);
        let tolerance = Tolerance::with_setting(&new.nodes, &domains, most);
        tickets.set_keys(ticket_keys(&new));
        {
            let mut current = self.current.write();
            *current = Arc::new(ClusterState {
                cluster: new,
                rings,
                domains,
                tolerance,
                settings,
                audited,
                attachments,
                online: current.online.clone(),
                offline: current.offline.clone(),
                groups: current.groups.clone(),
            });
        }
        self.save_in_background(env);
        Ok(true)
    }

    /// Saves the view in a background task. The file only helps the next start, so a full or slow
    /// disk must not delay revocations or heartbeats.
    fn save_in_background(&self, env: &Env) {
        let is_writing = {
            let mut pending_save = self.pending_save.lock();
            pending_save.next = Some((self.current(), self.freshness.lock().times));
            std::mem::replace(&mut pending_save.is_writing, true)
        };
        if is_writing {
            return;
        }
        let spawn = env.spawn.clone();
        let env = env.clone();
        let path = self.path.clone();
        let pending_save = self.pending_save.clone();
        let task = async move {
            let next = || pending_save.lock().take();
            while let Some((view, times)) = next() {
                let bytes = encode_with_checksum(&view.cluster, times);
                if let Err(error) = replace(env.disk.as_ref(), &path, bytes).await {
                    tracing::warn!(%error, "cannot save the cluster view for the next start");
                } else {
                    pending_save.lock().saved = view.cluster.version;
                }
            }
        };
        spawn.spawn("save cluster view", Box::pin(task));
    }
}

/// Returns the ticket keys of a view, newest last.
pub fn ticket_keys(view: &ClusterView) -> Vec<TicketKey> {
    let keys = view.ticket_keys.iter().map(|(epoch, key)| TicketKey {
        epoch: *epoch,
        key: *key,
        created: ShardTime(0),
    });
    keys.collect()
}

fn settings(view: &ClusterView) -> Arc<Values> {
    let stored: StoredSettings = view.extensions.get().unwrap_or_default();
    Arc::new(stored.0)
}

/// Returns the placeholder view of a node that has none yet, with only the given peer addresses.
/// Every real view is newer.
pub fn initial(cluster: ClusterId, ca: Bytes, peer: &[NodeAddress]) -> ClusterView {
    let info = |peer: &NodeAddress| NodeInfo {
        node: peer.node,
        address: peer.address.clone(),
        zone: String::new(),
        rack: String::new(),
        incarnation: Incarnation::default(),
        version: String::new(),
        weight: 0,
        state: NodeState::Member,
        extensions: Extensions::default(),
    };
    let mut nodes: Vec<NodeInfo> = peer.iter().map(info).collect();
    nodes.sort_by_key(|info| info.node);
    ClusterView {
        version: 0,
        cluster,
        incarnation: ClusterIncarnation(0),
        recovery: dfs_proto::RecoveryInfo::default(),
        sealed_ca: Bytes::new(),
        nodes,
        epochs: vec![RingEpoch {
            epoch: Epoch(0),
            base: 1,
            members: Vec::new(),
            extensions: Extensions::default(),
        }],
        ticket_keys: Vec::new(),
        accounts: Arc::default(),
        ca,
        time: ShardTime(0),
        extensions: Extensions::default(),
    }
}

/// Returns the state of a cluster with these nodes, which are all in the ring, for a test. The
/// nodes that are not `offline` are online.
#[cfg(test)]
pub(crate) fn test_state(nodes: Vec<NodeInfo>, offline: &[u64]) -> Arc<ClusterState> {
    test_state_with(nodes, offline, &[])
}

/// Like [`test_state`], with these redundancies in use.
#[cfg(test)]
pub(crate) fn test_state_with(
    nodes: Vec<NodeInfo>,
    offline: &[u64],
    redundancies: &[&str],
) -> Arc<ClusterState> {
    let mut view = initial(ClusterId([3; 16]), Bytes::new(), &[]);
    let mut in_use = dfs_proto::RedundanciesInUse::default();
    for text in redundancies {
        in_use.insert(text.parse().expect("the redundancy is valid"));
    }
    view.extensions.set_or_remove(&in_use);
    view.epochs[0].members = crate::cluster::topology::domains::ring_members(nodes.iter());
    let ids = nodes.iter().map(|info| info.node);
    let (offline, online) = ids.partition(|node| offline.contains(&node.0));
    view.nodes = nodes;
    let views = ViewCache::new(view, Path::new("/node")).expect("the nodes form a ring");
    views.apply_heartbeat_response(
        Duration::ZERO,
        online,
        offline,
        Default::default(),
        Default::default(),
    );
    views.current()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_env::sim;

    #[tokio::test(start_paused = true)]
    async fn users_are_trusted_for_an_hour_after_a_confirmation_even_across_restarts() {
        let (env, _) = sim::env(6);
        let dir = Path::new("/node");
        env.disk.create_dir(dir).await.unwrap();
        let minutes = |count: u64| tokio::time::sleep(Duration::from_secs(60 * count));
        let view = initial(ClusterId([3; 16]), Bytes::new(), &[]);
        let views = ViewCache::new(view, dir).unwrap();
        assert!(!views.are_users_trusted(&env));
        views.confirm(&env);
        views.save_if_due(&env, ShardTime(7));
        let restart = async |change: fn(&mut SavedTimes)| {
            let (view, mut times) = load_with_times(&env, dir).await.unwrap().unwrap();
            assert_eq!(times.cluster, ShardTime(7));
            change(&mut times);
            let views = ViewCache::new(view, dir).unwrap();
            views.restore(&env, times);
            views
        };
        minutes(59).await;
        let restarted = restart(|_| {}).await;
        assert!(views.are_users_trusted(&env) && restarted.are_users_trusted(&env));
        minutes(2).await;
        assert!(!views.are_users_trusted(&env) && !restarted.are_users_trusted(&env));
        assert!(!restart(|_| {}).await.are_users_trusted(&env));
        let set_back =
            restart(|times| times.confirmed = Some(dfs_core::types::WallTime(i64::MAX))).await;
        assert!(!set_back.are_users_trusted(&env));
        restarted.confirm(&env);
        assert!(restarted.are_users_trusted(&env));
    }

    /// Heartbeats wait for a view to be installed, so installing must not wait for the disk.
    #[tokio::test(start_paused = true)]
    async fn a_slow_disk_does_not_delay_installs_and_saves_the_newest_view() {
        let (env, handles) = sim::env(5);
        let dir = Path::new("/node");
        env.disk.create_dir(dir).await.unwrap();
        let old = initial(ClusterId([3; 16]), Bytes::new(), &[]);
        let views = ViewCache::new(old.clone(), dir).unwrap();
        let tickets = Tickets::default();
        let slow = Duration::from_secs(60);
        let second = Duration::from_secs(1);
        handles.disk.set_sync_latency(slow);
        for version in 1..10 {
            let new = ClusterView {
                version,
                ..old.clone()
            };
            let installing = views.install(&env, new, &tickets);
            let installed = tokio::time::timeout(second, installing).await;
            assert_eq!(installed, Ok(Ok(true)), "version {version}");
            assert_eq!(views.current().cluster.version, version);
            tokio::time::sleep(second).await;
        }
        // The first view was already being written; the intermediate ones are skipped.
        tokio::time::sleep(2 * slow).await;
        let saved = load(&env, dir).await.unwrap().unwrap();
        assert_eq!(saved.version, 9);
        assert!(handles.spawn.panics().is_empty());
    }
}
