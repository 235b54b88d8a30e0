//! Pure: the JSON forms of what an administrative request has done, or would do.

use crate::view::json_view;
use dfs_proto::{Impact, Moves, Receiver, Risk};
use serde::Serialize;

/// The confirmation of an administrative request.
#[derive(Serialize)]
pub struct DoneJson<'a> {
    pub done: &'a str,
}

/// What a command would do without `--dry-run`.
#[derive(Serialize)]
pub struct DryRunJson<'a> {
    pub dry_run: bool,
    pub would: &'a str,
    #[serde(flatten)]
    pub impact: Option<ImpactJson<'a>>,
}

/// The document of `dfs node ok-to-stop`.
#[derive(Serialize)]
pub struct OkToStopJson<'a> {
    pub ok_to_stop: bool,
    #[serde(flatten)]
    pub impact: ImpactJson<'a>,
}

json_view! {
    /// What a change of some nodes moves and puts at risk.
    pub struct ImpactJson(it: Impact) {
        "nodes": it.nodes,
        "moves": MovesJson(&it.moves),
        "risk": RiskJson(&it.risk),
    }
}

json_view! {
    /// The data that moves.
    struct MovesJson(it: Moves) {
        "chunks": it.chunks,
        "bytes": it.bytes,
        "replicas": it.replicas,
        "leaders": it.leaders,
        "receivers": Vec::from_iter(it.receivers.iter().map(ReceiverJson)),
        "failures_tolerated": it.failures_tolerated,
    }
}

json_view! {
    /// The data that moves to one node.
    struct ReceiverJson(it: Receiver) {
        "node": it.node,
        "chunks": it.chunks,
        "bytes": it.bytes,
        "replicas": it.replicas,
        "available": it.available,
        "fits": it.fits,
    }
}

json_view! {
    /// What is unavailable or unprotected until the data has moved.
    struct RiskJson(it: Risk) {
        "groups_without_quorum": it.groups_without_quorum,
        "no_copy_ppm": it.no_copy_ppm,
        "one_copy_ppm": it.one_copy_ppm,
        "failures_tolerated": it.failures_tolerated,
        "reasons": it.reasons,
    }
}
