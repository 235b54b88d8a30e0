//! A simulated cluster: node hosts and client hosts in one world, with identities from one
//! in-memory CA. Used by seeded runs and by the scenario tests.

mod inspect;

use crate::harness::config::{CHUNK_DIRS, PORT, SimConfig, USER};
use crate::harness::connector::Connector;
use crate::harness::host::{CrashKind, SimHost, wall_at_start};
use crate::harness::network::{HostId, Network, address_of};
use crate::harness::process::{JoinConfig, policy, run_node, start_params};
use crate::harness::socket::Sockets;
use crate::harness::trace::Trace;
use crate::harness::world::World;
use dfs_client::ConnectOptions;
use dfs_core::error::Error;
use dfs_core::types::{ClusterId, NodeId, Subject};
use dfs_env::sim::SeededRng;
use dfs_identity::{ADMIN_DAYS, Authority, CA_DAYS, KeyEncryptionKey, NODE_DAYS, Validity};
use dfs_net::ClientTls;
use dfs_node::testing::{NodeCredentials, SimNode};
use dfs_root::CaRecord;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Startup state of a node process.
#[derive(Default)]
enum ProcessState {
    #[default]
    Starting,
    Serving(SimNode),
    Failed(Error),
}

/// A host that runs a node, or may do so later.
struct NodeHost {
    host: SimHost,
    /// The node's credentials; `None` before it has joined.
    credentials: Arc<Mutex<Option<NodeCredentials>>>,
    state: Arc<Mutex<ProcessState>>,
    /// The first start has completed, so the data directory must exist from now on.
    initialized: Arc<Mutex<bool>>,
    /// Time of the scheduled restart.
    restart_at: Option<Duration>,
    /// The host is a node, or is about to become one.
    in_use: bool,
    /// The first start of this node bootstraps the cluster. All other nodes join it.
    bootstraps: bool,
    /// The node that the next one on this host replaces.
    predecessor: Option<NodeId>,
}

/// A failed node start.
#[derive(Debug)]
pub struct StartFailure {
    pub node: usize,
    pub error: Error,
    /// The node had completed a start before.
    pub initialized: bool,
}

/// All hosts of a simulation, with their network and trace.
pub struct SimCluster {
    pub world: World,
    pub trace: Trace,
    config: SimConfig,
    nodes: Vec<NodeHost>,
    clients: Vec<SimHost>,
    client_tls: ClientTls,
    user_tls: ClientTls,
    cluster: ClusterId,
    ca: CaRecord,
    /// Failed starts that have not been taken yet.
    start_failures: Vec<StartFailure>,
    /// Panics that have not been taken yet.
    panics: Vec<String>,
}

impl SimCluster {
    /// Creates the hosts and identities. Starts no process.
    pub fn new(config: &SimConfig) -> SimCluster {
        let trace = Trace::default();
        let network = Network::new(config.seed ^ 0x6e65_7477, config.latency, trace.clone());
        let node_hosts = config.nodes + config.extra_hosts;
        let world = World::new(network, node_hosts + config.clients);
        let rng = SeededRng::new(config.seed ^ 0x6361);
        let cluster = ClusterId([7; 16]);
        let wall = wall_at_start();
        let authority = Authority::create(&rng, cluster, Validity::days(wall, CA_DAYS)).unwrap();
        let mut serial = 0;
        let mut issue = |subject: Subject, days| {
            serial += 1;
            let validity = Validity::days(wall, days);
            authority
                .issue(&rng, &subject, serial, validity, &[])
                .unwrap()
        };
        let new_host = |host: HostId| {
            let seed = config.seed.wrapping_add(host as u64 * 7_919);
            SimHost::new(host, seed, config.sync_latency)
        };
        let kek = KeyEncryptionKey::create(&rng);
        let first = NodeCredentials {
            credentials: Arc::new(Mutex::new(issue(Subject::Node(NodeId(1)), NODE_DAYS))),
            keks: Arc::new(Mutex::new(vec![kek.clone()])),
            nodes: Vec::new(),
            predecessor: None,
        };
        let nodes = (0..node_hosts)
            .map(|host| NodeHost {
                host: new_host(host),
                credentials: Arc::new(Mutex::new((host == 0).then(|| first.clone()))),
                state: Arc::default(),
                initialized: Arc::default(),
                restart_at: None,
                in_use: host < config.nodes,
                bootstraps: host == 0,
                predecessor: None,
            })
            .collect();
        let admin = issue(Subject::user("admin", "admin", true).unwrap(), ADMIN_DAYS);
        let user = issue(Subject::user(USER, USER, false).unwrap(), ADMIN_DAYS);
        SimCluster {
            world,
            trace,
            nodes,
            clients: (0..config.clients)
                .map(|client| new_host(node_hosts + client))
                .collect(),
            client_tls: ClientTls::new(&admin).unwrap(),
            user_tls: ClientTls::new(&user).unwrap(),
            cluster,
            ca: CaRecord {
                certificate: authority.certificate().to_vec().into(),
                encrypted: kek.seal(&rng, &authority).into(),
            },
            config: config.clone(),
            start_failures: Vec::new(),
            panics: Vec::new(),
        }
    }

    /// Returns the indexes of the hosts that are nodes.
    pub fn nodes_in_use(&self) -> Vec<usize> {
        let all = 0..self.nodes.len();
        all.filter(|node| self.nodes[*node].in_use).collect()
    }

    /// Puts a host into use, or kills its node and takes it out of use.
    pub fn set_in_use(&mut self, number: usize, in_use: bool) {
        self.nodes[number].in_use = in_use;
        if !in_use {
            self.stop_node(number, CrashKind::Killed, None);
        }
    }

    /// Returns the id of the node on a host, or `None` if it has not joined yet.
    pub fn id_of(&self, number: usize) -> Option<NodeId> {
        let credentials = self.nodes[number].credentials.lock();
        let info = credentials
            .as_ref()?
            .credentials
            .lock()
            .certificate_info()
            .ok()?;
        match info.subject {
            Subject::Node(node) => Some(node),
            Subject::User { .. } | Subject::Volume(_) => None,
        }
    }

    /// Gives a host an empty disk. It joins as a new node after `down`.
    pub fn wipe(&mut self, number: usize, down: Duration) {
        self.stop_node(number, CrashKind::Killed, Some(down));
        let node = &mut self.nodes[number];
        node.bootstraps = false;
        *node.initialized.lock() = false;
        *node.credentials.lock() = None;
        node.predecessor = None;
        node.host.wipe();
    }

    /// Kills a host's node, which loses its data directory but not its chunk disks. The next start
    /// joins with `--replace`.
    pub fn replace(&mut self, number: usize) {
        self.stop_node(number, CrashKind::Killed, None);
        let predecessor = self.id_of(number);
        let node = &mut self.nodes[number];
        node.bootstraps = false;
        node.predecessor = predecessor;
        *node.initialized.lock() = false;
        *node.credentials.lock() = None;
    }

    /// Returns the HOST:PORT of all nodes, rotated by `from`.
    fn addresses(&self, from: u64) -> Vec<String> {
        let used = self.nodes_in_use();
        let mut all: Vec<String> = used
            .iter()
            .map(|node| address_of(self.nodes[*node].host.id, PORT).to_string())
            .collect();
        all.rotate_left((from % used.len().max(1) as u64) as usize);
        all
    }

    /// Returns a node's host, whether or not its process is running.
    pub fn node(&mut self, node: usize) -> &mut SimHost {
        &mut self.nodes[node].host
    }

    pub fn host_of(&self, node: usize) -> HostId {
        self.nodes[node].host.id
    }

    /// Returns whether a node has completed its first start.
    pub fn is_initialized(&self, node: usize) -> bool {
        *self.nodes[node].initialized.lock()
    }

    pub fn client(&mut self, client: usize) -> &mut SimHost {
        &mut self.clients[client]
    }

    /// Starts a node's process. The first start of node 0 bootstraps the cluster.
    pub fn start_node(&mut self, number: usize) {
        let own = address_of(self.nodes[number].host.id, PORT).to_string();
        let mut addresses = self.addresses(self.nodes[number].host.incarnations);
        addresses.retain(|address| *address != own);
        let node = &mut self.nodes[number];
        node.restart_at = None;
        if node.host.is_alive() || !node.in_use {
            return;
        }
        let first = !*node.initialized.lock();
        if first && node.predecessor.is_some() {
            node.host.lose_data_dir();
        } else if first {
            // Discard what an interrupted first start left; it was never served.
            node.host.wipe();
        }
        node.state = Arc::default();
        let sockets = Sockets {
            network: self.world.network.clone(),
            at: address_of(node.host.id, PORT),
            power: node.host.disk.clone(),
        };
        let state = node.state.clone();
        let initialized = node.initialized.clone();
        let bootstraps = first && node.bootstraps;
        if first && !bootstraps {
            *node.credentials.lock() = None;
        }
        let credentials = node.credentials.clone();
        let config = self.config.clone();
        let cluster = self.cluster;
        let ca = self.ca.clone();
        let chunk_dirs = CHUNK_DIRS.iter().filter(|_| config.has_chunk_disks);
        let chunk_dirs: Vec<_> = chunk_dirs.map(Into::into).collect();
        let join_config = JoinConfig {
            tls: self.client_tls.clone(),
            addresses,
            predecessor: node.predecessor,
        };
        self.trace
            .record(self.world.now(), format_args!("node {number} starts"));
        node.host.boot(&mut self.world, |process| async move {
            let start = |credentials| {
                let bootstrap = bootstraps.then(|| (policy(&config), ca));
                let address = sockets.at.to_string();
                start_params(&process, &config, cluster, credentials, address, bootstrap)
            };
            let outcome = match run_node(
                &process,
                start,
                credentials,
                join_config,
                &sockets,
                initialized,
                &chunk_dirs,
            )
            .await
            {
                Ok(node) => ProcessState::Serving(node),
                Err(error) => ProcessState::Failed(error),
            };
            *state.lock() = outcome;
        });
    }

    /// Stops a node's process. It restarts after `down`, if that is given.
    pub fn stop_node(&mut self, number: usize, crash: CrashKind, down: Option<Duration>) {
        let now = self.world.now();
        let node = &mut self.nodes[number];
        node.restart_at = down.filter(|_| node.in_use).map(|down| now + down);
        if node.host.is_alive() {
            self.trace
                .record(now, format_args!("node {number} stops: {crash:?}"));
            // Drop the node before its runtime, because it holds objects that live on that runtime.
            *node.state.lock() = ProcessState::Starting;
            node.host.stop(&mut self.world, crash);
        }
    }

    /// Starts a client process whose main task is created by the given closure.
    pub fn start_client<F>(
        &mut self,
        number: usize,
        timeout: Duration,
        main_task: impl FnOnce(Connector) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let endpoints = self.addresses(0);
        let host = &mut self.clients[number];
        let sockets = Sockets {
            network: self.world.network.clone(),
            at: address_of(host.id, 30_000 + (host.incarnations % 10_000) as u16),
            power: host.disk.clone(),
        };
        let options = ConnectOptions {
            timeout,
            ..ConnectOptions::new(endpoints, self.client_tls.clone())
        };
        host.boot(&mut self.world, |process| {
            main_task(Connector::new(process.env, options, sockets))
        });
    }

    /// Returns the identity of [`USER`], which the cluster accepts once that user has been added.
    pub fn user_tls(&self) -> ClientTls {
        self.user_tls.clone()
    }

    /// Returns the identity of a node that has joined, with which its gateways connect.
    pub fn node_tls(&self) -> Option<ClientTls> {
        let mut used = self.nodes.iter().filter(|node| node.in_use);
        let node = used.find_map(|node| node.credentials.lock().clone())?;
        Some(ClientTls::new(&node.credentials.lock()).unwrap())
    }

    pub fn stop_client(&mut self, number: usize) {
        self.trace
            .record(self.world.now(), format_args!("client {number} stops"));
        self.clients[number].stop(&mut self.world, CrashKind::Killed);
    }

    /// Advances the world by one step, reaps dead processes and restarts those that are due.
    pub fn step(&mut self) {
        let panics = self.world.step();
        let now = self.world.now();
        for (host, text) in panics {
            // Ignore panics of a process that has already died.
            let ended = |node: &NodeHost| node.host.id == host && node.host.died().is_some();
            if !self.nodes.iter().any(ended) {
                self.panics.push(format!("host {host}: {text}"));
            }
        }
        for number in 0..self.nodes.len() {
            let node = &mut self.nodes[number];
            if let Some((crash, why)) = node.host.died() {
                self.trace
                    .record(now, format_args!("node {number} died: {why}"));
                let down = match node.restart_at {
                    Some(at) => at.saturating_sub(now),
                    None => Duration::from_millis(300),
                };
                self.stop_node(number, crash, Some(down));
                continue;
            }
            let failure = match &*node.state.lock() {
                ProcessState::Failed(error) => Some(error.clone()),
                _ => None,
            };
            if let Some(error) = failure {
                self.trace
                    .record(now, format_args!("node {number} fails to start: {error}"));
                self.start_failures.push(StartFailure {
                    node: number,
                    error,
                    initialized: *node.initialized.lock(),
                });
                self.stop_node(number, CrashKind::Killed, Some(Duration::from_millis(300)));
            } else if !node.host.is_alive() && node.restart_at.is_some_and(|at| at <= now) {
                self.start_node(number);
            }
        }
    }

    /// Steps until `done` holds. Returns false on timeout.
    pub fn run_until(
        &mut self,
        timeout: Duration,
        mut done: impl FnMut(&SimCluster) -> bool,
    ) -> bool {
        let end = self.world.now() + timeout;
        while !done(self) {
            if self.world.now() >= end {
                return false;
            }
            self.step();
        }
        true
    }

    pub fn is_serving(&self, number: usize) -> bool {
        matches!(&*self.nodes[number].state.lock(), ProcessState::Serving(_))
    }

    /// Returns the failed starts since the last call.
    pub fn take_start_failures(&mut self) -> Vec<StartFailure> {
        std::mem::take(&mut self.start_failures)
    }

    /// Returns the panics since the last call.
    pub fn take_panics(&mut self) -> Vec<String> {
        std::mem::take(&mut self.panics)
    }
}
