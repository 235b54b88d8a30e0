//! `/v1/policies`: as `dfs policy get` and `set`. `/v1/versioning` changes versioning and Object Lock.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody};
use crate::request::caller::{Caller, ChangeHeaders};
use crate::request::conditions::NoConditions;
use crate::request::url::{DryRunQuery, NoQuery, Params, TreePath};
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::types::ReadLevel;
use dfs_json::admin::DryRunJson;
use dfs_json::admin::policy::{PolicyJson, describe_change, effective_settings};
use dfs_json::admin::policy_change::PolicyChange;
use http::StatusCode;

/// Get the settings in effect at a path, and where each comes from
#[utoipa::path(
    get, path = "/v1/policies/{path}", tag = "policies",
    responses((status = 200, description = "The settings.", body = PolicyJson)),
)]
pub(super) async fn get_policy(
    caller: Caller,
    TreePath(path): TreePath,
    _: Params<NoQuery>,
) -> Reply {
    let fs = caller.client().fs();
    let policies = fs.policies(&path, ReadLevel::Linearizable).await?;
    let settings = effective_settings(&policies);
    let conversion = fs.conversion_at(&path, &policies).await?;
    Ok(Json(PolicyJson::new(&path, &settings).with_conversion(conversion)).into_response())
}

/// Change the policy of a directory and everything below it
///
/// The user must own the directory or be an administrator. A dry run describes the change, and checks
/// the path and the redundancy. The change itself may still be rejected.
#[utoipa::path(
    patch, path = "/v1/policies/{path}", tag = "policies",
    params(DryRunQuery, ChangeHeaders),
    request_body = PolicyChange,
    responses(
        (status = 200, description = "The result of a dry run.", body = DryRunJson),
        (status = 204, description = "The policy is in effect."),
    ),
)]
pub(super) async fn change_policy(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<DryRunQuery>,
    _: NoConditions,
    mut change: ChangeHeaders,
    content: Content,
) -> Reply {
    let body = JsonBody::<PolicyChange>::read(content, &caller.key).await?;
    let client = caller.changing(&mut change, [&path])?;
    let fs = client.fs();
    let policies = fs.policies(&path, ReadLevel::Linearizable).await?;
    let own = policies.last().filter(|(dir, _)| *dir == path);
    let own = own.map(|(_, own)| *own).unwrap_or_default();
    let (set, reset) = body.value.resolve(own)?;
    let (action, _) = describe_change(&policies, &path, set, reset);
    let allows_lower_tolerance =
        body.value.allow_lower_tolerance || (reset && set.redundancy == own.redundancy);
    if query.dry_run {
        fs.check_policy(&path, set.redundancy, allows_lower_tolerance)
            .await?;
        return Ok(Json(DryRunJson::new(&action, None)).into_response());
    }
    if allows_lower_tolerance {
        fs.set_policy_allowing_lower_tolerance(&path, set, reset, &change.ids)
            .await?;
    } else {
        fs.set_policy(&path, set, reset, &change.ids).await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}
