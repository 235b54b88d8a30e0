//! `/v1/links` and `/v1/download`: expiring links to content. A browser sends no `Authorization`
//! with a download of its own, and only such a download is written to disk as it arrives.

use super::files::{self, Binary};
use crate::problem::{Problem, Reply};
use crate::request::body::NoBody;
use crate::request::caller::Caller;
use crate::request::conditions::{Conditions, NoConditions};
use crate::request::link::{SignedLink, Token};
use crate::request::url::{ENCODED, Params, TreePath, encoded_path};
use axum::extract::State;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use dfs_client::types::{DfsPath, ETag, ReadLevel, WallTime};
use dfs_client::{Code, Error};
use dfs_gateway_server::{Gateway, Key, Peer};
use dfs_json::values::{parse_duration, parse_version};
use dfs_json::{LinkJson, Time};
use http::{HeaderMap, StatusCode};
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use utoipa::IntoParams;

/// How long a download can be started or resumed. Short, because browsers and proxies record URLs.
const TTL_DEFAULT: Duration = Duration::from_secs(5 * 60);
/// The longest life of a link, as of a presigned URL in S3.
const TTL_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct LinkQuery {
    /// Links to this version instead of the current one.
    #[param(value_type = Option<u64>, minimum = 1)]
    version: Option<String>,
    /// How long the link works, up to `7d`. Default: `5m`.
    ttl: Option<String>,
}

/// Create a download link
///
/// The link reads one version of the file with the rights of the request's key, without its secret.
/// It works until it expires, and no longer than the key.
#[utoipa::path(
    post, path = "/v1/links/{path}", tag = "files",
    params(LinkQuery),
    responses((status = 200, description = "The link.", body = LinkJson)),
)]
pub(super) async fn create_link(
    caller: Caller,
    State(gateway): State<Gateway>,
    TreePath(path): TreePath,
    Params(query): Params<LinkQuery>,
    _: NoConditions,
    _: NoBody,
) -> Reply {
    let version = query.version.as_deref().map(parse_version).transpose()?;
    let ttl = query
        .ttl
        .as_deref()
        .map_or(Ok(TTL_DEFAULT), parse_duration)?;
    if ttl.is_zero() || ttl > TTL_MAX {
        return Err(Error::usage("bad ttl (not from 1ms to 7d)")
            .hint("choose another")
            .into());
    }
    let object = files::open_version(&caller, &path, version, ReadLevel::Linearizable).await?;
    let now = gateway.env().clock.wall();
    let end = WallTime(now.0.saturating_add(ttl.as_millis() as i64));
    let link = SignedLink {
        access_key: caller.key.reference().to_owned(),
        etag: object.file().etag(),
        expires: caller.key.scope().expires.map_or(end, |it| it.min(end)),
    };
    let token = link.sign(&path, caller.key.secret());
    let token = utf8_percent_encode(&token, ENCODED);
    let document = LinkJson {
        url: format!("/v1/download{}?token={token}", encoded_path(&path)),
        etag: link.etag.to_string(),
        expires: Time::exact(link.expires).to_string(),
    };
    Ok(Json(document).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct DownloadQuery {
    /// The token of the link. It takes the place of `Authorization`.
    #[serde(default)]
    #[param(required = true)]
    token: String,
}

/// Follow a download link
///
/// Responds like a read of the linked version, and accepts the same headers.
#[utoipa::path(
    get, path = "/v1/download/{path}", tag = "files",
    params(DownloadQuery),
    responses(
        (status = 200, description = "The content.", body = Binary,
            content_type = "application/octet-stream", headers(("ETag" = String))),
        (status = 206, description = "The range.", body = Binary,
            content_type = "application/octet-stream",
            headers(("ETag" = String), ("Content-Range" = String))),
    ),
)]
pub(super) async fn download(
    State(gateway): State<Gateway>,
    Extension(peer): Extension<Peer>,
    TreePath(path): TreePath,
    Params(query): Params<DownloadQuery>,
    conditions: Conditions,
    headers: HeaderMap,
) -> Reply {
    let token = Token::parse(&query.token).ok_or_else(invalid_link)?;
    let Some((key, etag)) = authenticate(&gateway, &token, &path).await? else {
        gateway
            .node()
            .audit_rejection(token.access_key(), peer.remote);
        return Err(invalid_link());
    };
    let caller = Caller::new(key, &peer, &headers);
    let version = Some(etag.version);
    let level = ReadLevel::Linearizable;
    let object = files::open_version(&caller, &path, version, level).await?;
    if object.file().etag() != etag {
        let error = Error::not_found("another file has replaced the linked one").at(&path);
        return Err(error.hint("create another link").into());
    }
    files::read_response(&path, object, &conditions, &headers).await
}

/// Returns the key of a valid token, and the version that it may read.
async fn authenticate(
    gateway: &Gateway,
    token: &Token,
    path: &DfsPath,
) -> Reply<Option<(Arc<Key>, ETag)>> {
    let key = match gateway.key(token.access_key()).await {
        Err(error) if error.code == Code::Denied => return Ok(None),
        key => key?,
    };
    let etag = token.verify(path, key.secret(), gateway.env().clock.wall());
    Ok(etag.map(|etag| (key, etag)))
}

fn invalid_link() -> Problem {
    let why = "the link is not valid, or it or its access key has expired";
    let error = Error::new(Code::Denied, why).hint("POST /v1/links/PATH creates another");
    Problem::new(StatusCode::UNAUTHORIZED, error)
}
