//! The state of a run in progress, which the driver, the fault injection and the invariants share.

use crate::harness::cluster::SimCluster;
use crate::harness::config::CHUNK_BYTES;
use crate::harness::connector::Connector;
use crate::harness::network::HostId;
use crate::nemesis::operator::Operator;
use crate::nemesis::schedule::Size;
use crate::workload::appends::Appends;
use crate::workload::cross_shard_rename::{self, RenameItems};
use crate::workload::delegations::Delegations;
use crate::workload::files::{FAR, Worker};
use crate::workload::locks::Locks;
use crate::workload::objects::{self, GATEWAY_CLIENT, ObjectWorker, state::Objects};
use crate::workload::recorder::Recorder;
use crate::workload::redundancies::Redundancies;
use crate::workload::snapshots::{self, model::SharedModel};
use crate::workload::subtree_rename::{self, Subtrees};
use crate::workload::versions::Versions;
use crate::workload::watchers::Watcher;
use crate::workload::{batch, edits, long_read, modes, quotas, ranges};
use dfs_client::{Client, OpIds, admin};
use dfs_core::types::{GroupId, NodeId, ReplicaId};
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Once the faults end, the cluster must serve a new client within this time.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of the replicas' Raft status. Checking at every step took a fifth of a
/// run's time.
pub const STATUS_CHECK_INTERVAL_MS: u32 = 8;
/// Tasks of the file workload per client. A run with shards has one less, and other workloads.
const WORKERS: usize = 2;

/// A run in progress.
pub struct Run {
    pub cluster: SimCluster,
    pub recorder: Recorder,
    pub operator: Operator,
    pub appends: Appends,
    pub rename_items: RenameItems,
    pub subtrees: Subtrees,
    pub locks: Locks,
    /// `None`: the run lacks the object workload.
    pub objects: Option<Objects>,
    /// `None`: the run lacks the snapshot workload.
    pub snapshots: Option<SharedModel>,
    /// `None`: the run stores only three uncompressed replicas.
    pub redundancies: Option<Redundancies>,
    /// `None`: the run lacks the version workload.
    pub versions: Option<Versions>,
    /// `None`: the run lacks the delegation workload.
    pub delegations: Option<Delegations>,
    /// One for each client. The first watches `/`.
    pub watchers: Vec<Watcher>,
    /// Whether the run has shards, and so the cross-shard-rename and subtree-rename workloads.
    pub is_sharded: bool,
    pub hosts: HostLayout,
    /// Draws the details of faults as they are injected.
    pub rng: StdRng,
    pub seed: u64,
    /// Timeout for one client request.
    pub client_timeout: Duration,
    pub violations: Vec<String>,
    /// Nodes with an injected disk fault. They may fail to start.
    pub faulty_disks: BTreeSet<usize>,
    /// Nodes whose files were corrupted on purpose.
    pub corrupted: BTreeSet<usize>,
    /// Chunk directories that are lost. The operator replaces them when the faults end.
    pub pulled_disks: BTreeSet<(usize, &'static str)>,
    /// Hosts that the operator was asked to decommission, with their node ids at that time.
    pub leaving: BTreeMap<usize, NodeId>,
    /// The node that each replica belongs to.
    pub owners: BTreeMap<(GroupId, ReplicaId), NodeId>,
    /// The last election of each group.
    pub elections: BTreeMap<GroupId, Election>,
}

impl Run {
    /// Starts a client process with its workloads.
    pub fn start_client(&mut self, client: usize) {
        let recorder = self.recorder.clone();
        let seed = self.seed;
        let incarnation = self.cluster.client(client).incarnations;
        let items = self.rename_items.clone();
        let subtrees = self.subtrees.clone();
        let appends = self.appends.clone();
        let is_sharded = self.is_sharded;
        let has_batches = self.has_batch_workload();
        let start_shared_use = self.shared_use_workloads(client);
        let start_objects = self.object_workload(client);
        let snapshot_model = self.snapshots.clone();
        let redundancies = self.redundancies.clone().filter(|_| client == 1);
        let work = move |connector: Connector| async move {
            let mut shared = connector.connect().await;
            // The first client leaves it to the leader to cut content into chunks.
            if client > 0 {
                shared = shared.with_embedded_bytes_max(CHUNK_BYTES);
            }
            let seed = |task: usize| {
                seed ^ (client as u64) << 40 ^ (task as u64) << 32 ^ incarnation << 48
            };
            let spawn = |task: BoxFuture<'static, ()>| connector.env.spawn.spawn("workload", task);
            let connection = || shared.clone();
            let log = || recorder.clone();
            for worker in 0..WORKERS - usize::from(is_sharded) {
                spawn(Box::pin(
                    Worker::new(client, connection(), log(), seed(worker)).work(),
                ));
            }
            start_shared_use(&connector, &shared, seed(16));
            start_objects(&connector, &shared, seed(17));
            spawn(Box::pin(appends.work(connection(), log(), seed(10))));
            if client > 0 {
                spawn(Box::pin(edits::work(
                    connection(),
                    log(),
                    is_sharded,
                    seed(11),
                )));
            }
            spawn(Box::pin(long_read::work(
                client,
                connection(),
                log(),
                is_sharded,
                seed(12),
            )));
            match snapshot_model {
                Some(model) if client == 2 => spawn(Box::pin(snapshots::work(
                    connection(),
                    log(),
                    model,
                    seed(18),
                ))),
                Some(model) => spawn(Box::pin(snapshots::writer::work(
                    connection(),
                    log(),
                    model,
                    seed(18),
                ))),
                None => {}
            }
            if let Some(workload) = redundancies {
                let work = workload.work(client, connection(), is_sharded, seed(19));
                spawn(Box::pin(work));
            }
            if has_batches {
                spawn(Box::pin(batch::work(connection(), log(), seed(13))));
            }
            if is_sharded {
                spawn(Box::pin(subtree_rename::work(
                    connection(),
                    log(),
                    subtrees,
                    seed(14),
                )));
                spawn(Box::pin(cross_shard_rename::work(
                    connection(),
                    log(),
                    items,
                    seed(15),
                )));
                // Ignore errors: another client may have done it, or may still do it.
                let far = cross_shard_rename::path(FAR);
                let _ = shared
                    .fs()
                    .mkdir(&far, 0o755, true, &OpIds::Automatic)
                    .await;
                let _ = shared.admin().call(admin::SplitShard(far)).await;
            }
        };
        self.cluster.start_client(client, self.client_timeout, work);
    }

    /// Returns a function that starts the lock, watch, mode, version and delegation workloads.
    fn shared_use_workloads(&self, number: usize) -> impl FnOnce(&Connector, &Client, u64) + use<> {
        let locks = self.locks.clone();
        let watcher = self.watchers[number].clone();
        let recorder = self.recorder.clone();
        let versions = self.versions.clone().filter(|_| number != 1);
        let delegations = self.delegations.clone();
        let tls = self.cluster.user_tls();
        let has_ranges = self.is_sharded && ranges::is_enabled(self.seed);
        let is_sharded = self.is_sharded;
        move |connector: &Connector, client: &Client, seed: u64| {
            let spawn = |task: BoxFuture<'static, ()>| connector.env.spawn.spawn("workload", task);
            spawn(Box::pin(watcher.work(client.clone(), seed)));
            spawn(Box::pin(
                locks.clone().contend(client.clone(), seed ^ 1 << 63),
            ));
            if let Some(workload) = delegations {
                workload.start(number, connector, client, tls.clone(), seed ^ 1 << 60);
            }
            if let Some(versions) = versions {
                spawn(Box::pin(versions.work(
                    client.clone(),
                    is_sharded,
                    seed ^ 1 << 61,
                )));
            }
            let client = client.clone();
            let seed = seed ^ 1 << 62;
            if number == 0 {
                spawn(Box::pin(quotas::work(
                    client.clone(),
                    recorder,
                    is_sharded,
                    seed,
                )));
                spawn(Box::pin(locks.disturb(client, is_sharded, seed)));
            } else if number == 1 && is_sharded {
                if has_ranges {
                    spawn(Box::pin(ranges::divide(
                        client.clone(),
                        recorder.clone(),
                        seed,
                    )));
                    spawn(Box::pin(ranges::work(
                        client.clone(),
                        recorder.clone(),
                        seed,
                    )));
                }
                let user = connector.with_identity(tls);
                spawn(Box::pin(async move {
                    modes::work(client, user.connect().await, recorder, seed).await;
                }));
            }
        }
    }

    /// Returns a function that starts the object workload of a client, if the run has it.
    fn object_workload(&self, number: usize) -> impl FnOnce(&Connector, &Client, u64) + use<> {
        let shared = self.objects.clone();
        let recorder = self.recorder.clone();
        let reshards = self.is_sharded && number == 0;
        let is_gateway = shared.is_some() && number == GATEWAY_CLIENT;
        let tls = is_gateway.then(|| self.cluster.node_tls()).flatten();
        move |connector: &Connector, client: &Client, seed: u64| {
            let Some(shared) = shared else {
                return;
            };
            let gateway = tls.map(|tls| connector.with_identity(tls));
            let mut client = client.clone();
            let env = connector.env.clone();
            let start = async move {
                if let Some(gateway) = gateway {
                    let node = gateway.connect().await.with_embedded_bytes_max(CHUNK_BYTES);
                    client = objects::act_for_key(&node, &shared);
                }
                let worker = ObjectWorker {
                    client,
                    number,
                    recorder,
                    objects: shared,
                };
                let spawn = |task: BoxFuture<'static, ()>| env.spawn.spawn("workload", task);
                for task in 1..=objects::TASKS {
                    spawn(Box::pin(worker.clone().work(seed ^ task << 60)));
                }
                if reshards {
                    spawn(Box::pin(worker.reshard(seed)));
                }
            };
            connector.env.spawn.spawn("workload", Box::pin(start));
        }
    }

    /// Returns whether this run has the batch workload.
    pub fn has_batch_workload(&self) -> bool {
        self.is_sharded && batch::is_enabled(self.seed)
    }
}

/// Assigns roles to hosts. Node hosts come first, then the client hosts: the workload clients, the
/// final reader, the operator and the garbage sender.
pub struct HostLayout {
    pub size: Size,
}

impl HostLayout {
    pub fn clients(&self) -> usize {
        self.size.clients + 3
    }

    pub fn count(&self) -> usize {
        self.size.node_hosts() + self.clients()
    }

    pub fn reader_client(&self) -> usize {
        self.size.clients
    }

    pub fn operator_client(&self) -> usize {
        self.size.clients + 1
    }

    pub fn garbage_client(&self) -> usize {
        self.size.clients + 2
    }

    pub fn garbage_host(&self) -> HostId {
        self.size.node_hosts() + self.garbage_client()
    }
}

/// The last election of a group.
pub struct Election {
    pub term: u64,
    pub voters: Vec<(ReplicaId, NodeId)>,
    /// Consecutive checks in which too many voters were below its term.
    pub failed_checks: u32,
}
