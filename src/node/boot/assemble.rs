//! Assembles a node from its log, metadata store, chunk store and groups, on a real or simulated
//! disk. Called at process startup and by tests. It does not handle identity files, directory locks
//! or sockets.

use crate::boot::config::NodeConfig;
use crate::boot::{lost_db, wal_tail};
use crate::caller::ADMIN;
use crate::cluster::component::Cluster;
use crate::cluster::view::{self, ViewCache};
use crate::node::Node;
use crate::peers::wall_clock::WallClock;
use crate::peers::{OnSuperseded, Peers};
use crate::replica::group::GroupContext;
use crate::replica::group::pipeline::NodeInFlight;
use crate::replica::lifecycle::save_replica_list;
use crate::replica::manager::{InactiveReplica, Replicas};
use crate::replica::network::transport::Transport;
use crate::replica::state_machine::MachineContext;
use crate::replica::state_machine::apply::BOOTSTRAP_POSITION;
use crate::replica::state_machine::spool::{self, SPOOL_DIR};
use crate::storage::Storage;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ClusterId, Extensions, GroupId, Keyspace, NodeId, Policy, ReplicaId};
use dfs_env::{Env, KvEngine};
use dfs_net::ClientTls;
use dfs_proto::{ClusterView, Incarnation, NodeInfo, NodeState};
use dfs_raft::{Members, bootstrap_members, members_in_log, members_of};
use dfs_root::{BootstrapParams, CaRecord};
use dfs_store::chunks::{ChunkDisks, ChunkOptions, ChunkStore, DiskMonitor};
use dfs_store::meta::{
    FlushOptions, MetaStore, ReplicaApplyState, ReplicaKeyspaces, ReplicaRecord,
};
use dfs_store::reserve::Reserve;
use dfs_store::wal::{Wal, WalOptions};
use dfs_store::{OnFatal, fail_stop, incarnation};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use tokio::runtime::Handle;
/// Keyspaces of the two initial groups on the first node.
const ROOT_KEYSPACE: Keyspace = Keyspace(1);
const SHARD_KEYSPACE: Keyspace = Keyspace(2);
/// The KV engines of a node.
pub(crate) struct KvEngines {
    /// Stores the groups' records.
    pub meta: Arc<dyn KvEngine>,
    /// Stores the pack index.
    pub index: Arc<dyn KvEngine>,
}

/// Options for opening a [`Core`].
pub(crate) struct CoreOptions {
    pub wal: WalOptions,
    pub chunks: ChunkOptions,
    pub flush: FlushOptions,
    /// Called when a metadata commit fails; terminates the process, except in tests.
    pub on_fatal: OnFatal,
    /// Start even if the log has a torn tail, accepting the loss of its last batch.
    pub accept_lost_tail: bool,
}

impl Default for CoreOptions {
    fn default() -> Self {
        CoreOptions {
            wal: WalOptions::default(),
            chunks: ChunkOptions::default(),
            flush: FlushOptions::default(),
            on_fatal: Arc::new(|what, error| match error.code {
                Code::Corrupt => lost_db::exit_on_corruption(error),
                _ => fail_stop(what, error),
            }),
            accept_lost_tail: false,
        }
    }
}

/// Parameters for bootstrapping a new cluster.
pub(crate) struct FirstNodeParams {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The policy of `/`.
    pub policy: Policy,
    pub ca: CaRecord,
    pub credentials: dfs_root::FirstCredentials,
    pub zone: String,
    pub rack: String,
    pub weight: u32,
}

/// The opened stores of a node.
pub(crate) struct Core {
    /// This start's incarnation.
    pub incarnation: Incarnation,
    /// Needed before the node is assembled, because its endpoint checks certificates by it.
    pub wall_clock: Arc<WallClock>,
    pub wal: Arc<Wal>,
    pub store: Arc<MetaStore>,
    pub chunks: Arc<ChunkDisks>,
    pub reserve: Reserve,
    /// Replicas whose state does not match their log and that peers can replace, with the reason.
    broken: Vec<InactiveReplica>,
    /// Replicas whose log must be repaired before they open, with the reason.
    needs_repair: Vec<InactiveReplica>,
}

impl Core {
    /// Opens the stores in `dir`, or bootstraps them if `first` is given. The bootstrap state is
    /// flushed and synced before this returns.
    ///
    /// # Errors
    /// I/O errors; `corrupt` if data is missing, corrupt or inconsistent and no other node can
    /// restore it.
    pub async fn open(
        env: &Env,
        raft_env: &Env,
        dir: &Path,
        engines: KvEngines,
        options: CoreOptions,
        first: Option<&FirstNodeParams>,
    ) -> Result<Core> {
        let store = MetaStore::open_with(engines.meta, options.flush, options.on_fatal);
        if let Ok(store) = &store {
            ensure_shards_supported(store).map_err(|error| error.at(dir.display()))?;
        }
        let start = incarnation::begin(&*env.disk, dir, env.rng.u64()).await?;
        let incarnation = Incarnation {
            start: start.number,
            nonce: start.nonce,
        };
        let log = dir.join("log");
        let monitor = Arc::<DiskMonitor>::default();
        let wal = Wal::open_with(monitor.watch(raft_env), &log, options.wal).await?;
        let store = store.map_err(|error| lost_db::with_recovery_hint(dir, error))?;
        let recovered = store.recover_keyspaces(env).await;
        recovered.map_err(|error| lost_db::with_recovery_hint(dir, error))?;
        let lost = match first {
            Some(_) => Vec::new(),
            None => {
                let lost = lost_db::lost_replicas(env, dir, &store).await;
                lost.map_err(|error| lost_db::with_recovery_hint(dir, error))?
            }
        };
        let chunks =
            ChunkStore::open_with(monitor.watch(env), dir, engines.index, options.chunks).await?;
        let chunks = ChunkDisks::with_monitor(dir, chunks, monitor);
        let reserve = Reserve::new(env.disk.clone(), dir);
        spool::clear(&*env.disk, &dir.join(SPOOL_DIR)).await?;
        if let Some(first) = first {
            bootstrap(env, &wal, &store, first).await?;
        }
        remove_orphaned_logs(&wal, &store).await?;
        let mut replicated = replicated_groups(&wal, &store).await?;
        replicated.extend(lost.iter().map(|(group, ..)| *group));
        let accept = options.accept_lost_tail;
        let mut broken = validate_replicas(&wal, &store, dir, &replicated)?;
        let replicas = store.replicas();
        let flushed = replicas
            .iter()
            .map(|r| (r.group, r.applied.position))
            .collect();
        let mut needs_repair =
            wal_tail::validate_logs(&wal, &log, accept, &replicated, &flushed).await?;
        needs_repair.retain(|group, _| broken.iter().all(|(other, ..)| other != group));
        let needs_repair = replicas
            .iter()
            .filter_map(|r| Some((r.group, r.replica, needs_repair.remove(&r.group)?)))
            .collect();
        let saved = save_replica_list(env, dir, &store, &lost, None).await;
        saved.map_err(|error| lost_db::with_recovery_hint(dir, error))?;
        broken.extend(lost);
        Ok(Core {
            incarnation,
            wall_clock: WallClock::new(env),
            wal,
            store,
            chunks,
            reserve,
            broken,
            needs_repair,
        })
    }

    /// Returns true if all local replicas are initialized and their logs match their records.
    pub fn is_intact(&self) -> bool {
        let is_initialized =
            |record: &ReplicaRecord| record.applied != ReplicaApplyState::default();
        let inactive = self.broken.len() + self.needs_repair.len();
        inactive == 0 && self.store.replicas().iter().all(is_initialized)
    }

    /// Builds the node on these stores and starts its replicas. Does not register it with the root
    /// group.
    ///
    /// # Errors
    /// `corrupt` if the log and the metadata are inconsistent.
    pub async fn into_node(
        self,
        env: &Env,
        raft_env: Env,
        raft_runtime: &Handle,
        config: NodeConfig,
    ) -> Result<Arc<Node>> {
        let env = &self.wall_clock.wrap(env);
        let raft_env = self.wall_clock.wrap(&raft_env);
        let tls = ClientTls::new(&config.identity.credentials())?;
        let on_exit = config.on_exit.clone();
        let on_superseded: OnSuperseded = Arc::new(move |error| on_exit(error));
        let address = config.address.clone();
        let peers = Peers::new(
            env.clone(),
            config.id,
            self.incarnation,
            address,
            tls,
            self.wall_clock,
            on_superseded,
        );
        let transport = Transport::new(env.clone(), raft_env.clone(), peers.clone());
        let local = Arc::new(config.local(env));
        let storage = Storage::new(
            local.clone(),
            self.store.clone(),
            self.wal.clone(),
            self.chunks,
            self.reserve,
        );
        let machines = MachineContext::new(
            raft_env,
            self.store.clone(),
            config.id,
            &config.data,
            config.limits.applied_bytes_max,
        );
        let context = GroupContext {
            env: env.clone(),
            machines,
            raft_runtime: raft_runtime.clone(),
            wal: self.wal.clone(),
            transport,
            options: config.group_options(),
            in_flight: NodeInFlight::new(raft_runtime.metrics().num_workers()),
        };
        let replicas = Replicas::new(local.clone(), storage.clone(), peers.clone(), context);
        replicas.mark_inactive(self.broken, self.needs_repair);
        replicas.load_recovery().await?;
        let replicated = replicated_groups(&self.wal, &self.store).await?;
        replicas.start_all(&replicated).await?;
        let (saved, times) = view::load_with_times(env, &config.data).await?.unzip();
        let view = newest_view(saved, &config, &replicas)?;
        let views = ViewCache::new(view, &config.data)?;
        let cluster = Cluster::new(
            local.clone(),
            peers,
            replicas.clone(),
            views,
            config.join_addresses.clone(),
            config.offline_after,
        );
        cluster.restore_times(times.unwrap_or_default());
        cluster.propagate_view(&config.nodes);
        let node = Arc::new(Node::new(local, storage, replicas, cluster, config));
        node.replicas.check_free_space().await;
        Ok(node)
    }
}

/// Returns the cluster view to start with: the newer of the local root replica's view and the saved
/// one. A node that has just joined knows only peer addresses.
fn newest_view(
    saved: Option<ClusterView>,
    config: &NodeConfig,
    replicas: &Replicas,
) -> Result<ClusterView> {
    let own = match replicas.root() {
        Some(root) if root.machine.has_state() => match root.cluster_view() {
            // The local replica is corrupt; other nodes have the view.
            Err(error) if error.code == Code::Busy => None,
            own => Some(own?),
        },
        _ => None,
    };
    let known = saved.into_iter().chain(own);
    let known = known.filter(|view| view.cluster == config.cluster);
    let newest = known.max_by_key(|view| view.version);
    Ok(newest.unwrap_or_else(|| {
        let ca = config.identity.credentials().ca;
        view::initial(config.cluster, ca.into(), &[])
    }))
}

/// Returns the groups that have, or may have, voters on other nodes, so that local losses can be
/// restored. Also reads the log, which may contain membership changes that are not flushed yet.
async fn replicated_groups(wal: &Wal, store: &MetaStore) -> Result<BTreeSet<GroupId>> {
    let mut replicated = BTreeSet::new();
    for record in store.replicas() {
        let flushed = members_of(&record.applied.members)?;
        let first_unflushed = record.applied.position.index.next();
        let logged = members_in_log(wal, record.group, first_unflushed).await;
        let alone = |members: &Members| {
            let mut voters = members.voters.iter();
            members.voters.len() == 1 && voters.all(|(replica, _)| *replica == record.replica)
        };
        if !alone(&flushed) || !logged.iter().all(alone) {
            replicated.insert(record.group);
        }
    }
    Ok(replicated)
}

/// Removes the logs of removed replicas. A replica's log is deleted after its records, so a crash
/// in between leaves it behind.
async fn remove_orphaned_logs(wal: &Wal, store: &MetaStore) -> Result<()> {
    for group in wal.groups() {
        if store.replica(group).is_none() && store.tombstone(group)?.is_some() {
            wal.remove_group(group).await?;
        }
    }
    Ok(())
}

/// Bootstraps the root group and the shard of `/`, and flushes them. Both are synced before either
/// replica votes, appends or responds.
async fn bootstrap(
    env: &Env,
    wal: &Wal,
    store: &Arc<MetaStore>,
    first: &FirstNodeParams,
) -> Result<()> {
    let members = bootstrap_members(&[(ReplicaId(1), first.node)]);
    let replica = |group, keyspace| ReplicaRecord {
        group,
        replica: ReplicaId(1),
        keyspaces: ReplicaKeyspaces::single(keyspace),
        applied: ReplicaApplyState {
            position: BOOTSTRAP_POSITION,
            members: members.clone(),
        },
    };
    let wall = env.clock.wall();
    let mut ticket_key = [0; 32];
    env.rng.fill(&mut ticket_key);
    let root_state = dfs_root::bootstrap(BootstrapParams {
        cluster: first.cluster,
        created: wall,
        ticket_key,
        ca: first.ca.clone(),
        node: NodeInfo {
            node: first.node,
            address: String::new(),
            zone: first.zone.clone(),
            rack: first.rack.clone(),
            incarnation: Incarnation::default(),
            version: env!("CARGO_PKG_VERSION").into(),
            weight: first.weight,
            state: NodeState::Member,
            extensions: Extensions::default(),
        },
        admin: ADMIN.into(),
        replicas: 1,
        credentials: first.credentials.clone(),
    });
    let shard_state = dfs_shard::bootstrap(GroupId::FIRST, first.policy, wall.into());
    store.add_replica(replica(GroupId::ROOT, ROOT_KEYSPACE), root_state);
    store.add_replica(replica(GroupId::FIRST, SHARD_KEYSPACE), shard_state);
    for group in [GroupId::ROOT, GroupId::FIRST] {
        wal.purge(group, BOOTSTRAP_POSITION).await?;
    }
    store.flush(env, wal).await?;
    Ok(())
}

/// Checks that this build can apply the log of each local shard. Skips a replica without a readable
/// header, which gets its records from a Raft snapshot.
fn ensure_shards_supported(store: &Arc<MetaStore>) -> Result<()> {
    for record in store.replicas() {
        if record.group != GroupId::ROOT
            && let Ok(view) = store.view(record.keyspaces)
            && let Ok(header) = dfs_shard::read::header(&view)
        {
            header.ensure_supported()?;
        }
    }
    Ok(())
}

/// Checks that each replica and its log exist and are consistent. Returns the inconsistent replicas
/// that peers can replace, and fails for any other.
fn validate_replicas(
    wal: &Wal,
    store: &MetaStore,
    dir: &Path,
    replicated: &BTreeSet<GroupId>,
) -> Result<Vec<(GroupId, ReplicaId, String)>> {
    let restore = "restore the data directory from a backup";
    for group in wal.groups() {
        // If peers have the lost data, the log is kept until they have replaced the replica.
        if store.replica(group).is_none() && !replicated.contains(&group) {
            return Err(lost_db::missing_metadata_error(group, dir));
        }
    }
    let mut broken = Vec::new();
    for record in store.replicas() {
        let group = record.group;
        let log = wal.state(group);
        let why = match log.purged {
            // An empty replica that is waiting for its first Raft snapshot has no log yet.
            None if record.applied == ReplicaApplyState::default() => continue,
            // A Raft snapshot was installed but the log has not been updated yet; `raft` does that.
            // The snapshot came from a leader, so the log has a vote.
            None if replicated.contains(&group) && log.vote.is_some() => continue,
            // The shard was split off just before the process stopped, and was never started.
            None if record.applied.position == BOOTSTRAP_POSITION
                && record.keyspaces.tree != record.keyspaces.own =>
            {
                continue;
            }
            None => format!("the log of group {group} is missing"),
            Some(purged) if purged > record.applied.position => format!(
                "the metadata of group {group} ends at {}, but its log starts after {}: the \
                 metadata is older than the log",
                record.applied.position.index, purged.index
            ),
            Some(_) => continue,
        };
        if !replicated.contains(&group) {
            return Err(Error::corrupt(why).at(dir.display()).hint(restore));
        }
        broken.push((group, record.replica, why));
    }
    Ok(broken)
}
