//! The `Cluster` component, and the questions that it answers from the current cluster view.

use crate::cluster::liveness::Liveness;
use crate::cluster::tickets::{Signer, Tickets};
use crate::cluster::usage::UsageState;
use crate::cluster::view::locations::LocationLog;
use crate::cluster::view::reports::Reports;
use crate::cluster::view::{ClusterState, SavedTimes, ViewCache, ticket_keys};
use crate::local::Local;
use crate::peers::Peers;
use crate::replica::manager::Replicas;
use crate::replica::prefixes::PrefixTable;
use dfs_core::config::cluster::Setting;
use dfs_core::error::Result;
use dfs_core::limits::ADVERTISED_NODES_MAX;
use dfs_core::types::{ClusterIncarnation, GroupId, NodeId, ReplicaId, ShardTime, Uid};
use dfs_env::Env;
use dfs_net::{Endpoint, OldestCas};
use dfs_proto::ca::CaState;
use dfs_proto::{ClusterView, FaultReport, GroupLocation, NodeAddress};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Timeout for one node heartbeat or cluster view request.
pub(crate) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's knowledge of the cluster, and its way to other nodes and to the leader of any group.
pub(crate) struct Cluster {
    pub(super) env: Env,
    pub(super) local: Arc<Local>,
    pub(super) peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) views: ViewCache,
    /// The node addresses configured by the operator; probed while the root group is unreachable.
    pub(super) join_addresses: Vec<String>,
    /// The node's own value; see [`Cluster::offline_after`].
    offline_after: Duration,
    /// The listening endpoint; set once it is bound.
    pub(super) endpoint: OnceLock<Endpoint>,
    /// The node that last responded as root leader.
    pub(super) root_hint: Mutex<Option<NodeId>>,
    /// The node heartbeats received while this node leads the root group.
    pub(super) liveness: Mutex<Liveness>,
    /// The group locations that this node publishes as root leader. Locked before `liveness`.
    pub(super) location_log: Mutex<LocationLog>,
    /// The prefix of each group's [`location`](Self::location).
    pub(super) prefixes: RwLock<PrefixTable>,
    pub(super) tickets: Tickets,
    pub(super) usage: UsageState,
    /// What this node has found out about itself and its links.
    pub(super) faults: Mutex<FaultReport>,
    /// When each node last told a probe that its data disk hangs. It responds, but cannot vote.
    pub(super) hung_peers: Mutex<BTreeMap<NodeId, Duration>>,
    /// Start time, on the monotonic clock.
    started: Duration,
    /// What the nodes have reported since the root group became unreachable.
    pub(super) reports: Mutex<Reports>,
    /// A round of probes has ended while the root group was unreachable.
    pub(super) has_probed: AtomicBool,
    /// Held while `catch_up_with_root` fetches the view. Holds the monotonic time at which the last
    /// fetch started, and its result.
    pub(super) last_catch_up: tokio::sync::Mutex<(Duration, Result<()>)>,
}

impl Cluster {
    pub(crate) fn new(
        local: Arc<Local>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        views: ViewCache,
        join_addresses: Vec<String>,
        offline_after: Duration,
    ) -> Arc<Cluster> {
        Arc::new(Cluster {
            env: local.env.clone(),
            started: local.env.clock.now(),
            reports: Mutex::default(),
            has_probed: AtomicBool::new(false),
            last_catch_up: tokio::sync::Mutex::new((Duration::ZERO, Ok(()))),
            local,
            peers,
            replicas,
            views,
            join_addresses,
            offline_after,
            endpoint: OnceLock::new(),
            root_hint: Mutex::default(),
            faults: Mutex::default(),
            hung_peers: Mutex::default(),
            liveness: Mutex::default(),
            location_log: Mutex::default(),
            prefixes: RwLock::default(),
            tickets: Tickets::default(),
            usage: UsageState::default(),
        })
    }

    /// Returns what this node knows of the cluster now.
    pub(crate) fn view(&self) -> Arc<ClusterState> {
        self.views.current()
    }

    /// Returns the state of the CAs in the current view.
    pub(crate) fn ca_state(&self) -> CaState {
        CaState::of(&self.view().cluster.extensions)
    }

    /// Returns how often the cluster has been recovered from a lost quorum.
    pub(crate) fn incarnation(&self) -> ClusterIncarnation {
        self.view().cluster.incarnation
    }

    /// Returns the time since the root leader's last heartbeat response, or since the start.
    pub(crate) fn since_root_contact(&self) -> Duration {
        let last = self.views.last_response().unwrap_or(self.started);
        self.env.clock.now().saturating_sub(last)
    }

    /// Returns the location of a group, for routing requests: the root leader's or, while that is
    /// unreachable, a newer one from the group's own replicas.
    pub(crate) fn location(&self, group: GroupId) -> Option<Arc<GroupLocation>> {
        let reported = self.reports.lock().get(group);
        let known = self.view().groups.get_shared(group).into_iter();
        known.chain(reported).max_by_key(|location| location.term)
    }

    /// Returns the groups that have a [`location`](Self::location).
    pub(crate) fn located_groups(&self) -> BTreeSet<GroupId> {
        let mut groups: BTreeSet<GroupId> = self.reports.lock().groups().collect();
        groups.extend(self.view().groups.iter().map(|location| location.group));
        groups
    }

    /// Records that the current view has all revocations so far.
    pub(crate) fn confirm_view(&self) {
        self.views.confirm(&self.env);
        self.save_view_if_due();
    }

    /// Saves the view from time to time, for the times that are stored with it.
    pub(super) fn save_view_if_due(&self) {
        self.views.save_if_due(&self.env, self.ticket_time());
    }

    /// Continues from the times that an earlier incarnation saved.
    pub(crate) fn restore_times(&self, saved: SavedTimes) {
        self.peers.clock().advance_to(saved.cluster);
        self.peers.wall_clock.restore(saved.confirmed);
        self.views.restore(&self.env, saved);
    }

    /// Returns the cache that heartbeat responses update.
    pub(crate) fn views(&self) -> &ViewCache {
        &self.views
    }

    /// Returns the connections to the other nodes.
    pub(crate) fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    /// Returns the issuer of chunk tickets, which has the keys of the current view.
    pub(crate) fn tickets(&self) -> &Tickets {
        &self.tickets
    }

    /// Returns how long a node must be unresponsive to be considered offline.
    pub(crate) fn offline_after(&self) -> Duration {
        let set = self.view().settings.get(Setting::OfflineAfter);
        set.map_or(self.offline_after, Duration::from_millis)
    }

    /// Returns the listening endpoint, once it is bound.
    pub(crate) fn endpoint(&self) -> Option<&Endpoint> {
        self.endpoint.get()
    }

    /// Sets the listening endpoint; peers can be dialled from then on.
    pub(crate) fn set_endpoint(&self, endpoint: Endpoint) {
        self.peers.set_endpoint(endpoint.clone());
        // Set only once, at startup.
        let _ = self.endpoint.set(endpoint);
        self.recheck_connections();
    }

    /// Returns cluster time, against which tickets and chunk proofs expire.
    pub fn ticket_time(&self) -> ShardTime {
        self.peers.clock().now()
    }

    /// Returns the signer for a user at the current cluster time.
    pub(crate) fn signer(&self, user: Uid) -> Signer {
        self.tickets().signer(user, self.ticket_time())
    }

    /// Installs a cluster view if it is newer than the current one. Records its feature level first,
    /// because this node then writes at that level.
    pub async fn install_view(&self, view: ClusterView) -> Result<()> {
        self.peers.adopt_level(&view.extensions).await?;
        if self.views.install(&self.env, view, &self.tickets).await? {
            self.propagate_view(&[]);
        }
        Ok(())
    }

    /// Propagates the current cluster view to the ticket keys, the peers and the endpoint. `more`
    /// lists addresses that are not in the view yet.
    pub(crate) fn propagate_view(&self, more: &[dfs_proto::NodeAddress]) {
        let view = self.view();
        self.tickets.set_keys(ticket_keys(&view.cluster));
        self.replicas.mark_all_for_visit();
        let ban = self.ban();
        let is_known = view.cluster.version > 0;
        (self.peers).set_cluster_incarnation(is_known.then_some(ban.incarnation));
        self.peers.clock().advance_to(view.cluster.time);
        let members = view.members().map(|info| info.node).collect();
        self.peers.wall_clock.set_members(self.local.id, members);
        let mut addresses = more.to_vec();
        for info in view.members() {
            addresses.retain(|known| known.node != info.node);
            addresses.extend(view.address(info.node));
            self.peers.record_incarnation(info.node, info.incarnation);
            if info.node == self.local.id {
                // Detects a copy of this node that was started later. Existing connections do not
                // repeat the handshake, so they would not reveal it.
                self.peers.check_own_incarnation(info.incarnation);
            }
        }
        addresses.retain(|known| known.node != self.local.id && !known.address.is_empty());
        addresses.retain(|known| !ban.lost.contains(&known.node));
        self.peers.set_addresses(&addresses);
        self.recheck_connections();
    }

    /// Closes the connections that the current view no longer admits.
    fn recheck_connections(&self) {
        if let Some(endpoint) = self.endpoint.get() {
            let state = self.ca_state();
            endpoint.set_oldest_cas(OldestCas {
                nodes: state.issued,
                clients: state.oldest(),
            });
            endpoint.recheck();
        }
    }

    /// Returns the nodes that may receive new work: this node and those with a recent heartbeat.
    pub(crate) fn online_nodes(&self) -> std::collections::BTreeSet<NodeId> {
        let view = self.view();
        let online = view.online.iter().copied();
        online.chain([self.local.id]).collect()
    }

    /// Returns node addresses to give to clients and peers: this node's first, then other members'.
    pub(crate) fn advertised_nodes(&self) -> Vec<NodeAddress> {
        let view = self.view();
        let own = NodeAddress {
            node: self.local.id,
            address: self.peers.address.read().clone(),
        };
        let others = view
            .members()
            .filter(|node| node.node != self.local.id && !node.address.is_empty())
            .map(|node| NodeAddress {
                node: node.node,
                address: node.address.clone(),
            });
        std::iter::once(own)
            .chain(others)
            .take(ADVERTISED_NODES_MAX)
            .collect()
    }

    /// Returns the replicas of a group that their nodes report as unusable.
    pub(crate) fn broken_replicas(&self, group: GroupId) -> BTreeSet<ReplicaId> {
        let view = self.view();
        let location = view.location(group);
        location
            .map(|location| location.broken.iter().copied().collect())
            .unwrap_or_default()
    }
}
