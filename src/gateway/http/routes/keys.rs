//! `/v1/whoami` and `/v1/keys`: the caller, and access keys. The cluster decides what a key may do
//! here, by the same rules as for `dfs key`.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody, NoBody};
use crate::request::caller::Caller;
use crate::request::conditions::NoChangeHeaders;
use crate::request::url::{Named, NoQuery, Params};
use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dfs_client::access::KeyActions;
use dfs_client::types::DfsPath;
use dfs_client::{Error, NewKey, Result, admin};
use dfs_gateway_server::Gateway;
use dfs_json::values::parse_ms;
use dfs_json::{CallerJson, KeyJson, KeysJson};
use http::StatusCode;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

/// Describe the key of this request, and its user
///
/// Any key will do. The node responds by itself, also without a quorum.
#[utoipa::path(
    get, path = "/v1/whoami", tag = "keys",
    responses((status = 200, description = "The caller.", body = CallerJson)),
)]
pub(super) async fn whoami(
    sender: Caller,
    State(gateway): State<Gateway>,
    _: Params<NoQuery>,
) -> Reply {
    let key = &sender.key;
    let caller = key.caller();
    let document = CallerJson {
        user: &caller.user,
        uid: caller.uid.0,
        group: &caller.group,
        gid: caller.gid.0,
        groups: &caller.groups,
        admin: caller.admin,
        cluster: sender.client().who_am_i().cluster.to_string(),
        key: KeyJson::new(key.info(), gateway.env().clock.wall()),
    };
    Ok(Json(document).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct KeysQuery {
    /// Lists only this user's keys.
    user: Option<String>,
}

/// List access keys
///
/// An administrator gets those of all users. Needs a key with `settings` and no prefix.
#[utoipa::path(
    get, path = "/v1/keys", tag = "keys",
    params(KeysQuery),
    responses((status = 200, description = "The keys.", body = KeysJson)),
)]
pub(super) async fn list_keys(
    caller: Caller,
    State(gateway): State<Gateway>,
    Params(query): Params<KeysQuery>,
) -> Reply {
    let request = admin::Keys { user: query.user };
    let keys = caller.client().admin().call(request).await?;
    let now = gateway.env().clock.wall();
    let keys = keys.iter().map(|key| KeyJson::new(key, now)).collect();
    Ok(Json(KeysJson { keys }).into_response())
}

/// An access key to create.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewKey)]
pub(super) struct NewKeyJson {
    /// Default: the user of the request's key.
    user: Option<String>,
    /// Limits the key to this path and everything below it. Default: `/`.
    prefix: Option<String>,
    /// Any of `read`, `list`, `write`, `delete`, `erase`, `share`, `retain`, `bypass`, `settings`, `default`
    /// and `all`. Default: those of the request's key; with a prefix or a ttl, not `settings` and `bypass`.
    actions: Option<Vec<String>>,
    /// Stands for the actions `read` and `list`.
    #[serde(default)]
    read_only: bool,
    /// How long the key works, such as `720h`. Default: until it is removed.
    ttl: Option<String>,
}

impl NewKeyJson {
    fn actions(&self, prefix: &DfsPath, of_creator: KeyActions) -> Result<KeyActions> {
        let default = KeyActions::default_for(prefix, self.ttl.is_some()).intersection(of_creator);
        match (&self.actions, self.read_only) {
            (None, false) => Ok(default),
            (None, true) => Ok(KeyActions::READ_ONLY),
            (Some(names), false) => KeyActions::parse(names, default),
            (Some(_), true) => Err(Error::usage("\"read_only\" excludes \"actions\"")),
        }
    }
}

/// Create an access key
///
/// A key for the same user may neither do more nor last longer than the request's key, and is removed
/// with it. A key for another user stands alone, and has the same conditions as a login token.
/// Only this response has the secret.
#[utoipa::path(
    post, path = "/v1/keys", tag = "keys",
    request_body = NewKeyJson,
    responses((status = 201, description = "The key, with its secret.", body = KeyJson)),
)]
pub(super) async fn create_key(
    caller: Caller,
    State(gateway): State<Gateway>,
    _: Params<NoQuery>,
    _: NoChangeHeaders,
    content: Content,
) -> Reply {
    let body = JsonBody::<NewKeyJson>::read(content, &caller.key).await?;
    let prefix = DfsPath::parse(body.value.prefix.as_deref().unwrap_or("/"))?;
    let actions = body.value.actions(&prefix, caller.key.scope().actions)?;
    let request = admin::CreateKey(NewKey {
        nonce: gateway.env().rng.bytes16(),
        user: body.value.user,
        prefix,
        actions,
        ttl_ms: body.value.ttl.as_deref().map(parse_ms).transpose()?,
    });
    let (key, secret) = caller.client().admin().call(request).await?;
    let document = KeyJson::with_secret(&key, &secret);
    Ok((StatusCode::CREATED, Json(document)).into_response())
}

/// Remove an access key
///
/// Also removes the keys that were created with it. All nodes reject them within 5 seconds. Needs a
/// key with `settings` and no prefix.
#[utoipa::path(
    delete, path = "/v1/keys/{access_key}", tag = "keys",
    params(("access_key" = String, Path, description = "The key to remove.")),
    responses((status = 204, description = "The key was removed.")),
)]
pub(super) async fn remove_key(
    caller: Caller,
    Named(id): Named,
    _: Params<NoQuery>,
    _: NoChangeHeaders,
    _: NoBody,
) -> Reply {
    let request = admin::Keys { user: None };
    let keys = caller.client().admin().call(request).await?;
    let Some(key) = keys.into_iter().find(|key| key.id == id) else {
        let error = Error::not_found("there is no such access key that you may remove");
        return Err(error.hint("GET /v1/keys lists them").into());
    };
    let request = admin::RemoveKey(key.id);
    caller.client().admin().call(request).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
