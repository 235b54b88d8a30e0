//! A chunk's hash alone grants nothing: reading a chunk or referring to it needs a proof.

use crate::rpc::client::NodeService;
use crate::tests::access_keys::header_of_read_only_key;
use crate::tests::support::ops::{embedded, extents_of, replace};
use crate::tests::support::peers::{FailingPeer, FastPeer, add_peers};
use crate::tests::support::script_client::put_chunk;
use crate::tests::support::user::User;
use crate::tests::{CHUNK_BYTES, CLUSTER, TestProcess, bob, run, sample, test_credentials};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Reason};
use dfs_core::limits::{GROUP_BYTES, RANGES_BYTES_MAX, RANGES_MAX};
use dfs_core::types::{
    Ack, ChunkHash, ChunkRange, Compression, Extent, GroupId, Redundancy, Subject, Uid, UploadId,
};
use dfs_env::sim::SimDisk;
use dfs_identity::Validity;
use dfs_net::{
    ALPN_CLIENT, ClientTls, Connection, Endpoint, EndpointOptions, ServerParts, ServerTls, Service,
};
use dfs_proto::{AttrChanges, ClientRequest, ClientResponse, LocatedExtent, Proof};
use dfs_shard::testing::{mkdir, set_attrs};
use std::sync::Arc;
use std::time::Duration;

fn entire(bytes: &Bytes) -> ChunkRange {
    ChunkRange::entire(ChunkHash::of(bytes), bytes.len() as u32)
}

fn prove(process: &TestProcess, user: Uid, range: ChunkRange) -> Proof {
    process.node.cluster.signer(user).sign(range).unwrap()
}

#[test]
fn a_write_needs_a_valid_proof_for_each_range() {
    run(async {
        let mut ann = User::start(1).await;
        let chunks = [sample(1, 100), sample(2, 200)];
        for chunk in &chunks {
            put_chunk(&ann.process, chunk).await.unwrap();
        }
        let user = ann.caller.uid;
        let second = entire(&chunks[1]);
        let expired = prove(&ann.process, user, second);
        ann.process
            .node
            .cluster
            .peers()
            .clock()
            .advance_to(expired.expires);
        let first = prove(&ann.process, user, entire(&chunks[0]));
        let narrow = prove(&ann.process, user, ChunkRange { len: 100, ..second });
        let foreign = prove(&ann.process, bob().uid, second);
        let forged = Proof {
            right: second,
            ..first
        };
        let write = replace("/f", extents_of(&chunks));
        for (proofs, reason) in [
            (vec![first], Reason::BadProof),
            (vec![first, first], Reason::BadProof),
            (vec![first, forged], Reason::BadProof),
            (vec![first, narrow], Reason::BadProof),
            (vec![first, foreign], Reason::BadProof),
            (vec![first, expired], Reason::TicketExpired),
        ] {
            let rejected = ann
                .try_change_with(write.clone(), &proofs)
                .await
                .unwrap_err();
            assert!(rejected.is(reason), "{rejected}");
        }
        assert_eq!(ann.try_open("/f").await.unwrap_err().code, Code::NotFound);
        let proofs = [first, prove(&ann.process, user, second)];
        ann.try_change_with(write, &proofs).await.unwrap();
        ann.stop();
    });
}

#[test]
fn a_retry_needs_no_proofs_but_only_gets_the_cached_reply() {
    run(async {
        let mut ann = User::start(2).await;
        let chunk = sample(1, 100);
        put_chunk(&ann.process, &chunk).await.unwrap();
        let write = |at| replace(at, vec![Extent::Chunk(entire(&chunk))]);
        let request = ann.next_request(vec![write("/f")]);
        let proof = prove(&ann.process, ann.caller.uid, entire(&chunk));
        let first = ann.mutate(&request, &[proof]).await.unwrap();
        assert_eq!(ann.mutate(&request, &[]).await.unwrap(), first);

        // The client chooses the digest, so it can pass a write off as a retry.
        let mut request = ann.next_request(vec![mkdir("/d")]);
        let first = ann.mutate(&request, &[]).await.unwrap();
        request.ops = vec![write("/stolen")];
        assert_eq!(ann.mutate(&request, &[]).await.unwrap(), first);
        assert_eq!(
            ann.try_open("/stolen").await.unwrap_err().code,
            Code::NotFound
        );
        ann.stop();
    });
}

#[test]
fn a_user_gets_proofs_by_reading_a_file_or_for_chunks_of_their_own() {
    run(async {
        let mut user = User::start(3).await;
        let content = sample(1, 2 * CHUNK_BYTES);
        user.change(embedded("/f", &content)).await;
        let chunk = entire(&content.slice(..CHUNK_BYTES));
        let known = async |user: &User| {
            let request = ClientRequest::Known(vec![chunk.chunk, ChunkHash([1; 32]).into()]);
            match user.call_shard(GroupId::FIRST, request).await.unwrap() {
                ClientResponse::Proofs(proofs) => proofs,
                other => panic!("{other:?}"),
            }
        };
        let own = known(&user).await;
        assert_eq!((own[0].unwrap().right, own[1]), (chunk, None));

        user.change(set_attrs("/", AttrChanges::mode(0o777))).await;
        user.caller = bob();
        assert_eq!(known(&user).await, [None, None]);
        let confirm = |proof| ClientRequest::Confirm {
            proofs: vec![proof],
            ack: Ack::All,
        };
        let foreign = user.call(confirm(own[0].unwrap())).await.unwrap_err();
        assert!(foreign.is(Reason::BadProof), "{foreign}");
        let LocatedExtent::Chunk { proof, .. } = user.open("/f").await.first.extents[0] else {
            panic!("not a chunk");
        };
        let copy = replace("/copy", vec![Extent::Chunk(chunk)]);
        user.try_change_with(copy, &[proof]).await.unwrap();

        user.process
            .node
            .cluster
            .peers()
            .clock()
            .advance_to(proof.expires);
        let expired = user.call(confirm(proof)).await.unwrap();
        assert_eq!(expired, ClientResponse::Proofs(vec![None]));
        user.stop();
    });
}

/// Serves the node on loopback, and connects to it as the first administrator.
async fn connect(process: &TestProcess) -> (Connection, [Endpoint; 2]) {
    let env = &process.node.env;
    let (own, kek, ca) = test_credentials();
    // The certificates become valid later than the simulated clock starts.
    process.handles.clock.skew_wall(365 * 24 * 3_600_000);
    let authority = kek.open(CLUSTER, &ca.encrypted).unwrap();
    let admin = Subject::user("admin", "admin", true).unwrap();
    let validity = Validity::days(env.clock.wall(), 30);
    let user = authority
        .issue(&*env.rng, &admin, 2, validity, &[])
        .unwrap();
    let service = Arc::new(NodeService(process.node.clone()));
    let parts = ServerParts::new(ServerTls::new(own).unwrap(), service);
    let listen = "127.0.0.1:0".parse().unwrap();
    let bind = |parts| Endpoint::bind_with_options(env, listen, parts, EndpointOptions::small());
    let server = bind(Some(parts)).await.unwrap();
    let client = bind(None).await.unwrap();
    let tls = ClientTls::new(&user).unwrap();
    let timeout = Duration::from_secs(10);
    let connection = client
        .connect(server.local_addr(), ALPN_CLIENT, &tls, timeout)
        .await;
    (connection.unwrap(), [server, client])
}

async fn exchange(connection: &Connection, request: ClientRequest, bytes: Bytes) -> ClientResponse {
    exchange_frame(connection, &request.encode(), bytes).await
}

async fn exchange_frame(connection: &Connection, frame: &[u8], bytes: Bytes) -> ClientResponse {
    let mut stream = connection.open().await.unwrap();
    stream.send_frame(frame).await.unwrap();
    // A node that rejects the request need not read the bytes.
    let _ = stream.send_bytes(bytes).await;
    codec::decode(&stream.recv_frame().await.unwrap().unwrap()).unwrap()
}

/// Runs in real time, because the connection does.
#[tokio::test]
async fn only_sending_all_bytes_of_a_chunk_gives_the_right_to_read_it() {
    let process = TestProcess::start(&SimDisk::new(4)).await.unwrap();
    let (connection, _endpoints) = connect(&process).await;
    let bytes = sample(1, GROUP_BYTES as usize / 2);
    let range = entire(&bytes);
    put_chunk(&process, &bytes).await.unwrap();
    let put = async |user, bytes| {
        let ticket = process.node.cluster.signer(user).sign(UploadId([1; 16]));
        let ticket = ticket.unwrap();
        let chunk = range.chunk;
        let len = range.len;
        let ack = Ack::All;
        exchange(
            &connection,
            ClientRequest::PutChunk {
                ticket,
                chunk,
                len,
                ack,
                compression: Compression::Off,
            },
            bytes,
        )
        .await
    };
    let get = |proof, range| {
        exchange(
            &connection,
            ClientRequest::GetChunk {
                proof,
                range,
                verify: true,
                span: 0..0,
            },
            Bytes::new(),
        )
    };
    let code = |response| match response {
        ClientResponse::Failed(error) => error.code,
        other => panic!("{other:?}"),
    };
    assert_eq!(
        code(put(Uid(0), sample(2, bytes.len())).await),
        Code::Corrupt
    );
    assert_eq!(code(put(bob().uid, bytes.clone()).await), Code::Denied);
    let ClientResponse::PutChunk { proof, .. } = put(Uid(0), bytes).await else {
        panic!("not stored");
    };
    let len = range.len;
    let outboard = Bytes::new();
    assert_eq!(
        get(proof, range).await,
        ClientResponse::Chunk { len, outboard }
    );
    let part = ChunkRange { len: 10, ..range };
    assert_eq!(
        code(get(proof, part).await),
        Code::Usage,
        "not an entire group"
    );
    for proof in [
        prove(&process, bob().uid, range),
        prove(&process, Uid(0), part),
    ] {
        assert_eq!(code(get(proof, range).await), Code::Denied);
    }
    process.stop();
}

/// Sends `sent` as the chunk `declared` to a node whose disk is slow, and that has these two peers.
async fn put_on_a_slow_disk(
    peers: Arc<dyn Service>,
    declared: &Bytes,
    sent: Bytes,
) -> ClientResponse {
    let process = TestProcess::start(&SimDisk::new(4)).await.unwrap();
    let (connection, _endpoints) = connect(&process).await;
    let _peers = add_peers(&process, peers).await;
    let signer = process.node.cluster.signer(Uid(0));
    let request = ClientRequest::PutChunk {
        ticket: signer.sign(UploadId([1; 16])).unwrap(),
        chunk: entire(declared).chunk,
        len: declared.len() as u32,
        ack: Ack::Quorum,
        compression: Compression::Off,
    };
    let disk = &process.handles.disk;
    disk.set_sync_latency(Duration::from_secs(3_600));
    let response = exchange(&connection, request, sent);
    let response = tokio::time::timeout(Duration::from_secs(30), response).await;
    process.stop();
    response.expect("the response does not wait for the disk")
}

#[tokio::test]
async fn copies_on_other_nodes_suffice_for_a_proof_and_their_failures_do_not() {
    let bytes = sample(1, 100);
    let stored = put_on_a_slow_disk(Arc::new(FastPeer), &bytes, bytes.clone()).await;
    assert!(
        matches!(stored, ClientResponse::PutChunk { .. }),
        "{stored:?}"
    );
    let forged = put_on_a_slow_disk(Arc::new(FailingPeer), &bytes, sample(2, 100)).await;
    assert!(
        matches!(&forged, ClientResponse::Failed(error) if error.code == Code::Corrupt),
        "{forged:?}"
    );
}

#[tokio::test]
async fn a_client_can_use_no_invalid_unlisted_or_unproven_redundancy() {
    let process = TestProcess::start(&SimDisk::new(4)).await.unwrap();
    let (connection, _endpoints) = connect(&process).await;
    let bytes = sample(1, 100);
    let signer = process.node.cluster.signer(Uid(0));
    let proof = signer.sign(entire(&bytes)).unwrap();
    let cases = [
        (1, 0, Code::Denied),
        // A second spelling of three replicas, and a code for a chunk that is too small for it.
        (1, 2, Code::Usage),
        (2, 1, Code::Usage),
        (0, 1, Code::Usage),
        (255, 255, Code::Usage),
    ];
    for (data, parity, code) in cases {
        let mut range = proof.right;
        range.chunk.redundancy = Redundancy { data, parity };
        let request = ClientRequest::PutChunk {
            ticket: signer.sign(UploadId([1; 16])).unwrap(),
            chunk: range.chunk,
            len: range.len,
            ack: Ack::One,
            compression: Compression::Off,
        };
        let response = exchange(&connection, request, bytes.clone()).await;
        assert!(
            matches!(&response, ClientResponse::Failed(error) if error.code == code),
            "{data}+{parity}: {response:?}"
        );
        for proof in [
            proof,
            Proof {
                right: range,
                ..proof
            },
        ] {
            let error = signer.verify_range(&proof, &range).unwrap_err();
            assert!(error.is(Reason::BadProof));
        }
    }
    process.stop();
}

#[tokio::test]
async fn ranges_that_are_read_together_need_a_proof_each_and_are_bounded() {
    let process = TestProcess::start(&SimDisk::new(5)).await.unwrap();
    let (connection, _endpoints) = connect(&process).await;
    let bytes = sample(1, GROUP_BYTES as usize);
    put_chunk(&process, &bytes).await.unwrap();
    let proved = |user, bytes: &Bytes| (prove(&process, user, entire(bytes)), entire(bytes));
    let stored = proved(Uid(0), &bytes);
    let get = |ranges| exchange(&connection, ClientRequest::GetRanges(ranges), Bytes::new());
    let outboards = ClientResponse::Outboards(vec![Bytes::new(); 10]);
    assert_eq!(get(vec![stored; 10]).await, outboards);
    // The node reads them in another order than it responds.
    let parts = [9, 2, 0, 14, 3].map(|page| ChunkRange {
        offset: page * 4_096,
        len: 4_096,
        ..stored.1
    });
    let outboards = parts.map(|part| dfs_core::outboard::from_chunk(&part, &bytes));
    let response = get(parts.map(|part| (stored.0, part)).into()).await;
    assert_eq!(response, ClientResponse::Outboards(outboards.into()));
    for (ranges, code) in [
        (vec![stored, proved(bob().uid, &bytes)], Code::Denied),
        (vec![stored, proved(Uid(0), &sample(2, 9))], Code::NotFound),
        (vec![stored; RANGES_MAX + 1], Code::Usage),
        (
            vec![
                stored,
                proved(Uid(0), &vec![0; RANGES_BYTES_MAX as usize].into()),
            ],
            Code::Usage,
        ),
    ] {
        let response = get(ranges).await;
        assert!(
            matches!(&response, ClientResponse::Failed(it) if it.code == code),
            "{response:?}"
        );
    }
}

#[tokio::test]
async fn only_a_node_acts_for_a_key_and_a_read_only_key_writes_no_chunk() {
    let process = TestProcess::start(&SimDisk::new(4)).await.unwrap();
    let header = header_of_read_only_key(&process.node).await;
    let (as_user, [server, client]) = connect(&process).await;
    let tls = ClientTls::new(&test_credentials().0).unwrap();
    let timeout = Duration::from_secs(10);
    let as_node = client.connect(server.local_addr(), ALPN_CLIENT, &tls, timeout);
    let as_node = as_node.await.unwrap();
    let bytes = sample(1, 100);
    let signer = process.node.cluster.signer(Uid(0));
    let put = ClientRequest::PutChunk {
        ticket: signer.sign(UploadId([1; 16])).unwrap(),
        chunk: entire(&bytes).chunk,
        len: 100,
        ack: Ack::One,
        compression: Compression::Off,
    };
    let many = ClientRequest::MutateMany(Vec::new());
    for (connection, request, why) in [
        (&as_user, &ClientRequest::Accounts, "only a node"),
        (&as_user, &put, "only a node"),
        (&as_user, &many, "only a node"),
        (&as_node, &put, "read-only"),
        (&as_node, &many, "read-only"),
    ] {
        let frame = request.encode_with(&header);
        let response = exchange_frame(connection, &frame, bytes.clone()).await;
        let ClientResponse::Failed(error) = response else {
            panic!("{request:?}: {response:?}");
        };
        assert_eq!(error.code, Code::Denied, "{request:?}: {error}");
        assert!(error.message.contains(why), "{request:?}: {error}");
    }
    process.stop();
}
