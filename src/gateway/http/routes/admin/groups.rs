//! `/v1/groups`: as `dfs group`.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody, NoBody};
use crate::request::caller::Caller;
use crate::request::conditions::NoChangeHeaders;
use crate::request::url::{Named, NoQuery, Params};
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::admin;
use dfs_client::types::Gid;
use dfs_json::admin::GroupJson;
use http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;

/// List the groups and their members
///
/// An ordinary user may, too.
#[utoipa::path(
    get, path = "/v1/groups", tag = "administration",
    responses((status = 200, description = "The groups.", body = Vec<GroupJson>)),
)]
pub(super) async fn list_groups(caller: Caller, _: Params<NoQuery>) -> Reply {
    let groups = caller.client().admin().call(admin::Groups).await?;
    Ok(Json(Vec::from_iter(groups.into_iter().map(GroupJson::from))).into_response())
}

/// A group to add.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewGroup)]
pub(super) struct NewGroupJson {
    name: String,
    /// An id below 1073741824. The group gets all files that have it. Default: an automatic one.
    gid: Option<u32>,
}

/// Add a group
///
/// It is safe to repeat.
#[utoipa::path(
    post, path = "/v1/groups", tag = "administration",
    request_body = NewGroupJson,
    responses((status = 200, description = "The group exists.", body = GroupJson)),
)]
pub(super) async fn add_group(
    caller: Caller,
    _: (Params<NoQuery>, NoChangeHeaders),
    content: Content,
) -> Reply {
    let body = JsonBody::<NewGroupJson>::read(content, &caller.key).await?;
    let name = body.value.name;
    let request = admin::AddGroup {
        name: name.clone(),
        gid: body.value.gid.map(Gid),
    };
    let gid = caller.client().admin().call(request).await?;
    let members = None;
    Ok(Json(GroupJson { name, gid, members }).into_response())
}

/// Remove a group that is no user's primary group
///
/// Its members leave it, and its files keep the numeric id.
#[utoipa::path(
    delete, path = "/v1/groups/{name}", tag = "administration",
    params(("name" = String, Path, description = "The name of the group.")),
    responses((status = 204, description = "The group was removed.")),
)]
pub(super) async fn remove_group(
    caller: Caller,
    Named(name): Named,
    _: (Params<NoQuery>, NoChangeHeaders, NoBody),
) -> Reply {
    let cluster = caller.client().admin();
    let group = cluster.group(&name).await?;
    cluster.call(admin::RemoveGroup(group.gid)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
