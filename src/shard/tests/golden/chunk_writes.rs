//! The requests that store and pin fragments.

use crate::testing::path;
use crate::txn::query::{Query, Response};
use dfs_core::codec::golden;
use dfs_core::types::{
    Ack, ChunkHash, ChunkId, ChunkRange, Compression, Epoch, FragmentId, Mac, NodeId, Redundancy,
    Settings, ShardTime, UploadId,
};
use dfs_proto::call::{self, ClientCall, PeerCall};
use dfs_proto::{
    ChunkCheck, ClientRequest, ClientResponse, PeerRequest, PeerResponse, Proof, RelayReport,
    WriteTicket,
};

const HASH: ChunkHash = ChunkHash([1; 32]);

fn requests(fragment: FragmentId, compression: Compression) -> (ClientRequest, [PeerRequest; 3]) {
    let len = 7;
    let ticket = WriteTicket {
        right: UploadId([2; 16]),
        expires: ShardTime(3),
        key_epoch: 4,
        mac: Mac(Default::default()),
    };
    let put = call::client::PutChunk {
        ticket,
        chunk: fragment.chunk,
        len,
        ack: Ack::All,
        compression,
    };
    let forward = call::PutChunk {
        fragment,
        len,
        epoch: Epoch(8),
        compression,
    };
    let pin = call::PinChunks {
        fragments: vec![HASH.into(), fragment],
        check: ChunkCheck::Read,
    };
    let copy = call::CopyChunk {
        fragment,
        len,
        source: NodeId(9),
    };
    (
        put.into_request(),
        [
            forward.into_request(),
            pin.into_request(),
            copy.into_request(),
        ],
    )
}

#[test]
fn the_encoding_of_fragment_writes_is_stable() {
    let redundancy = Redundancy { data: 4, parity: 2 };
    let fragment = ChunkId {
        hash: HASH,
        redundancy,
    }
    .fragment(5);
    golden::value(
        "wire-fragment-writes",
        &requests(fragment, Compression::Zstd),
    );
    let query = Query::Settings(vec![path("/a")]);
    let response = Response::Settings(vec![Settings {
        redundancy,
        ..Settings::default()
    }]);
    golden::value("wire-settings-query", &(query, response));
}

#[test]
fn the_encoding_of_relays_and_batched_requests_is_stable() {
    let range = ChunkRange::entire(HASH, 7);
    let proof = Proof {
        right: range,
        expires: ShardTime(3),
        key_epoch: 4,
        mac: Mac(Default::default()),
    };
    let relay = call::RelayChunk {
        fragment: HASH.into(),
        len: 7,
        epoch: Epoch(8),
        compression: Compression::Zstd,
        next: NodeId(9),
    };
    let reports = [
        RelayReport::Received,
        RelayReport::Stored,
        RelayReport::NextStored,
    ];
    let relayed = (relay.into_request(), reports.map(PeerResponse::Relayed));
    golden::value("wire-relays", &relayed);
    let unverified = ClientRequest::GetChunk {
        proof,
        range,
        verify: false,
        span: 1..9,
    };
    golden::value("wire-unverified-reads", &unverified);
    let ranges = ClientRequest::GetRanges(vec![(proof, range)]);
    let outboards = ClientResponse::Outboards(vec!["ab".into()]);
    golden::value("wire-ranges", &(ranges, outboards));
    let frames = vec!["a".into(), "bc".into()];
    let request = ClientRequest::MutateMany(frames.clone());
    let response = ClientResponse::MutatedMany(frames);
    golden::value("wire-mutate-many", &(request, response));
}
