//! Well-formed messages about the status of the cluster, as seeds of several targets.

use dfs_core::types::{
    ChunkHash, ChunkId, ClusterId, Compression, Epoch, Extensions, FileVersion, GroupId, NodeId,
    Redundancy,
};
use dfs_proto::{
    ClientResponse, ClusterStatus, HealthCheck, LostFile, PeerRequest, RingHealth, Severity,
    VersionState,
};

pub(crate) fn responses() -> Vec<ClientResponse> {
    let check = HealthCheck {
        code: "node_down".into(),
        subject: "node 2".into(),
        severity: Severity::Warning,
        message: "node 2 is silent".into(),
        hint: String::new(),
    };
    let lost = LostFile {
        state: VersionState::Old,
        path: "/f".into(),
        version: FileVersion(2),
    };
    let status = ClusterStatus {
        cluster: ClusterId([1; 16]),
        node: NodeId(1),
        checks: vec![check],
        notes: Vec::new(),
        failures_tolerated: 1,
        nodes: Vec::new(),
        groups: Vec::new(),
        ring: RingHealth::default(),
        lost_files: vec![lost],
        extensions: Extensions::default(),
    };
    vec![ClientResponse::ClusterStatus(Box::new(status))]
}

pub(crate) fn peer_requests() -> Vec<PeerRequest> {
    let group = GroupId::FIRST;
    let chunk = ChunkId {
        hash: ChunkHash([1; 32]),
        redundancy: Redundancy { data: 4, parity: 2 },
    };
    vec![
        PeerRequest::LostFiles {
            group,
            hashes: vec![chunk.hash],
        },
        PeerRequest::FilesOfChunks {
            group,
            chunks: vec![chunk],
        },
        PeerRequest::ReferencedChunks {
            group,
            chunks: vec![chunk],
        },
        PeerRequest::PutFragment {
            fragment: chunk.fragment(4),
            len: 1 << 21,
            epoch: Epoch(2),
            compression: Compression::Zstd,
        },
        PeerRequest::PinFragments {
            fragments: vec![chunk.fragment(3)],
            check: dfs_proto::ChunkCheck::Known,
        },
        PeerRequest::MissingFragments {
            fragments: vec![chunk.fragment(5)],
        },
    ]
}
