//! Pure: the JSON forms of what an administrative request has done, or would do.

use dfs_core::types::GroupId;
use dfs_proto::{DrainProgress, Impact};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The confirmation of an administrative request.
#[derive(Serialize)]
pub struct DoneJson<'a> {
    pub done: &'a str,
}

/// What a command would do without `--dry-run`.
#[derive(Serialize, ToSchema)]
#[schema(as = DryRun)]
pub struct DryRunJson<'a> {
    dry_run: bool,
    would: &'a str,
    /// This and the next two are present for a change of nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<Vec<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    moves: Option<MovesJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    risk: Option<RiskJson>,
}

impl<'a> DryRunJson<'a> {
    pub fn new(would: &'a str, impact: Option<&Impact>) -> Self {
        let (nodes, moves, risk) = match impact.map(ImpactJson::new) {
            Some(it) => (Some(it.nodes), Some(it.moves), Some(it.risk)),
            None => (None, None, None),
        };
        DryRunJson {
            dry_run: true,
            would,
            nodes,
            moves,
            risk,
        }
    }
}

/// The document of `dfs node ok-to-stop`.
#[derive(Serialize)]
pub struct OkToStopJson {
    pub ok_to_stop: bool,
    #[serde(flatten)]
    pub impact: ImpactJson,
}

/// What a change of some nodes moves and puts at risk.
#[derive(Serialize)]
pub struct ImpactJson {
    nodes: Vec<u64>,
    moves: MovesJson,
    risk: RiskJson,
}

/// The data that moves. Chunk copies and bytes are estimates.
#[derive(Serialize, ToSchema)]
#[schema(as = Moves)]
struct MovesJson {
    chunks: u64,
    bytes: u64,
    replicas: u64,
    leaders: u64,
    receivers: Vec<ReceiverJson>,
    /// Once everything has moved.
    failures_tolerated: u32,
}

/// The data that moves to one node.
#[derive(Serialize, ToSchema)]
#[schema(as = Receiver)]
struct ReceiverJson {
    node: u64,
    chunks: u64,
    bytes: u64,
    replicas: u64,
    available: Option<u64>,
    /// Its disks stay at most 95 % full; null if that is unknown.
    fits: Option<bool>,
}

/// What is unavailable or unprotected until the data has moved.
#[derive(Serialize, ToSchema)]
#[schema(as = Risk)]
struct RiskJson {
    #[schema(value_type = Vec<u64>)]
    groups_without_quorum: Vec<GroupId>,
    /// The share of chunks that cannot be read, in millionths.
    no_copy_ppm: u32,
    /// The share of chunks without redundancy, in millionths.
    one_copy_ppm: u32,
    failures_tolerated: u32,
    reasons: Vec<String>,
}

impl ImpactJson {
    pub fn new(impact: &Impact) -> Self {
        let Impact { nodes, moves, risk } = impact;
        let receivers = moves.receivers.iter().map(|it| ReceiverJson {
            node: it.node.0,
            chunks: it.chunks,
            bytes: it.bytes,
            replicas: it.replicas,
            available: it.available,
            fits: it.fits,
        });
        ImpactJson {
            nodes: nodes.iter().map(|node| node.0).collect(),
            moves: MovesJson {
                chunks: moves.chunks,
                bytes: moves.bytes,
                replicas: moves.replicas,
                leaders: moves.leaders,
                receivers: receivers.collect(),
                failures_tolerated: moves.failures_tolerated,
            },
            risk: RiskJson {
                groups_without_quorum: risk.groups_without_quorum.clone(),
                no_copy_ppm: risk.no_copy_ppm,
                one_copy_ppm: risk.one_copy_ppm,
                failures_tolerated: risk.failures_tolerated,
                reasons: risk.reasons.clone(),
            },
        }
    }
}

/// How far the drain of a node is.
#[derive(Serialize, ToSchema)]
#[schema(as = Drain)]
pub struct DrainJson {
    /// The node is draining or drained.
    draining: bool,
    drained: bool,
    /// The replicas that are still on the node.
    replicas: u64,
    /// The bytes of the chunks that it stores.
    stored_bytes: u64,
    /// For the id of each other node, the bytes that repair has copied to it since its start.
    copied_bytes: BTreeMap<String, u64>,
    /// What the drain waits for. Most of it passes within seconds.
    obstacles: Vec<String>,
}

impl From<DrainProgress> for DrainJson {
    fn from(it: DrainProgress) -> DrainJson {
        let copied = it.copied_bytes.iter();
        DrainJson {
            draining: it.is_draining,
            drained: it.is_drained,
            replicas: it.replicas,
            stored_bytes: it.stored_bytes,
            copied_bytes: copied
                .map(|(node, bytes)| (node.to_string(), *bytes))
                .collect(),
            obstacles: it.obstacles,
        }
    }
}
