//! Measures the work that every replica repeats for each change: applying it and publishing it to
//! readers, on one thread. No log, network or client is involved.
//!
//!     cargo bench --bench apply

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use dfs_core::types::{
    ChunkHash, DfsPath, Extensions, GroupId, Keyspace, LogIndex, OpSeq, Policy, Precondition,
    ReplicaId, SessionId, SessionSlot, ShardTime, WallTime,
};
use dfs_env::kv::{KvEngine, LmdbEngine, META_MAP_BYTES};
use dfs_proto::{AttrChanges, Body, Mutation, Op, Target, Write};
use dfs_shard::schema::command::{Command, Principal, Proposal, Request};
use dfs_shard::schema::cross_shard::CrossShard;
use dfs_shard::{WriteBatch, apply, bootstrap};
use dfs_store::meta::{
    FlushOptions, MetaStore, ReplicaApplyState, ReplicaKeyspaces, ReplicaRecord,
};
use dfs_store::wal::LogPosition;
use std::hint::black_box;
use std::sync::Arc;

/// The same allocator as the `dfs` binary.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const GROUP: GroupId = GroupId::FIRST;
const REPLICA: ReplicaId = ReplicaId(1);

/// A node's metadata store with one empty shard. Nothing is ever flushed to its KV engine.
struct Node {
    store: Arc<MetaStore>,
    index: u64,
}

impl Node {
    fn new(engine: &Arc<dyn KvEngine>) -> Node {
        let store = MetaStore::open(Arc::clone(engine), FlushOptions::default()).unwrap();
        let mut node = Node { store, index: 0 };
        let record = ReplicaRecord {
            group: GROUP,
            replica: REPLICA,
            keyspaces: ReplicaKeyspaces::single(Keyspace(2)),
            applied: node.next(),
        };
        let records = bootstrap(GROUP, Policy::default(), WallTime(1).into());
        node.store.add_replica(record, records);
        node
    }

    fn next(&mut self) -> ReplicaApplyState {
        self.index += 1;
        ReplicaApplyState {
            position: LogPosition {
                term: 1,
                leader: REPLICA.0,
                index: LogIndex(self.index),
            },
            members: bytes::Bytes::new(),
        }
    }

    fn apply(&mut self, command: &Command) {
        let (_, view) = self.store.replica_view(GROUP).unwrap().unwrap();
        let mut batch = WriteBatch::new(&view).unwrap();
        black_box(apply(&mut batch, command).unwrap());
        let changes = batch.finish().unwrap();
        drop(view);
        let applied = self.next();
        self.store
            .publish((GROUP, REPLICA), applied, changes)
            .unwrap();
    }
}

fn path(text: String) -> DfsPath {
    DfsPath::parse(&text).unwrap()
}

/// Builds one log entry of `requests` requests, each with the operations that `ops` returns. A
/// request with several operations is an atomic batch.
fn entry(number: u64, requests: u64, ops: impl Fn(u64) -> Vec<Op>) -> Command {
    let request = |request: u64| {
        let ops = ops(number * requests + request);
        Request {
            mutation: Mutation {
                session: SessionId([1; 16]),
                slot: SessionSlot(u16::try_from(request).unwrap()),
                seq: OpSeq(number),
                first_contact: ShardTime(1),
                digest: number,
                atomic: ops.len() > 1,
                ops,
                extensions: Extensions::default(),
            },
            user: Principal::default(),
            pinned_at: None,
            cross_shard: CrossShard::default(),
        }
    };
    Command::Propose(Proposal {
        time: ShardTime(number),
        wall: WallTime(1_000).into(),
        requests: (0..requests).map(request).collect(),
        ..Proposal::default()
    })
}

fn put(number: u64) -> Vec<Op> {
    let data = bytes::Bytes::from(vec![7; 1_024]);
    vec![Op::Write(Box::new(Write {
        target: Target::Path(path(format!("/file-{number}"))),
        precondition: Precondition::Absent,
        attrs: AttrChanges::default(),
        body: Body::Replace {
            hash: Some(ChunkHash::of(&data)),
            data: data.into(),
            checksum: None,
        },
        skip_if_equal: false,
        posix: None,
    }))]
}

/// Builds 1,000 `Mkdir` operations.
fn mkdirs(_: u64) -> Vec<Op> {
    let mkdir = |number: u64| Op::Mkdir {
        path: path(format!("/directory-{number}")),
        parents: false,
        attrs: AttrChanges::default(),
        posix: None,
    };
    (0..1_000).map(mkdir).collect()
}

fn benches(criterion: &mut Criterion) {
    let dir = tempfile::tempdir().unwrap();
    let engine: Arc<dyn KvEngine> = Arc::new(LmdbEngine::open(dir.path(), META_MAP_BYTES).unwrap());
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(1_000));
    let mut measure = |name: &str, commands: Vec<Command>| {
        group.bench_function(name, |bencher| {
            let run = |mut node: Node| {
                commands.iter().for_each(|command| node.apply(command));
                node
            };
            bencher.iter_batched(|| Node::new(&engine), run, BatchSize::PerIteration);
        });
    };
    let entries =
        |count: u64, requests: u64| (1..=count).map(|n| entry(n, requests, put)).collect();
    measure(
        "1,000 directories of one request",
        vec![entry(1, 1, mkdirs)],
    );
    measure("1,000 files of 1 KiB, 50 an entry", entries(20, 50));
    measure("1,000 files of 1 KiB, 5 an entry", entries(200, 5));
}

criterion_group!(apply_benches, benches);
criterion_main!(apply_benches);
