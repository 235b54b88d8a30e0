//! `/v1/entries` and `/v1/rename`: what applies to entries of every kind.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody};
use crate::request::caller::{Caller, ChangeHeaders};
use crate::request::conditions::NoConditions;
use crate::request::url::{NoQuery, Params, ReadQuery, TreePath, read_level};
use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dfs_client::types::{DfsPath, Replacement};
use dfs_client::{Code, Error};
use dfs_gateway_server::Gateway;
use dfs_json::batch::replacement;
use dfs_json::{ChangedJson, StatJson, learn_names, locks_on};
use serde::Deserialize;
use utoipa::ToSchema;

/// Get the attributes of a file or directory
///
/// A symbolic link is described itself. A lock is shown without its token.
#[utoipa::path(
    get, path = "/v1/entries/{path}", tag = "entries",
    params(ReadQuery),
    responses((status = 200, description = "The entry.", body = StatJson)),
)]
pub(super) async fn stat(
    caller: Caller,
    State(gateway): State<Gateway>,
    TreePath(path): TreePath,
    Params(query): Params<ReadQuery>,
) -> Reply {
    let client = caller.client();
    let level = read_level(query.read.as_deref())?;
    let mut names = client.fs().account_names();
    let now = gateway.env().clock.wall();
    let locks = locks_on(client, &mut names, std::slice::from_ref(&path), level, now);
    let (info, locks) = futures::future::join(client.fs().stat(&path, level), locks).await;
    let info = client.fs().with_child_shards(&path, info?, level).await?;
    let lock = match locks {
        // The name of a shard's root is locked in the parent shard, which can fail alone.
        Err(error) if error.code == Code::Unavailable => None,
        locks => locks?.pop().flatten(),
    };
    learn_names(&mut names, client, &info).await?;
    Ok(Json(StatJson::new(&path, &info, &names, lock)).into_response())
}

/// A rename. Unless `if_match`, `overwrite` or `exchange` is given, `to` must not exist.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Rename {
    from: String,
    /// The new path, not the directory to move into.
    to: String,
    /// Replaces the file at `to` if it has this ETag.
    if_match: Option<String>,
    /// Lets a file replace a file, and a directory an empty directory.
    #[serde(default)]
    overwrite: bool,
    /// Swaps the two entries, which must both exist.
    #[serde(default)]
    exchange: bool,
}

/// Rename a file or directory
///
/// The rename is atomic, and keeps inode numbers, versions and ETags. A file that enters or leaves a
/// versioned tree, or takes a name with versions, is copied and removed instead, also atomically.
#[utoipa::path(
    post, path = "/v1/rename", tag = "entries",
    params(ChangeHeaders),
    request_body = Rename,
    responses((status = 200, description = "The entry was renamed.", body = ChangedJson)),
)]
pub(super) async fn rename(
    caller: Caller,
    _: Params<NoQuery>,
    _: NoConditions,
    mut change: ChangeHeaders,
    content: Content,
) -> Reply {
    let body = JsonBody::<Rename>::read(content, &caller.key).await?;
    let rename = body.value;
    let from = DfsPath::parse(&rename.from)?;
    let to = DfsPath::parse(&rename.to)?;
    let replace = match (
        replacement(rename.if_match, rename.overwrite)?,
        rename.exchange,
    ) {
        (replace, false) => replace,
        (Replacement::Never, true) => Replacement::Exchange,
        (_, true) => {
            let why = "\"exchange\" excludes \"if_match\" and \"overwrite\"";
            return Err(Error::usage(why).into());
        }
    };
    let client = caller.changing(&mut change, [&from, &to])?;
    let renamed = client
        .fs()
        .rename_or_copy(&from, &to, replace, &change.ids)
        .await?;
    let document = ChangedJson::new(&to, &renamed.done, &renamed.op_id).from(Some(&from));
    Ok(Json(document).into_response())
}
