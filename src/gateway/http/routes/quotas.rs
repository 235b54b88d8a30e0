//! `/v1/quotas`: reads quotas.

use crate::problem::Reply;
use crate::request::caller::Caller;
use crate::request::url::{Params, TreePath};
use axum::Json;
use axum::response::IntoResponse;
use dfs_json::QuotasJson;
use serde::Deserialize;
use utoipa::IntoParams;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct QuotasQuery {
    /// List the quotas at or below the directory instead, sorted by path. An administrator's key
    /// without a prefix then gets those of all users.
    #[serde(default)]
    recursive: bool,
}

/// Get the quotas that apply to a path
///
/// Those of its directories come first, starting with the nearest. That of the caller follows.
#[utoipa::path(
    get, path = "/v1/quotas/{path}", tag = "cluster",
    params(QuotasQuery),
    responses((status = 200, description = "The quotas, with their usage.", body = QuotasJson)),
)]
pub(super) async fn get_quotas(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<QuotasQuery>,
) -> Reply {
    let client = caller.client();
    let fs = client.fs();
    let quotas = if query.recursive {
        [fs.quotas_below(&path).await?, fs.user_quotas(None).await?].concat()
    } else {
        fs.quotas(&path).await?
    };
    Ok(Json(QuotasJson::new(&quotas)).into_response())
}
