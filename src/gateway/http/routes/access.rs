//! `/v1/access` and `/v1/public`: who may do what, and what is public.

use crate::problem::Reply;
use crate::request::caller::Caller;
use crate::request::url::{Params, TreePath};
use crate::routes::find::PAGE_TIME;
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::{AccessFor, Error, FindPosition, FindStep};
use dfs_json::{AccessJson, ErrorJson, PublicEntryJson, PublicPageJson};
use serde::Deserialize;
use tokio::time::Instant;
use utoipa::IntoParams;

/// A page with this many items ends where the page of a shard does. It cannot end at any entry, because a
/// directory and a deleted file may have the same position.
const PAGE_ITEMS: usize = 100;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct AccessQuery {
    /// Show the access of this user instead of the caller's.
    user: Option<String>,
    /// Show the access of a request without a key.
    #[serde(default)]
    anonymous: bool,
}

/// Show what a user may do with a path
///
/// Returns each action with its verdict and the rule that gave it. The path need not exist. Only its
/// owner and administrators may ask about others.
#[utoipa::path(
    get, path = "/v1/access/{path}", tag = "entries",
    params(AccessQuery),
    responses((status = 200, description = "The verdicts.", body = AccessJson)),
)]
pub(super) async fn get_access(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<AccessQuery>,
) -> Reply {
    let who = match query.user {
        Some(_) if query.anonymous => {
            return Err(Error::usage("`user` cannot be used with `anonymous`")
                .hint("leave one out")
                .into());
        }
        Some(name) => AccessFor::User(name),
        None if query.anonymous => AccessFor::Anonymous,
        None => AccessFor::Caller,
    };
    Ok(Json(AccessJson::read(caller.client(), &path, who).await?).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct PublicQuery {
    /// Continues a search: the `next` of the previous page.
    from: Option<String>,
}

/// List what is public
///
/// Returns one page of what anyone can read or list without a key, at and below the path. Repeat the
/// request with `from` until `next` is null, and check the `errors` of each page.
#[utoipa::path(
    get, path = "/v1/public/{path}", tag = "directories",
    params(PublicQuery),
    responses((status = 200, description = "A page of public entries.", body = PublicPageJson)),
)]
pub(super) async fn find_public(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<PublicQuery>,
) -> Reply {
    let deadline = Instant::now() + PAGE_TIME;
    let from = FindPosition::parse(&query.from.unwrap_or_default())?;
    let mut search = caller.client().fs().find_public(&path, from.clone())?;
    let names = caller.client().fs().account_names();
    let mut entries = Vec::new();
    let mut errors = Vec::new();
    let mut next = None;
    while next.is_none()
        && let Some(step) = search.try_next().await?
    {
        match step {
            FindStep::Match(found, info) => {
                entries.push(PublicEntryJson::new(&found, &info, &names))
            }
            FindStep::Failed(error) => errors.push(*error),
            FindStep::Progress(position) => {
                let is_full =
                    entries.len() + errors.len() >= PAGE_ITEMS || Instant::now() >= deadline;
                next = (is_full && position > from).then(|| position.to_string());
            }
        }
    }
    let errors = errors.iter().map(ErrorJson::new).collect();
    Ok(Json(PublicPageJson {
        path: &path,
        entries,
        errors,
        next,
    })
    .into_response())
}
