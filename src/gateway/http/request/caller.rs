//! Authenticates a request, and parses the headers that every change accepts.

use crate::problem::{Problem, Reply};
use crate::request::headers;
use axum::extract::FromRequestParts;
use dfs_client::types::DfsPath;
use dfs_client::{Client, Code, Error, LockToken, OpIds, RequestContext, Result};
use dfs_gateway_server::{Gateway, Key, Peer};
use dfs_json::lock_token;
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use std::sync::Arc;
use utoipa::IntoParams;

/// Enough for a UUID or a hash with a prefix.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// The access key of a request. It comes only from `Authorization`, which a browser never adds on
/// its own, so no link, form or frame of another page can act for a user.
pub(crate) struct Caller {
    pub(crate) key: Arc<Key>,
    client: Client,
}

impl Caller {
    pub(crate) fn new(key: Arc<Key>, peer: &Peer, headers: &HeaderMap) -> Caller {
        let client = key.client(peer).with_context(RequestContext {
            facts: Some(peer.facts(headers)),
            ..RequestContext::default()
        });
        Caller { key, client }
    }

    /// Returns the client that acts for the key, with the facts of this request.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the client for a change of these paths, with the request's lock tokens. A change
    /// outside the key's prefix loses its idempotency key: it must be denied, and not get the result
    /// of another key of the same user.
    ///
    /// # Errors
    /// `locked` if the tokens cover none of the paths, so that they would not fence the change.
    pub(crate) fn changing<'a>(
        &self,
        change: &mut ChangeHeaders,
        paths: impl IntoIterator<Item = &'a DfsPath>,
    ) -> Result<Client> {
        let paths = Vec::from_iter(paths.into_iter().cloned());
        let prefix = &self.key.scope().prefix;
        if !paths.iter().all(|path| path.is_at_or_below(prefix)) {
            change.ids = OpIds::Automatic;
        }
        if !change.tokens.is_empty() {
            lock_token::ensure_related(&change.tokens, &paths)?;
        }
        Ok(self.client().with_lock_tokens(change.tokens.clone()))
    }
}

impl FromRequestParts<Gateway> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, gateway: &Gateway) -> Reply<Caller> {
        let value = headers::text(&parts.headers, "Authorization");
        let value = value.ok().flatten().unwrap_or_default();
        let Some((id, secret)) = bearer(&value) else {
            let error = Error::new(Code::Denied, "the request has no access key")
                .hint("send `Authorization: Bearer ACCESS_KEY:SECRET_KEY`, from `dfs key create`");
            return Err(Problem::new(StatusCode::UNAUTHORIZED, error));
        };
        let peer = parts
            .extensions
            .get::<Peer>()
            .expect("the listener adds it to every request");
        match gateway.authenticate(id, secret).await {
            Ok(key) if key.caller().has_session_policy => {
                let error = Error::new(
                    Code::Denied,
                    "a session with a policy works only through S3",
                );
                Err(error.hint("request a session without one").into())
            }
            Ok(key) => Ok(Caller::new(key, peer, &parts.headers)),
            Err(error) if error.code == Code::Denied => {
                gateway.node().audit_rejection(id, peer.remote);
                Err(Problem::new(StatusCode::UNAUTHORIZED, error))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Splits `Bearer ACCESS_KEY:SECRET_KEY`.
fn bearer(value: &str) -> Option<(&str, &str)> {
    let (scheme, token) = value.split_once(' ')?;
    let token = scheme.eq_ignore_ascii_case("Bearer").then_some(token)?;
    token.trim_start().split_once(':')
}

/// The headers that every change accepts.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct ChangeHeaders {
    /// Makes the request safe to repeat. If the same user sends it again under this key within an
    /// hour, through any node, it gets the first result and is not executed again.
    #[param(rename = "Idempotency-Key", value_type = String, required = false)]
    pub(crate) ids: OpIds,
    /// The token of a lock. The locked paths are changed only if that lock is still held.
    #[param(rename = "Lock-Token", value_type = String, required = false)]
    tokens: Vec<LockToken>,
}

impl FromRequestParts<Gateway> for ChangeHeaders {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Gateway) -> Reply<ChangeHeaders> {
        headers::reject(&parts.headers, &["If-Unmodified-Since"])?;
        let key = headers::text(&parts.headers, "Idempotency-Key")?;
        Ok(ChangeHeaders {
            ids: OpIds::from_flag(key.as_deref().map(idempotency_key).transpose()?),
            tokens: lock_tokens(&parts.headers)?,
        })
    }
}

/// Parses a key with or without the quotes that the IETF's draft of the header asks for.
fn idempotency_key(value: &str) -> Result<String> {
    let quoted = value.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    let key = quoted.unwrap_or(value);
    if !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) {
        let why = format!("an Idempotency-Key has 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes");
        return Err(Error::usage(why).hint("use a random UUID"));
    }
    Ok(key.to_owned())
}

/// Parses `Lock-Token`, which may be absent but not empty.
pub(crate) fn lock_tokens(headers: &HeaderMap) -> Result<Vec<LockToken>> {
    let text = headers::text(headers, "Lock-Token")?;
    text.map_or(Ok(Vec::new()), |text| lock_token::parse(&text))
}
