//! `/v1/quotas`: reads quotas, and sets those of directories.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody};
use crate::request::caller::{Caller, ChangeHeaders};
use crate::request::conditions::NoConditions;
use crate::request::url::{NoQuery, Params, TreePath};
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::QuotaSubject;
use dfs_json::{QuotaChangeJson, QuotasJson};
use http::StatusCode;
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

/// Change the quota of a directory
///
/// Only for administrators. A limit below the usage is accepted: nothing is removed, but the usage
/// cannot grow.
#[utoipa::path(
    patch, path = "/v1/quotas/{path}", tag = "cluster",
    params(ChangeHeaders),
    request_body = QuotaChangeJson,
    responses((status = 204, description = "The limits are in effect.")),
)]
pub(super) async fn set_quota(
    caller: Caller,
    TreePath(path): TreePath,
    _: (Params<NoQuery>, NoConditions),
    mut change: ChangeHeaders,
    content: Content,
) -> Reply {
    let body = JsonBody::<QuotaChangeJson>::read(content, &caller.key).await?;
    let limits = body.value.parse()?;
    let client = caller.changing(&mut change, [&path])?;
    client
        .fs()
        .set_quota(QuotaSubject::Dir(path), limits, &change.ids)
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
