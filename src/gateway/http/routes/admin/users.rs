//! `/v1/users`: as `dfs user`.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody, NoBody};
use crate::request::caller::Caller;
use crate::request::conditions::NoChangeHeaders;
use crate::request::url::{Named, NoQuery, Params};
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::admin::{self, NewUser, UserChange};
use dfs_client::types::Uid;
use dfs_json::admin::{AddedUserJson, ListedUserJson, UserJson};
use dfs_json::values::parse_size;
use http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;

/// List the users
///
/// Includes those that were removed.
#[utoipa::path(
    get, path = "/v1/users", tag = "administration",
    responses((status = 200, description = "The users.", body = Vec<ListedUserJson>)),
)]
pub(super) async fn list_users(caller: Caller, _: Params<NoQuery>) -> Reply {
    let users = caller.client().admin().users().await?;
    Ok(Json(Vec::from_iter(users.iter().map(ListedUserJson::new))).into_response())
}

/// A user to add.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewUser)]
pub(super) struct NewUserJson {
    name: String,
    /// An id that no user has ever had. Default: an automatic one.
    uid: Option<u32>,
    /// The primary group, then the others. Missing ones are created. Default: one of the user's name.
    #[serde(default)]
    groups: Vec<String>,
    /// Also creates `/home/NAME`, owned by the user.
    #[serde(default)]
    home: bool,
}

/// Add an ordinary user
///
/// It is safe to repeat. The user then needs an access key or a login token.
#[utoipa::path(
    post, path = "/v1/users", tag = "administration",
    request_body = NewUserJson,
    responses((status = 200, description = "The user exists.", body = AddedUserJson)),
)]
pub(super) async fn add_user(
    caller: Caller,
    _: (Params<NoQuery>, NoChangeHeaders),
    content: Content,
) -> Reply {
    let body = JsonBody::<NewUserJson>::read(content, &caller.key).await?;
    let new = NewUser {
        name: body.value.name,
        uid: body.value.uid.map(Uid),
        groups: body.value.groups,
    };
    let (user, home) = caller.client().add_user(new, body.value.home).await?;
    let document = AddedUserJson {
        user: UserJson::new(&user),
        home: home.map(|path| path.to_string()),
    };
    Ok(Json(document).into_response())
}

/// A change of a user. What is left out stays, and all groups must exist.
#[derive(Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = UserChange)]
pub(super) struct UserChangeJson {
    /// Replaces all groups, starting with the primary one.
    groups: Vec<String>,
    add_groups: Vec<String>,
    remove_groups: Vec<String>,
    /// The requests per second that each node serves; 0 lifts the limit.
    requests: Option<u64>,
    /// The bytes per second that each node transfers, such as `50MiB`; `0` lifts the limit.
    bytes: Option<String>,
}

/// Change a user's groups or rate limits
#[utoipa::path(
    patch, path = "/v1/users/{name}", tag = "administration",
    params(("name" = String, Path, description = "The name of the user.")),
    request_body = UserChangeJson,
    responses((status = 204, description = "The change holds on all nodes within 5 seconds.")),
)]
pub(super) async fn change_user(
    caller: Caller,
    Named(name): Named,
    _: (Params<NoQuery>, NoChangeHeaders),
    content: Content,
) -> Reply {
    let body = JsonBody::<UserChangeJson>::read(content, &caller.key).await?;
    let request = admin::SetUser(UserChange {
        name,
        groups: body.value.groups,
        add_groups: body.value.add_groups,
        remove_groups: body.value.remove_groups,
        requests_per_second: body.value.requests,
        bytes_per_second: body.value.bytes.as_deref().map(parse_size).transpose()?,
    });
    caller.client().admin().call(request).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Remove a user for good
///
/// Revokes all identities and keys. The files stay, and the name and uid can never be used again.
/// The only administrator cannot be removed.
#[utoipa::path(
    delete, path = "/v1/users/{name}", tag = "administration",
    params(("name" = String, Path, description = "The name of the user.")),
    responses((status = 204, description = "The user was removed.")),
)]
pub(super) async fn remove_user(
    caller: Caller,
    Named(name): Named,
    _: (Params<NoQuery>, NoChangeHeaders, NoBody),
) -> Reply {
    caller
        .client()
        .admin()
        .call(admin::RemoveUser(name))
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
