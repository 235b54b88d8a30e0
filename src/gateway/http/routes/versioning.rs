//! The versioning and Object Lock of a directory, and the erasure and locks of single versions.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody, NoBody};
use crate::request::caller::{Caller, ChangeHeaders};
use crate::request::conditions::{Conditions, NoConditions};
use crate::request::url::{NoQuery, Params, TreePath};
use axum::Json;
use axum::response::{IntoResponse, Response};
use dfs_client::types::{DfsPath, ReadLevel, RetentionMode, VersionId};
use dfs_client::{ChangeReport, Error, Result, RetentionEnd};
use dfs_json::values::parse_version;
use dfs_json::{ChangedJson, RetentionChange, VersionLockJson, VersioningChange, VersioningJson};
use serde::Deserialize;
use utoipa::IntoParams;

/// Get the versioning of a directory
#[utoipa::path(
    get, path = "/v1/versioning/{path}", tag = "versioning",
    responses((status = 200, description = "The state in effect.", body = VersioningJson)),
)]
pub(super) async fn get_versioning(
    caller: Caller,
    TreePath(path): TreePath,
    _: Params<NoQuery>,
) -> Reply {
    let state = caller.client().versioning().state(&path).await?;
    Ok(Json(VersioningJson::new(state)).into_response())
}

/// Set the versioning of a directory
///
/// It applies to everything below, and is never turned off. The user must own the directory and, for
/// Object Lock, be in the group `object-lock`; or be an administrator.
#[utoipa::path(
    put, path = "/v1/versioning/{path}", tag = "versioning",
    params(ChangeHeaders),
    request_body = VersioningChange,
    responses((status = 200, description = "The state is in effect.", body = ChangedJson)),
)]
pub(super) async fn set_versioning(
    caller: Caller,
    TreePath(path): TreePath,
    _: (Params<NoQuery>, NoConditions),
    mut change: ChangeHeaders,
    content: Content,
) -> Reply {
    let wanted = JsonBody::<VersioningChange>::read(content, &caller.key)
        .await?
        .value;
    let mut present = None;
    if wanted.object_lock {
        present = caller.client().versioning().state(&path).await?;
    }
    let Some(state) = wanted.apply_to(present)? else {
        let error = Error::usage("no setting was given");
        return Err(error.hint("send \"versioning\" or \"object_lock\"").into());
    };
    let client = caller.changing(&mut change, [&path])?;
    let report = client.versioning().set(&path, state, &change.ids).await?;
    Ok(changed(&path, &report))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct EraseQuery {
    /// The version or delete marker to erase.
    #[param(value_type = u64, minimum = 1)]
    version: String,
    /// Ignores a retention in governance mode. Only for the owner of the tree and administrators.
    #[serde(default)]
    bypass_governance: bool,
}

/// Erase one version or delete marker
///
/// If it is the latest, its predecessor takes its place. A locked version gives the code `retained`.
#[utoipa::path(
    delete, path = "/v1/versions/{path}", tag = "versioning",
    params(
        EraseQuery, ChangeHeaders,
        ("If-Match" = Option<String>, Header, nullable = false,
            description = "Fails with 412 unless that version has this ETag."),
    ),
    responses((status = 200, description = "The version is gone for good.", body = ChangedJson)),
)]
pub(super) async fn erase_version(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<EraseQuery>,
    conditions: Conditions,
    mut change: ChangeHeaders,
    _: NoBody,
) -> Reply {
    let bypass = query.bypass_governance;
    let version = parse_version(&query.version)?;
    let precondition = conditions.for_removal(&path)?;
    let client = caller.changing(&mut change, [&path])?;
    let report = client
        .versioning()
        .erase(&path, version, precondition, bypass, &change.ids)
        .await?;
    Ok(changed(&path, &report))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct VersionQuery {
    /// Default: the latest.
    #[param(value_type = Option<u64>, minimum = 1)]
    version: Option<String>,
}

/// Get the retention and the legal hold of a version
#[utoipa::path(
    get, path = "/v1/retention/{path}", tag = "versioning",
    params(VersionQuery),
    responses((status = 200, description = "The locks of the version.", body = VersionLockJson)),
)]
pub(super) async fn get_retention(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<VersionQuery>,
) -> Reply {
    let version = version_id(query.version)?;
    let versioning = caller.client().versioning();
    let file = versioning
        .stat_with_locks(&path, version, ReadLevel::Linearizable)
        .await?;
    Ok(Json(VersionLockJson::new(&path, &file)).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct RetentionQuery {
    /// Default: the latest.
    #[param(value_type = Option<u64>, minimum = 1)]
    version: Option<String>,
    /// Lets the owner of the tree or an administrator shorten or remove a retention in governance
    /// mode, or change its mode.
    #[serde(default)]
    bypass_governance: bool,
}

/// Set or extend the retention of a version
#[utoipa::path(
    put, path = "/v1/retention/{path}", tag = "versioning",
    params(RetentionQuery, ChangeHeaders),
    request_body = RetentionChange,
    responses((status = 200, description = "The version is retained.", body = ChangedJson)),
)]
pub(super) async fn set_retention(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<RetentionQuery>,
    _: NoConditions,
    change: ChangeHeaders,
    content: Content,
) -> Reply {
    let (mode, end) = JsonBody::<RetentionChange>::read(content, &caller.key)
        .await?
        .value
        .parse()?;
    change_retention(&caller, &path, query, change, Some((mode, end))).await
}

/// Remove the retention of a version
#[utoipa::path(
    delete, path = "/v1/retention/{path}", tag = "versioning",
    params(RetentionQuery, ChangeHeaders),
    responses((status = 200, description = "The version has no retention.", body = ChangedJson)),
)]
pub(super) async fn remove_retention(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<RetentionQuery>,
    change: ChangeHeaders,
    _: (NoConditions, NoBody),
) -> Reply {
    change_retention(&caller, &path, query, change, None).await
}

/// Put a legal hold on a version
#[utoipa::path(
    put, path = "/v1/legal-hold/{path}", tag = "versioning",
    params(VersionQuery, ChangeHeaders),
    responses((status = 200, description = "The version has a legal hold.", body = ChangedJson)),
)]
pub(super) async fn set_legal_hold(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<VersionQuery>,
    change: ChangeHeaders,
    _: (NoConditions, NoBody),
) -> Reply {
    change_legal_hold(&caller, &path, query, change, true).await
}

/// Release the legal hold of a version
///
/// Only the owner of the tree and administrators may.
#[utoipa::path(
    delete, path = "/v1/legal-hold/{path}", tag = "versioning",
    params(VersionQuery, ChangeHeaders),
    responses((status = 200, description = "The version has no legal hold.", body = ChangedJson)),
)]
pub(super) async fn release_legal_hold(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<VersionQuery>,
    change: ChangeHeaders,
    _: (NoConditions, NoBody),
) -> Reply {
    change_legal_hold(&caller, &path, query, change, false).await
}

async fn change_retention(
    caller: &Caller,
    path: &DfsPath,
    query: RetentionQuery,
    mut change: ChangeHeaders,
    wanted: Option<(RetentionMode, RetentionEnd)>,
) -> Reply {
    let bypass = query.bypass_governance;
    let version = version_id(query.version)?;
    let client = caller.changing(&mut change, [path])?;
    let report = client
        .versioning()
        .set_retention(path, version, wanted, bypass, &change.ids)
        .await?;
    Ok(changed(path, &report))
}

async fn change_legal_hold(
    caller: &Caller,
    path: &DfsPath,
    query: VersionQuery,
    mut change: ChangeHeaders,
    is_held: bool,
) -> Reply {
    let version = version_id(query.version)?;
    let client = caller.changing(&mut change, [path])?;
    let report = client
        .versioning()
        .set_legal_hold(path, version, is_held, &change.ids)
        .await?;
    Ok(changed(path, &report))
}

fn version_id(text: Option<String>) -> Result<Option<VersionId>> {
    text.map(|text| parse_version(&text).map(VersionId::Number))
        .transpose()
}

fn changed(path: &DfsPath, report: &ChangeReport) -> Response {
    Json(ChangedJson::new(path, &report.done, &report.op_id)).into_response()
}
