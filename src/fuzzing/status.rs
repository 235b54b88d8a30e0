//! Well-formed messages about the status and the management of the cluster, as seeds of several targets.

use crate::samples::{USER, path};
use dfs_core::types::{
    ChunkHash, ChunkId, ClusterId, Compression, DfsPath, Epoch, Extensions, FileVersion, GroupId,
    NodeId, Redundancy,
};
use dfs_proto::load::{Busiest, ClusterLoad, Load, LoadHistory};
use dfs_proto::{
    AdminRequest, AdminResponse, ClientRequest, ClientResponse, ClusterStatus, ControlResponse,
    FsckCursor, HealthCheck, LostFile, NewUser, PeerRequest, RingHealth, Severity, TokenRole,
    VersionState,
};

pub(crate) fn requests() -> Vec<ClientRequest> {
    let role = TokenRole::User {
        name: "ann".into(),
        group: Some("staff".into()),
        admin: false,
    };
    vec![
        ClientRequest::FsckPart {
            path: path("/"),
            chunks: true,
            from: Some(FsckCursor::References(ChunkHash([8; 32]))),
        },
        ClientRequest::Gc { now: true },
        ClientRequest::Metrics,
        ClientRequest::ClusterStatus,
        ClientRequest::Admin(AdminRequest::CreateToken { role, ttl_ms: 5 }),
        ClientRequest::Admin(AdminRequest::Events(dfs_proto::EventQuery {
            after: Some(1),
            limit: 2,
        })),
        ClientRequest::Admin(AdminRequest::Plan(vec![1, 2])),
        ClientRequest::Admin(AdminRequest::AddUser(NewUser {
            name: "ann".into(),
            uid: Some(USER),
            groups: vec!["staff".into()],
        })),
    ]
}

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
        tolerated_by_redundancy: Default::default(),
        next_group: None,
        extensions: Extensions::default(),
    };
    let busiest = Busiest {
        dirs: vec![(DfsPath::root(), Load::default())],
        ..Busiest::default()
    };
    let history = LoadHistory {
        interval_ms: 10_000,
        points: vec![(1, ClusterLoad::default())],
    };
    let control = |response| ClientResponse::Admin(AdminResponse::Control(response));
    vec![
        ClientResponse::ClusterStatus(Box::new(status)),
        control(ControlResponse::Top(Box::new(busiest))),
        control(ControlResponse::LoadHistory(history)),
    ]
}

pub(crate) fn peer_requests() -> Vec<PeerRequest> {
    let group = GroupId::FIRST;
    let chunk = ChunkId {
        hash: ChunkHash([1; 32]),
        redundancy: Redundancy { data: 4, parity: 2 },
    };
    let join = dfs_proto::join_secret::Request {
        id: 5,
        proof: [6; 32],
        purpose: dfs_proto::join_secret::Purpose::Enroll(dfs_proto::join_secret::Enrollment {
            request: vec![1, 2],
            kind: dfs_proto::JoinKind::User {
                device: "laptop".into(),
            },
        }),
    };
    vec![
        PeerRequest::JoinWithSecret(Box::new(join), [7; 32]),
        PeerRequest::Ca(dfs_proto::ca::CaPeerRequest::StoreCaStep {
            view: 7,
            kek: Some([8; 32]),
            certificate: None,
        }),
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
