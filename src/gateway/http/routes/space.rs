//! The space of the cluster.

use crate::problem::Reply;
use crate::request::caller::Caller;
use crate::request::url::{NoQuery, Params};
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::Detail;
use dfs_json::DfJson;

/// Get the capacity of the cluster, and what uses it
///
/// Any key gets the capacity. That of an administrator, without a prefix, gets all figures. They
/// come from a count that is reused for 5 seconds or more, so this is cheap enough to poll.
#[utoipa::path(
    get, path = "/v1/df", tag = "cluster",
    responses((status = 200, description = "The figures, as far as they are known.", body = DfJson)),
)]
pub(super) async fn df(caller: Caller, _: Params<NoQuery>) -> Reply {
    let report = caller.client().admin().space(Detail::Cached).await?;
    Ok(Json(DfJson::new(&report)).into_response())
}
