//! Tests of a complete node on a simulated host, without identity files or a network. The real log,
//! metadata store, chunk store, groups and request handlers run on a disk that loses power, fails
//! and fills up. One `TestProcess` is one run of the process.

mod access_keys;
mod accounts;
mod disk;
mod embedded;
mod fsck_pins;
mod join;
mod leadership;
mod maintenance;
mod missing_chunks;
mod peers;
mod proofs;
mod raft_snapshot;
mod renewals;
mod replicas;
mod request_bounds;
mod scrub;
mod shards;
mod stale_reads;
mod startup;
pub(crate) mod support;
mod tickets;
mod view;

use crate::auth::identity::Identity;
use crate::boot::assemble::{Core, CoreOptions, FirstNodeParams, KvEngines};
use crate::boot::config::NodeConfig;
use crate::caller::Caller;
use crate::node::Node;
use crate::placement::component::SplitThresholds;
use crate::replica::group::{Group, RootGroup};
use crate::work_limits::WorkLimits;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::SESSION_HORIZON_MS;
use dfs_core::types::{
    ClusterId, Credentials, Gid, GroupId, NodeId, Policy, Subject, Uid, WallTime,
};
use dfs_env::sim::{self, SimDisk, SimHandles};
use dfs_env::{Env, OpenMode};
use dfs_identity::{Authority, KeyEncryptionKey, Validity};
use dfs_raft::GroupOptions;
use dfs_root::CaRecord;
use dfs_store::chunks::ChunkOptions;
use dfs_store::meta::FlushOptions;
use dfs_store::wal::WalOptions;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;

/// The node's data directory.
const DIR: &str = "/node";
const SEGMENT_BYTES: u64 = 16 << 10;
/// The chunk size of `/`, and so the size of every full chunk in these tests.
const CHUNK_BYTES: usize = 4_096;
/// Files up to this size are stored in the metadata.
const INLINE_BYTES: usize = 4_096;

const CLUSTER: ClusterId = ClusterId([3; 16]);
/// A single-voter group elects itself after one election timeout.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the node's credentials, the CA's key-encryption key and the CA record.
fn test_credentials() -> &'static (Credentials, KeyEncryptionKey, CaRecord) {
    static CREDENTIALS: OnceLock<(Credentials, KeyEncryptionKey, CaRecord)> = OnceLock::new();
    CREDENTIALS.get_or_init(|| {
        let rng = sim::SeededRng::new(1);
        let validity = Validity::days(WallTime(1_790_000_000_000), 3_650);
        let authority = Authority::create(&rng, CLUSTER, validity).unwrap();
        let node = Subject::Node(NodeId(1));
        let credentials = authority.issue(&rng, &node, 1, validity, &[]).unwrap();
        let kek = KeyEncryptionKey::create(&rng);
        let ca = CaRecord {
            certificate: authority.certificate().to_vec().into(),
            encrypted: kek.seal(&rng, &authority).into(),
        };
        (credentials, kek, ca)
    })
}

/// Runs a test on its own current-thread runtime, whose time advances only when all tasks are idle.
/// All spawned tasks end with the runtime, as in a process exit.
fn run<T>(test: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(test)
}

/// The fatal errors that would have terminated the process.
type Fatal = Arc<Mutex<Vec<String>>>;

/// The opened stores of a disk, without running groups.
struct Stores {
    env: Env,
    handles: SimHandles,
    core: Core,
    fatal: Fatal,
}

/// A running node.
pub(crate) struct TestProcess {
    node: Arc<Node>,
    handles: SimHandles,
    fatal: Fatal,
}

fn small_chunks() -> ChunkOptions {
    ChunkOptions {
        pack_chunk_bytes_max: 2_048,
        chunk_bytes_max: 64 << 10,
        pack_bytes_max: 6 << 10,
        pack_records_max: 12,
        group_bytes: 1_024,
        slice_bytes: 4_096,
        queued_bytes_max: 16 << 10,
        index_changes_max: 16,
        compact_in_background: false,
        ..ChunkOptions::default()
    }
}

/// Returns sizes small enough that a short script switches segments, flushes and fills packs. A
/// fatal error stops the node's tasks instead of the process.
fn options(fatal: &Fatal, handles: &SimHandles, accept_lost_tail: bool) -> CoreOptions {
    let report = |fatal: &Fatal| {
        let fatal = fatal.clone();
        let handles = handles.clone();
        move |what: &str, error: &dyn std::fmt::Display| {
            fatal.lock().push(format!("{what}: {error}"));
            // After a power loss the tasks cannot write anyway.
            if !handles.disk.is_crashed() {
                handles.spawn.stop();
            }
        }
    };
    let log = report(fatal);
    let meta = report(fatal);
    let chunks = report(fatal);
    CoreOptions {
        wal: WalOptions {
            segment_bytes: SEGMENT_BYTES,
            cache_bytes: 4 << 10,
            segments_kept: 3,
            sync_marker_after: Duration::from_millis(5),
            on_fatal: Arc::new(log),
            ..WalOptions::default()
        },
        chunks: ChunkOptions {
            on_fatal: Arc::new(move |what, error| chunks(what, error)),
            ..small_chunks()
        },
        flush: FlushOptions {
            bytes: 1 << 20,
            after: Duration::from_secs(2),
        },
        on_fatal: Arc::new(move |what, error| meta(what, error)),
        accept_lost_tail,
    }
}

fn policy() -> Policy {
    Policy {
        inline_bytes: Some(INLINE_BYTES as u64),
        chunk_bytes: Some(CHUNK_BYTES as u64),
        keep_versions: Some(3),
        keep_for_ms: Some(0),
        trash_ms: Some(SESSION_HORIZON_MS),
        upload_ttl_ms: Some(SESSION_HORIZON_MS),
        ..Policy::default()
    }
}

impl Stores {
    /// Opens the data directory, bootstrapping it if the disk is new.
    async fn open(disk: &SimDisk) -> Result<Stores> {
        Self::open_with(disk, false).await
    }

    async fn open_with(disk: &SimDisk, accept_lost_tail: bool) -> Result<Stores> {
        Self::open_sized(disk, accept_lost_tail, small_chunks()).await
    }

    async fn open_sized(
        disk: &SimDisk,
        accept_lost_tail: bool,
        sizes: ChunkOptions,
    ) -> Result<Stores> {
        let (env, handles) = sim::env_on(11, disk.clone());
        let dir = Path::new(DIR);
        let marker = Path::new("/node/node");
        let failed = |e: std::io::Error| Error::io("make", marker, &e);
        let first = !env.disk.exists(dir).await.map_err(failed)?
            || !env.disk.exists(marker).await.map_err(failed)?;
        if first {
            env.disk.create_dir(dir).await.map_err(failed)?;
        }
        let bootstrap = first.then(|| FirstNodeParams {
            cluster: CLUSTER,
            node: NodeId(1),
            policy: policy(),
            ca: test_credentials().2.clone(),
            credentials: dfs_root::FirstCredentials::default(),
            zone: String::new(),
            rack: String::new(),
            weight: 1,
        });
        let engines = KvEngines {
            meta: handles.engine(&dir.join("meta")),
            index: handles.engine(&dir.join("index")),
        };
        let fatal = Fatal::default();
        let mut options = options(&fatal, &handles, accept_lost_tail);
        options.chunks = ChunkOptions {
            on_fatal: options.chunks.on_fatal.clone(),
            ..sizes
        };
        let core = Core::open(&env, &env, dir, engines, options, bootstrap.as_ref()).await?;
        if first {
            env.disk
                .open(marker, OpenMode::CreateNew)
                .await
                .map_err(failed)?;
            env.disk.sync_dir(dir).await.map_err(failed)?;
        }
        Ok(Stores {
            env,
            handles,
            core,
            fatal,
        })
    }
}

impl TestProcess {
    async fn start(disk: &SimDisk) -> Result<TestProcess> {
        Self::from_stores(Stores::open(disk).await?).await
    }

    async fn from_stores(stores: Stores) -> Result<TestProcess> {
        let process = Self::start_replicas(stores).await?;
        for raft in [&process.root().raft, &process.shard().raft] {
            raft.wait_leader(LEADER_TIMEOUT).await?;
        }
        let shard = process.shard();
        shard.init_clock(shard.proposer.leadership()).await?;
        process.node.register().await?;
        Ok(process)
    }

    /// Starts the replicas, without waiting for a leader.
    async fn start_replicas(stores: Stores) -> Result<TestProcess> {
        let Stores {
            env,
            handles,
            core,
            fatal,
        } = stores;
        let (credentials, kek, _) = test_credentials();
        let report = fatal.clone();
        let config = NodeConfig {
            id: NodeId(1),
            cluster: CLUSTER,
            address: "node:1".into(),
            detects_address: false,
            zone: String::new(),
            rack: String::new(),
            weight: 1,
            data: DIR.into(),
            identity: Identity::in_memory(
                Arc::new(Mutex::new(credentials.clone())),
                Arc::new(Mutex::new(vec![kek.clone()])),
            ),
            nodes: Vec::new(),
            join_addresses: Vec::new(),
            offline_after: Duration::from_secs(30),
            lease_reads: true,
            description: Default::default(),
            max_failures: dfs_core::limits::FAILURES_DEFAULT,
            limits: WorkLimits::SMALL,
            raft: GroupOptions::small(),
            buckets: dfs_core::config::GatewayConfig::default().buckets(),
            split_thresholds: SplitThresholds::default(),
            on_exit: Arc::new(move |error| report.lock().push(error.to_string())),
        };
        let runtime = Handle::current();
        let node = core.into_node(&env, env.clone(), &runtime, config).await?;
        Ok(TestProcess {
            node,
            handles,
            fatal,
        })
    }

    fn root(&self) -> Arc<RootGroup> {
        self.node.replicas.root().unwrap()
    }

    fn shard(&self) -> Arc<Group> {
        self.node.replicas.shard(GroupId::FIRST).unwrap()
    }

    /// Asserts that no task panicked and no fatal error occurred.
    fn assert_no_failures(&self) {
        assert_eq!(self.handles.spawn.panics(), Vec::<String>::new());
        assert_eq!(*self.fatal.lock(), Vec::<String>::new());
    }

    /// Waits for `work`, or until the disk loses power or a fatal error occurs.
    async fn while_alive<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let ended = || self.handles.disk.is_crashed() || !self.fatal.lock().is_empty();
        let mut work = std::pin::pin!(work);
        // A fatal error stops all tasks of the node, and `work` runs the node's code too.
        let work = std::future::poll_fn(|cx| {
            if ended() && !self.handles.disk.is_crashed() {
                return std::task::Poll::Pending;
            }
            work.as_mut().poll(cx)
        });
        until(ended, work).await
    }

    /// Simulates the exit of the process.
    fn stop(self) {
        assert_eq!(self.handles.spawn.panics(), Vec::<String>::new());
        self.handles.spawn.stop();
    }
}

/// Returns the user of most tests, who is an administrator.
fn ann() -> Caller {
    Caller {
        user: "ann".into(),
        uid: Uid(1_000),
        gid: Gid(100),
        ..Caller::first_admin()
    }
}

fn bob() -> Caller {
    Caller {
        user: "bob".into(),
        uid: Uid(1_001),
        admin: false,
        ..ann()
    }
}

/// Waits for `work`, or until the disk loses power, after which it would never complete.
async fn while_powered<T>(disk: &SimDisk, work: impl Future<Output = Result<T>>) -> Result<T> {
    until(|| disk.is_crashed(), work).await
}

async fn until<T>(ended: impl Fn() -> bool, work: impl Future<Output = Result<T>>) -> Result<T> {
    let end = async {
        while !ended() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        biased;
        done = work => done,
        () = end => Err(Error::unavailable("the process has exited").unknown_outcome()),
    }
}

/// Returns deterministic bytes that differ for each `salt`.
fn sample(salt: u64, len: usize) -> Bytes {
    let mut out = vec![0; len];
    blake3::Hasher::new()
        .update(&salt.to_le_bytes())
        .finalize_xof()
        .fill(&mut out);
    out.into()
}
