//! Lists and brings back old versions and removed entries.

use crate::problem::{Problem, Reply};
use crate::request::body::NoBody;
use crate::request::caller::{Caller, ChangeHeaders};
use crate::request::conditions::{NoConditions, quoted};
use crate::request::url::{NoQuery, Params, ReadQuery, TreePath, read_level};
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::{Error, Reason};
use dfs_json::values::parse_version;
use dfs_json::{ChangedJson, PutJson, TrashJson, VersionsJson};
use http::StatusCode;
use http::header::ETAG;
use serde::Deserialize;
use utoipa::IntoParams;

/// List the versions of a file
///
/// In a versioned tree the list has delete markers too, and the name may be a removed one.
#[utoipa::path(
    get, path = "/v1/versions/{path}", tag = "history",
    params(ReadQuery),
    responses((status = 200, description = "The versions that are kept.", body = VersionsJson)),
)]
pub(super) async fn list_versions(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<ReadQuery>,
) -> Reply {
    let client = caller.client();
    let level = read_level(query.read.as_deref())?;
    let versions = client.fs().versions(&path, level).await?;
    let mut names = client.fs().account_names();
    for file in &versions {
        for uid in [file.attrs.uid, file.author] {
            names.learn(client, uid, file.attrs.gid).await?;
        }
    }
    Ok(Json(VersionsJson::new(&path, &versions, &names)).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct RestoreQuery {
    /// The version whose content to restore.
    #[param(value_type = u64, minimum = 1)]
    version: String,
}

/// Restore an old version of a file
///
/// Its content becomes that of a new version. The file keeps its current attributes.
#[utoipa::path(
    post, path = "/v1/restore/{path}", tag = "history",
    params(RestoreQuery, ChangeHeaders),
    responses(
        (status = 200, description = "The new version.", body = PutJson,
            headers(("ETag" = String))),
    ),
)]
pub(super) async fn restore(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<RestoreQuery>,
    _: NoConditions,
    mut change: ChangeHeaders,
    _: NoBody,
) -> Reply {
    let version = parse_version(&query.version)?;
    let client = caller.changing(&mut change, [&path])?;
    let file = client.files().restore(&path, version, &change.ids).await?;
    Ok(([(ETAG, quoted(file.etag))], Json(PutJson::new(&file))).into_response())
}

/// List the removed entries of a directory
#[utoipa::path(
    get, path = "/v1/trash/{path}", tag = "history",
    params(ReadQuery),
    responses((status = 200, description = "The newest 4,096 entries.", body = TrashJson)),
)]
pub(super) async fn list_trash(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<ReadQuery>,
) -> Reply {
    let level = read_level(query.read.as_deref())?;
    let deleted = caller.client().fs().deleted(&path, level).await?;
    Ok(Json(TrashJson::new(&path, &deleted)).into_response())
}

/// Bring back a removed file or directory
///
/// It keeps its inode number, versions and attributes. The name must be free. In a versioned tree
/// this erases the delete markers.
#[utoipa::path(
    post, path = "/v1/undelete/{path}", tag = "history",
    params(ChangeHeaders),
    responses((status = 200, description = "The entry is back.", body = ChangedJson)),
)]
pub(super) async fn undelete(
    caller: Caller,
    TreePath(path): TreePath,
    _: Params<NoQuery>,
    _: NoConditions,
    mut change: ChangeHeaders,
    _: NoBody,
) -> Reply {
    let client = caller.changing(&mut change, [&path])?;
    let back = client.fs().undelete(&path, &change.ids).await;
    let back = back.map_err(undelete_problem)?;
    Ok(Json(ChangedJson::new(&path, &back.done, &back.op_id)).into_response())
}

/// Replaces the usual hint to create a missing directory: a new one would have an empty trash.
fn undelete_problem(mut error: Error) -> Problem {
    if !matches!(error.reason, Some(Reason::NoSuchAncestor { .. })) {
        return error.into();
    }
    error.hint = Some("if it was removed, undelete it first".into());
    Problem::new(StatusCode::NOT_FOUND, error)
}
