//! `/v1/locks`: takes, renews and releases locks. The client renews them; the gateway never does.

use crate::problem::Reply;
use crate::request::body::NoBody;
use crate::request::caller::{Caller, lock_tokens};
use crate::request::conditions::NoConditions;
use crate::request::headers;
use crate::request::url::{Params, TreePath};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use dfs_client::types::DfsPath;
use dfs_client::{Code, Error, HeldLock, LockOptions, LockToken, Result};
use dfs_gateway_server::Peer;
use dfs_json::values::parse_duration;
use dfs_json::{LockJson, Unlocked, lock_token};
use http::HeaderMap;
use serde::Deserialize;
use std::time::Duration;
use utoipa::IntoParams;

/// The longest wait for a lock. A waiter occupies a connection, and proxies end idle ones.
const WAIT_MAX: Duration = Duration::from_secs(300);

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct LockQuery {
    /// How long the lock lasts without a renewal, from `1s` to `24h`. Default: `60s`.
    ttl: Option<String>,
    /// How long to wait if it is locked, up to `5m`. Waiters are served in order of arrival.
    wait: Option<String>,
}

/// Lock a path
///
/// The path need not exist. For a directory, the names in it are locked too. While the lock is held,
/// a change without its token fails with 423.
#[utoipa::path(
    post, path = "/v1/locks/{path}", tag = "locks",
    params(LockQuery),
    responses((status = 200, description = "The lock is held.", body = LockJson)),
)]
pub(super) async fn lock(
    caller: Caller,
    Extension(peer): Extension<Peer>,
    TreePath(path): TreePath,
    Params(query): Params<LockQuery>,
    headers: HeaderMap,
    _: (NoConditions, NoBody),
) -> Reply {
    // A token is a secret, so no stored reply has it.
    headers::reject(&headers, &["Idempotency-Key"])?;
    let ttl = ttl(query.ttl.as_deref())?;
    let wait = wait(query.wait.as_deref())?;
    let cancellation = peer.cancellation();
    let closing = peer.closing();
    let give_up = async move {
        if !wait.is_zero() {
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = cancellation.cancelled() => {}
                () = closing.cancelled() => {}
            }
        }
    };
    let held = HeldLock::acquire(caller.client(), &path, ttl, give_up).await?;
    if let Err(error) = cancellation.check() {
        // No client will get the token.
        return Err(held.abandon(error).await.into());
    }
    Ok(hand_over(&path, held))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct RenewQuery {
    /// How long the lock lasts from now, from `1s` to `24h`. Default: `60s`.
    ttl: Option<String>,
}

/// Renew a lock
///
/// Fails with 423 if the lock has ended.
#[utoipa::path(
    put, path = "/v1/locks/{path}", tag = "locks",
    params(RenewQuery, ("Lock-Token" = String, Header, description = "The token of the lock.")),
    responses((status = 200, description = "The lock is still held.", body = LockJson)),
)]
pub(super) async fn renew_lock(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<RenewQuery>,
    headers: HeaderMap,
    _: (NoConditions, NoBody),
) -> Reply {
    let tokens = tokens_of(&headers, &path, Code::Locked)?;
    let held = HeldLock::renew(caller.client(), &tokens, ttl(query.ttl.as_deref())?).await?;
    Ok(hand_over(&path, held))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct UnlockQuery {
    /// Ends all locks on the path without a token. Only for administrators.
    #[serde(default)]
    force: bool,
}

/// Release a lock
///
/// Fails with 404 if the lock has already ended.
#[utoipa::path(
    delete, path = "/v1/locks/{path}", tag = "locks",
    params(
        UnlockQuery,
        ("Lock-Token" = Option<String>, Header, nullable = false,
            description = "The token of the lock. Required unless `force` is set."),
    ),
    responses((status = 200, description = "The lock was released.", body = Unlocked)),
)]
pub(super) async fn unlock(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<UnlockQuery>,
    headers: HeaderMap,
    _: (NoConditions, NoBody),
) -> Reply {
    // No result is stored, and a repeated `force` would end the next holder's lock.
    headers::reject(&headers, &["Idempotency-Key"])?;
    if query.force {
        caller.client().locks().force_release(&path).await?;
    } else {
        let tokens = tokens_of(&headers, &path, Code::NotFound)?;
        HeldLock::unlock(caller.client(), &tokens).await?;
    }
    let path = path.as_str();
    Ok(Json(Unlocked { path }).into_response())
}

/// Stops renewing a lock, and returns the response with its token.
fn hand_over(path: &DfsPath, held: HeldLock) -> Response {
    let document = LockJson::new(path, &held);
    held.detach();
    Json(document).into_response()
}

/// Returns the request's tokens of the lock on `path`. If they are another's, fails with `code`.
fn tokens_of(headers: &HeaderMap, path: &DfsPath, code: Code) -> Result<Vec<LockToken>> {
    let tokens = lock_tokens(headers)?;
    if tokens.is_empty() {
        let error = Error::usage("the request has no lock token").at(path);
        return Err(error.hint("send it as Lock-Token"));
    }
    lock_token::of_path(tokens, path, code)
}

fn ttl(text: Option<&str>) -> Result<Duration> {
    text.map_or(Ok(LockOptions::default().ttl), parse_duration)
}

fn wait(text: Option<&str>) -> Result<Duration> {
    let wait = text.map_or(Ok(Duration::ZERO), parse_duration)?;
    if wait > WAIT_MAX {
        let why = format!("the wait is too long (at most {}s)", WAIT_MAX.as_secs());
        return Err(Error::usage(why).hint("repeat the request to wait longer"));
    }
    Ok(wait)
}
