//! Under-replicated chunks: requests that reference them, and which nodes are contacted to fetch
//! them.

mod fragments;

use crate::repair::backfill;
use crate::tests::support::ops::{extents_of, replace};
use crate::tests::support::script_client::{Client, put_chunk, send};
use crate::tests::{TestProcess, ann, run, sample};
use dfs_core::error::Code;
use dfs_core::types::{Ack, ChunkHash, ChunkRange, NodeId, Uid};
use dfs_env::sim::SimDisk;
use dfs_env::worker::Runner;
use dfs_proto::{ChunkState, ClientResponse, LocationCursor, LocationDelta, NodeInfo, RingMember};
use std::time::Duration;

const LEN: usize = 4_000;
const DEAD: NodeId = NodeId(2);

#[test]
fn a_commit_is_not_executed_before_its_chunks_are_stored() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
        let data = sample(7, LEN);
        let write = replace("/f", extents_of(std::slice::from_ref(&data)));
        let commit = Client::default().request(3, &[write]);
        let rejected = send(&process, &commit).await.unwrap_err();
        assert_eq!(rejected.code, Code::NotStored, "{rejected}");
        assert!(!rejected.may_have_happened);
        assert!(!is_confirmed(&process, &data).await);

        put_chunk(&process, &data).await.unwrap();
        assert!(is_confirmed(&process, &data).await);
        let done = send(&process, &commit).await.unwrap();
        assert!(done[0].is_ok(), "{done:?}");
        process.assert_no_failures();
        process.stop();
    });
}

#[test]
fn only_the_holder_of_a_proof_learns_the_state_of_a_chunk() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
        let node = &process.node;
        let data = sample(7, LEN);
        let range = ChunkRange::entire(ChunkHash::of(&data), LEN as u32);
        let state_with_proof_of = async |uid| {
            let proofs = [node.cluster.signer(uid).sign(range).unwrap()];
            let found = node.chunks.states_of_proofs(&ann(), &proofs).await;
            found.map(|it| it.states[0]).map_err(|error| error.code)
        };
        let uid = ann().uid;
        assert_eq!(state_with_proof_of(Uid(uid.0 + 1)).await, Err(Code::Denied));
        assert!(!node.chunks.has_recent_loss().await);
        assert_eq!(state_with_proof_of(uid).await, Ok(ChunkState::Lost));
        assert!(node.chunks.has_recent_loss().await);

        put_chunk(&process, &data).await.unwrap();
        assert_eq!(state_with_proof_of(uid).await, Ok(ChunkState::Stored));
        assert!(!node.chunks.has_recent_loss().await);
        process.stop();
    });
}

async fn is_confirmed(process: &TestProcess, data: &[u8]) -> bool {
    let node = &process.node;
    let caller = ann();
    let range = ChunkRange::entire(ChunkHash::of(data), data.len() as u32);
    let proof = node.cluster.signer(caller.uid).sign(range).unwrap();
    let confirmed = node
        .chunks
        .confirm_proofs(&caller, vec![proof], Ack::Quorum);
    match confirmed.await.unwrap() {
        ClientResponse::Proofs(proofs) => proofs[0].is_some(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_full_node_does_not_fetch_chunks() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
        let hash = ChunkHash::of(&sample(7, LEN));
        let fetched = process.node.chunks.fetch(hash.into(), LEN as u32).await;
        assert_eq!(fetched.unwrap_err().code, Code::NotFound, "no node has it");
        process.node.storage.set_low_on_space(true);
        let fetched = process.node.chunks.fetch(hash.into(), LEN as u32).await;
        assert_eq!(fetched.unwrap_err().code, Code::NotFound, "it is alone");
        install_three_zone_view(&process).await;
        let fetched = process.node.chunks.fetch(hash.into(), LEN as u32).await;
        assert_eq!(fetched.unwrap_err().code, Code::NoSpace);
        process.stop();
    });
}

/// A full node is notified of every copy that it could not take, and would otherwise run a full
/// scan each time.
#[test]
fn a_full_node_pauses_between_the_scans_that_are_requested() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
        let node = process.node.clone();
        let repairs = Runner::default().run::<backfill::BackfillWorker>(&node.repair);
        node.env.spawn.spawn("repairs", repairs);
        let counted = || {
            let view = node.repair.backfill_info();
            Duration::from_millis(view.counted_ms_ago.unwrap())
        };
        // After a long idle period, the next periodic scan is far off.
        tokio::time::sleep(Duration::from_secs(300)).await;
        let moment = Duration::from_secs(5);
        for (is_full, scans) in [(true, true), (true, false), (false, true)] {
            node.storage.set_low_on_space(is_full);
            if is_full {
                node.chunks.repair_queue().request_scan();
            }
            tokio::time::sleep(moment).await;
            assert_eq!(counted() < moment, scans, "full: {is_full}");
        }
        process.stop();
    });
}

/// Installs a cluster view in which the node is one of twelve in three zones.
async fn install_three_zone_view(process: &TestProcess) {
    let mut cluster = (*process.node.cluster.view().cluster).clone();
    cluster.version += 1;
    let info = cluster.nodes[0].clone();
    let ring = &mut cluster.epochs[0];
    let member = ring.members[0].clone();
    ring.members = (1..=12)
        .map(|node| RingMember {
            node: NodeId(node),
            zone: format!("zone-{}", node % 3),
            host: NodeId(node),
            place: NodeId(node),
            ..member.clone()
        })
        .collect();
    cluster.nodes = (1..=12)
        .map(|node| NodeInfo {
            node: NodeId(node),
            address: format!("127.0.0.1:{node}"),
            ..info.clone()
        })
        .collect();
    process.node.cluster.install_view(cluster).await.unwrap();
}

#[test]
fn handoff_nodes_remain_read_candidates_when_an_owner_dies() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
        install_three_zone_view(&process).await;
        let views = &process.node.cluster.views();
        let now = process.node.env.clock.now();
        let with_down = |down: Vec<NodeId>| {
            let cursor = LocationCursor::default();
            let delta = LocationDelta::default();
            views.apply_heartbeat_response(now, Vec::new(), down, cursor, delta);
            views.current()
        };
        let mut others = 0;
        for salt in 0..30 {
            let hash = ChunkHash::of(&sample(salt, 10));
            let before = with_down(Vec::new());
            let acting_set = dfs_ring::nodes_of(&before.acting_set(hash.into()));
            for (full, dies) in [([0, 1], 2), ([0, 2], 1), ([1, 2], 0), ([1, 1], 0)] {
                let full = full.map(|at| acting_set[at]);
                let handoffs = dfs_ring::nodes_of(&before.handoff_nodes(hash.into(), &full));
                let after = with_down(vec![acting_set[dies]]);
                let ClientResponse::Owners { owners, .. } = process
                    .node
                    .meta
                    .locate_chunks(vec![hash.into()], true)
                    .unwrap()
                else {
                    panic!("no owners");
                };
                assert!(handoffs.iter().all(|node| owners[0].contains(node)));
                others += usize::from(
                    !dfs_ring::nodes_of(&after.read_candidates(hash.into())).contains(&handoffs[0]),
                );
            }
        }
        assert!(others > 0, "the handoff nodes are candidates anyway");
        process.stop();
    });
}

/// Installs a cluster view with a second chunk-storing node that is offline.
async fn add_offline_node(process: &TestProcess) {
    let views = &process.node.cluster.views();
    let mut cluster = (*views.current().cluster).clone();
    cluster.version += 1;
    cluster.nodes.push(NodeInfo {
        node: DEAD,
        address: "127.0.0.1:9".into(),
        ..cluster.nodes[0].clone()
    });
    let ring = &mut cluster.epochs[0];
    ring.members.push(RingMember {
        node: DEAD,
        place: DEAD,
        ..ring.members[0].clone()
    });
    process.node.cluster.install_view(cluster).await.unwrap();
    let cursor = LocationCursor::default();
    let delta = LocationDelta::default();
    let now = process.node.env.clock.now();
    views.apply_heartbeat_response(now, Vec::new(), vec![DEAD], cursor, delta);
}

#[test]
fn a_node_that_is_down_is_not_dialled_for_each_chunk() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
        add_offline_node(&process).await;
        let hash = ChunkHash::of(&sample(7, LEN));
        let fetch = async || {
            process
                .node
                .chunks
                .fetch(hash.into(), LEN as u32)
                .await
                .unwrap_err()
        };
        let dialled = fetch().await;
        let skipped = fetch().await;
        // The offline node may have the chunk, so it is not reported as lost.
        let codes = [dialled.code, skipped.code];
        assert_eq!(codes, [Code::Unavailable; 2], "{dialled}, {skipped}");
        assert_ne!(dialled.message, skipped.message);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(fetch().await.message, dialled.message);
        // Many chunks may be queued for repair before a scan starts.
        let queued = process.node.repair.fetch_queued_fragment(hash.into()).await;
        assert_eq!(queued.unwrap_err().code, Code::NotFound);
        process.stop();
    });
}
