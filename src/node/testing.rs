//! Runs a node on a simulated host: the same composition as `serve`, without identity files,
//! directory locks or real sockets. Called by `sim`.

use crate::auth::enroll::enroll_on_endpoint;
use crate::auth::identity::Identity;
use crate::boot::assemble::{Core, CoreOptions, FirstNodeParams, KvEngines};
use crate::boot::clone_check::ensure_not_a_clone;
use crate::boot::config::NodeConfig;
use crate::boot::serve::DeferredService;
use crate::boot::tasks;
use crate::node::Node;
use crate::placement::component::SplitThresholds;
use crate::replica::manager::RunningReplica;
use crate::work_limits::WorkLimits;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{
    ChunkHash, ClusterId, Compression, Credentials, Epoch, GroupId, NodeId, Policy, ReplicaId,
    Subject,
};
use dfs_env::Env;
use dfs_env::kv::KvEngine;
use dfs_identity::{JoinToken, KeyEncryptionKey};
use dfs_net::{Endpoint, ServerParts, ServerTls};
use dfs_proto::call::{self, PeerCall};
use dfs_proto::{JoinKind, NodeAddress, Succession};
use dfs_raft::{GroupOptions, GroupStatus};
use dfs_root::CaRecord;
use dfs_shard::read::{header, is_removed, parent_link};
use dfs_shard::schema::keys;
use dfs_shard::schema::records::ParentLink;
use dfs_shard::state::subtree::StoredTreeIter;
use dfs_store::chunks::{ChunkOptions, DiskAccess, DiskOwner, DiskPlan};
use dfs_store::meta::{FlushOptions, ReadView, TREE_TABLES};
use dfs_store::record::record_hash;
use dfs_store::wal::WalOptions;
use dfs_store::{KeyspaceRead, VisitRecord};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// Receives the reason why the process would have exited.
pub type OnExit = Arc<dyn Fn(&str) + Send + Sync>;

/// Store sizes. They are small, so that a short run switches log segments, flushes and fills packs.
#[derive(Clone)]
pub struct Sizes {
    pub wal: WalOptions,
    pub chunks: ChunkOptions,
    pub flush: FlushOptions,
}

/// The contents of a node's identity files.
#[derive(Clone)]
pub struct NodeCredentials {
    pub credentials: Arc<Mutex<Credentials>>,
    /// The key-encryption keys. Like the credentials, they are kept across incarnations.
    pub keks: Arc<Mutex<Vec<KeyEncryptionKey>>>,
    /// Peer addresses from the join response.
    pub nodes: Vec<NodeAddress>,
    /// The node that this one has replaced.
    pub predecessor: Option<NodeId>,
}

/// The epoch of the single-node ring, which the first join closes.
const FIRST_EPOCH: Epoch = Epoch(1);

/// Shorter than in production, because simulated runs are short.
const OFFLINE_AFTER: Duration = Duration::from_secs(6);

/// Idle time after which a shard is merged; also shorter than in production.
const MERGE_AFTER: Duration = Duration::from_secs(2);
/// So small that a file with a few versions crosses shards in several pieces.
const PIECE_BYTES: usize = 1 << 10;
/// So few that shards run out of ids, but more than twice what one piece needs.
const IDS_PER_RANGE: u64 = 256;

/// The parameters with which a simulated node starts.
pub struct StartParams {
    pub env: Env,
    pub dir: PathBuf,
    pub meta: Arc<dyn KvEngine>,
    pub index: Arc<dyn KvEngine>,
    pub cluster: ClusterId,
    pub identity: NodeCredentials,
    /// The advertised HOST:PORT.
    pub address: String,
    /// Only for the first start of the first node: the policy of `/`, and the CA.
    pub first: Option<(Policy, CaRecord)>,
    pub sizes: Sizes,
    /// Entry count at which a shard is split automatically; 0: never.
    pub split_entries: u64,
    pub on_exit: OnExit,
}

/// A node whose stores are open.
pub struct Opened {
    start: StartParams,
    core: Core,
}

/// A serving node. It runs until its runtime shuts down.
pub struct SimNode {
    node: Arc<Node>,
}

impl StartParams {
    fn options(&self) -> CoreOptions {
        let sizes = self.sizes.clone();
        let log = self.on_exit.clone();
        let chunks = self.on_exit.clone();
        let meta = self.on_exit.clone();
        CoreOptions {
            wal: WalOptions {
                on_fatal: Arc::new(move |kind, error| log(&format!("{kind}: {error}"))),
                ..sizes.wal
            },
            chunks: ChunkOptions {
                on_fatal: Arc::new(move |kind, error| chunks(&format!("{kind}: {error}"))),
                ..sizes.chunks
            },
            flush: sizes.flush,
            on_fatal: Arc::new(move |kind, error| meta(&format!("{kind}: {error}"))),
            accept_lost_tail: false,
        }
    }
}

/// Opens the stores, or bootstraps them if `first` is set.
///
/// # Errors
/// The same as at a production start.
pub async fn open(start: StartParams) -> Result<Opened> {
    let node = node_of(&start.identity)?;
    let first = start.first.clone().map(|(policy, ca)| FirstNodeParams {
        cluster: start.cluster,
        node,
        policy,
        ca,
        credentials: dfs_root::FirstCredentials::default(),
        zone: String::new(),
        rack: String::new(),
        weight: 1,
    });
    let engines = KvEngines {
        meta: start.meta.clone(),
        index: start.index.clone(),
    };
    let env = &start.env;
    let options = start.options();
    let core = Core::open(env, env, &start.dir, engines, options, first.as_ref()).await?;
    Ok(Opened { start, core })
}

fn node_of(identity: &NodeCredentials) -> Result<NodeId> {
    match identity.credentials.lock().certificate_info()?.subject {
        Subject::Node(node) => Ok(node),
        Subject::User { .. } | Subject::Volume(_) => Err(Error::failed(
            "the credentials belong to a user, not a node",
        )),
    }
}

/// Joins as a new node, over an endpoint of the simulation.
pub async fn join(
    env: &Env,
    endpoint: &Endpoint,
    addresses: &[String],
    token: &str,
    predecessor: Option<NodeId>,
) -> Result<NodeCredentials> {
    let token = JoinToken::parse(token)?;
    let kind = JoinKind::Node {
        address: String::new(),
        zone: String::new(),
        rack: String::new(),
        weight: 1,
        version: env!("CARGO_PKG_VERSION").into(),
        pin: None,
        succession: predecessor.map(|predecessor| Succession {
            predecessor,
            inherits_weight: true,
            disk_cluster: None,
        }),
    };
    let (credentials, joined) =
        enroll_on_endpoint(env, endpoint, addresses, &token, (kind, None)).await?;
    Ok(NodeCredentials {
        credentials: Arc::new(Mutex::new(credentials)),
        keks: Arc::default(),
        nodes: joined.nodes,
        predecessor,
    })
}

impl Opened {
    /// Gives the node chunk directories, as `--chunks` does. Call it on every start.
    ///
    /// # Errors
    /// The same as at a production start.
    pub async fn attach_disks(&self, access: Arc<dyn DiskAccess>, named: &[PathBuf]) -> Result<()> {
        let owner = DiskOwner {
            cluster: self.start.cluster,
            node: node_of(&self.start.identity)?,
        };
        let StartParams { env, dir, .. } = &self.start;
        let predecessor = self.start.identity.predecessor;
        let plan = DiskPlan::adopting(env, access, dir, named, Some(owner), predecessor);
        self.core.chunks.attach(plan.await?, owner).await
    }

    /// Starts serving on the endpoint that `bind` creates, in the same order as production.
    pub async fn serve(
        self,
        bind: impl FnOnce(&Env, ServerParts) -> Result<Endpoint>,
    ) -> Result<SimNode> {
        let Opened { start, core } = self;
        let env = start.env;
        let tls = ServerTls::new(&start.identity.credentials.lock())?;
        let deferred = Arc::new(DeferredService::default());
        let endpoint = bind(
            &core.wall_clock.wrap(&env),
            ServerParts::new(tls, deferred.clone()).with_admission_check(deferred.clone()),
        )?;
        let end = start.on_exit.clone();
        let config = NodeConfig {
            id: node_of(&start.identity)?,
            cluster: start.cluster,
            address: start.address,
            detects_address: false,
            zone: String::new(),
            rack: String::new(),
            weight: 1,
            data: start.dir,
            identity: Identity::in_memory(start.identity.credentials, start.identity.keks),
            nodes: start.identity.nodes,
            join_addresses: Vec::new(),
            offline_after: OFFLINE_AFTER,
            lease_reads: true,
            description: Default::default(),
            max_failures: dfs_core::limits::FAILURES_DEFAULT,
            limits: WorkLimits {
                piece_bytes: PIECE_BYTES,
                ids_per_range: IDS_PER_RANGE,
                prunes_eagerly: true,
                ..WorkLimits::SMALL
            },
            raft: GroupOptions::small(),
            buckets: dfs_core::config::GatewayConfig::default().buckets(),
            split_thresholds: SplitThresholds {
                // Shards of a few entries would otherwise become too many to simulate.
                pause: Duration::from_secs(60),
                entries: start.split_entries,
                rate: 0,
                merge_entries: start.split_entries / 3,
                merge_after: MERGE_AFTER,
            },
            on_exit: Arc::new(move |error| end(&error.to_string())),
        };
        ensure_not_a_clone(&env, &endpoint, &config).await?;
        let node = core
            .into_node(&env, env.clone(), &Handle::current(), config)
            .await?;
        node.cluster.set_endpoint(endpoint);
        deferred.set(node.clone());
        tasks::start(&node);
        node.register().await?;
        Ok(SimNode { node })
    }
}

/// The Raft state of one replica.
pub struct ReplicaState {
    /// The node that has the replica.
    pub node: NodeId,
    pub status: GroupStatus,
    /// The replica believes that it is the leader.
    pub is_leader: bool,
    /// A joint membership change is in progress.
    pub joint: bool,
}

/// The nodes' responses to writes that they must reject.
pub type StaleWriteResults = Arc<Mutex<Vec<(NodeId, Result<()>)>>>;

/// The running replicas, and the reasons why others are not running.
pub type ReplicaSummary = (Vec<(GroupId, ReplicaId)>, Vec<String>);

impl SimNode {
    /// Returns the running replicas, and the reasons why others are not running.
    pub fn replicas(&self) -> ReplicaSummary {
        let all = self.node.replicas.all().into_iter();
        let running = all.map(|(group, one)| (group, one.raft().status().replica));
        let groups = &self.node.replicas;
        let held = groups.broken().into_iter().chain(groups.awaiting_repair());
        (running.collect(), held.map(|(_, _, why)| why).collect())
    }

    /// Checks the node's readiness, as `/readyz` does.
    ///
    /// # Errors
    /// Why it is not ready.
    pub fn ensure_ready(&self) -> Result<()> {
        self.node.cluster.ensure_ready()
    }

    /// Returns the Raft state of each local replica.
    pub fn replica_states(&self) -> Vec<ReplicaState> {
        let replica_state = |(_, running): (GroupId, RunningReplica)| {
            let raft = running.raft();
            ReplicaState {
                node: self.node.local.id,
                status: raft.status(),
                is_leader: raft.is_leader(),
                joint: raft.members().joint,
            }
        };
        self.node
            .replicas
            .all()
            .into_iter()
            .map(replica_state)
            .collect()
    }

    /// Sends every other node a chunk under the first ring epoch, unless that epoch is still open,
    /// and collects the responses in `results`. Call it within the node's runtime.
    pub fn send_stale_epoch_writes(&self, results: &StaleWriteResults) {
        let view = self.node.cluster.view();
        if view.rings.is_open(FIRST_EPOCH) {
            return;
        }
        let others = view.members().filter(|one| one.node != self.node.local.id);
        for to in others.map(|one| one.node) {
            let node = self.node.clone();
            let results = results.clone();
            let offer = async move {
                let response = send_stale_epoch_write(&node, to).await;
                results.lock().push((to, response));
            };
            self.node
                .env
                .spawn
                .spawn("stale epoch write", Box::pin(offer));
        }
    }

    /// Returns true if the local replica of the shard of `/` believes that it is the leader.
    pub fn leads_first_shard(&self) -> bool {
        let raft = self.node.replicas.raft(GroupId::FIRST);
        raft.is_some_and(|raft| raft.is_leader())
    }

    /// Returns the number of voters of each group with a local replica; 0 during a membership
    /// change.
    pub fn voters(&self) -> Vec<usize> {
        let count = |running: RunningReplica| {
            let members = running.raft().members();
            if members.joint || !members.learners.is_empty() {
                0
            } else {
                members.voters.len()
            }
        };
        let groups = self.node.replicas.all().into_iter();
        groups.map(|(_, running)| count(running)).collect()
    }

    /// Returns where the shards that this node leads are attached, except for removed ones.
    pub fn parent_links(&self) -> Result<Vec<(GroupId, ParentLink)>> {
        let mut links = Vec::new();
        for shard in self.node.replicas.shards() {
            let view = shard.machine.view()?;
            if shard.raft.is_leader() && !is_removed(&view)? {
                links.extend(parent_link(&view)?.map(|link| (shard.id, link)));
            }
        }
        Ok(links)
    }

    /// Returns the keys of the records that the shards led here keep for directory snapshots.
    pub fn snapshot_records(&self) -> Result<Vec<(GroupId, Vec<u8>)>> {
        let mut found = Vec::new();
        for shard in self.node.replicas.shards() {
            if !shard.raft.is_leader() {
                continue;
            }
            scan_own_records(&shard.machine.state()?.1, &mut |key, _| {
                if matches!(key, [keys::HISTORY | keys::RETAINED | keys::SNAPSHOTS, ..]) {
                    found.push((shard.id, key.to_vec()));
                }
                Ok(true)
            })?;
        }
        Ok(found)
    }

    /// Returns each group's applied index and a hash of all its records. Replicas with the same
    /// applied index must have the same hash.
    pub fn states(&self) -> Result<Vec<(GroupId, u64, u64)>> {
        let mut states = Vec::new();
        for (group, running) in self.node.replicas.all() {
            let view = match running {
                RunningReplica::Root(root) => root.machine.state()?.1,
                RunningReplica::Shard(shard) => shard.machine.state()?.1,
            };
            states.push((group, view));
        }
        let state = |(group, view): (GroupId, ReadView)| {
            // Use an order-independent sum: the scan order differs if the keyspace is shared with
            // other shards.
            let mut sum = 0u64;
            let mut add = |key: &[u8], value: &[u8]| {
                sum = sum.wrapping_add(record_hash(key, value));
                Ok(true)
            };
            scan_own_records(&view, &mut add)?;
            let (now, _) = (self.node.storage.meta_store().replica(group))
                .ok_or_else(|| Error::failed(format!("no replica of group {group}")))?;
            let index = now.applied.position.index.0;
            Ok((group, index, sum))
        };
        states.into_iter().map(state).collect()
    }

    /// Returns the groups in which a replica of this node has ever differed from a majority.
    pub fn diverged_groups(&self) -> Vec<GroupId> {
        self.node.replicas.diverged_groups()
    }
}

/// Sends a chunk to a node as a sender that knows only the first epoch would.
async fn send_stale_epoch_write(node: &Node, to: NodeId) -> Result<()> {
    let bytes = Bytes::from_static(b"a chunk for a ring of long ago");
    let hash = ChunkHash::of(&bytes);
    let len = bytes.len() as u32;
    let epoch = FIRST_EPOCH;
    let mut stream = node.cluster.peers().open(to).await?;
    let call = call::PutChunk {
        fragment: hash.into(),
        len,
        epoch,
        compression: Compression::Off,
    };
    stream.send_frame(&call.encode()).await?;
    // A receiver that rejects the chunk need not read it.
    let _ = stream.send_bytes(bytes).await;
    let frame = stream.recv_frame().await?;
    let frame = frame.ok_or_else(|| Error::unavailable("the node closed the stream"))?;
    call::PutChunk::decode_response(&frame)
}

/// Visits the records of a replica, without those of other shards in its keyspace.
fn scan_own_records(view: &ReadView, visit: &mut VisitRecord<'_>) -> Result<()> {
    if view.is_exclusive() {
        view.scan(&[], None, visit)?;
    } else {
        view.scan(&[], Some(&[TREE_TABLES.start]), visit)?;
        view.scan(&[TREE_TABLES.end], None, visit)?;
        let mut part = StoredTreeIter::new(view, header(view)?.anchor())?;
        while let Some((key, value)) = part.next(view)? {
            visit(&key, &value)?;
        }
    }
    Ok(())
}
