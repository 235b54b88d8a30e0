//! The status of the cluster, and the health and metrics of the node that responds.

use crate::problem::Reply;
use crate::request::caller::Caller;
use crate::request::url::{NoQuery, Params};
use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dfs_client::admin;
use dfs_gateway_server::Gateway;
use dfs_json::{LoadHistoryJson, StatusJson};
use http::header::CONTENT_TYPE;

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Get the health of the cluster, its nodes and its shards
///
/// Needs a key without a prefix.
#[utoipa::path(
    get, path = "/v1/status", tag = "cluster",
    responses((status = 200, description = "The status, whatever the health.", body = StatusJson)),
)]
pub(super) async fn status(caller: Caller, _: Params<NoQuery>) -> Reply {
    let status = caller.client().admin().status().await?;
    Ok(Json(StatusJson::new(&status)).into_response())
}

/// Get the load of the cluster in the last hour
///
/// Needs an administrator's key without a prefix. Each node keeps the history in memory, from its start.
#[utoipa::path(
    get, path = "/v1/status/history", tag = "cluster",
    responses((status = 200, description = "The history.", body = LoadHistoryJson)),
)]
pub(super) async fn load_history(caller: Caller, _: Params<NoQuery>) -> Reply {
    let history = caller.client().admin().call(admin::LoadHistory).await?;
    Ok(Json(LoadHistoryJson::new(&history)).into_response())
}

/// Check that this node runs
#[utoipa::path(
    get, path = "/healthz", tag = "cluster",
    responses((status = 200, description = "It runs.", body = String, content_type = "text/plain")),
)]
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// Check that this node can serve requests
///
/// Fails with 503 if it cannot, or is stopping.
#[utoipa::path(
    get, path = "/readyz", tag = "cluster",
    responses((status = 200, description = "It can.", body = String, content_type = "text/plain")),
)]
pub(super) async fn readyz(State(gateway): State<Gateway>) -> Reply<&'static str> {
    gateway.ensure_ready()?;
    Ok("ok\n")
}

/// Get the metrics of this node
///
/// Any key will do. That of an administrator, without a prefix, also gets the errors of workers,
/// and the metrics of each bucket.
#[utoipa::path(
    get, path = "/metrics", tag = "cluster",
    responses(
        (status = 200, description = "The metrics, for Prometheus.", body = String,
            content_type = "text/plain"),
    ),
)]
pub(super) async fn metrics(Caller { key, .. }: Caller, State(gateway): State<Gateway>) -> Reply {
    let is_admin = key.caller().admin && key.scope().prefix.is_root();
    let text = gateway.node().metrics(is_admin);
    Ok(([(CONTENT_TYPE, PROMETHEUS_TEXT)], text).into_response())
}
