//! `/v1/drains`: as `dfs node drain` and `undrain`.

use crate::problem::Reply;
use crate::request::body::NoBody;
use crate::request::caller::Caller;
use crate::request::conditions::NoChangeHeaders;
use crate::request::url::{DryRunQuery, Named, NoQuery, Params};
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::admin::{self, NodeChange};
use dfs_client::types::NodeId;
use dfs_client::{Error, Result};
use dfs_json::admin::{DrainJson, DryRunJson};
use http::StatusCode;

/// Get the progress of a node's drain
#[utoipa::path(
    get, path = "/v1/drains/{node}", tag = "administration",
    params(("node" = u64, Path, description = "The id of the node.")),
    responses((status = 200, description = "The progress, also without a drain.", body = DrainJson)),
)]
pub(super) async fn get_drain(caller: Caller, Named(node): Named, _: Params<NoQuery>) -> Reply {
    let request = admin::DrainProgress(node_id(&node)?);
    let progress = caller.client().admin().call(request).await?;
    Ok(Json(DrainJson::from(progress)).into_response())
}

/// Move all data off a node, so that it can be removed
///
/// A dry run shows what would move, and whether it fits.
#[utoipa::path(
    put, path = "/v1/drains/{node}", tag = "administration",
    params(("node" = u64, Path, description = "The id of the node."), DryRunQuery),
    responses(
        (status = 200, description = "The result of a dry run.", body = DryRunJson),
        (status = 204, description = "The drain has started."),
    ),
)]
pub(super) async fn start_drain(
    caller: Caller,
    Named(node): Named,
    Params(query): Params<DryRunQuery>,
    _: (NoChangeHeaders, NoBody),
) -> Reply {
    let node = node_id(&node)?;
    let cluster = caller.client().admin();
    if query.dry_run {
        let impact = cluster.call(admin::Impact(NodeChange::Drain(node))).await?;
        let action = format!("drain node {node}");
        return Ok(Json(DryRunJson::new(&action, Some(&impact))).into_response());
    }
    cluster.call(admin::Drain(node)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Stop draining a node, and return it to service
#[utoipa::path(
    delete, path = "/v1/drains/{node}", tag = "administration",
    params(("node" = u64, Path, description = "The id of the node.")),
    responses((status = 204, description = "The node is in service.")),
)]
pub(super) async fn cancel_drain(
    caller: Caller,
    Named(node): Named,
    _: (Params<NoQuery>, NoChangeHeaders, NoBody),
) -> Reply {
    let request = admin::Undrain(node_id(&node)?);
    caller.client().admin().call(request).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn node_id(text: &str) -> Result<NodeId> {
    let bad = |_| Error::usage("bad node id (not a number)").hint("GET /v1/status lists the nodes");
    text.parse().map(NodeId).map_err(bad)
}
