//! Fetches and caches what providers publish (OpenID Connect Discovery 1.0), and verifies their tokens
//! with it.

use super::claims::{self, Claimed, Claims};
use super::token::{Keys, invalid};
use crate::client::{HttpClient, ensure_private};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_env::Env;
use dfs_proto::sign_in::Provider;
use http::Request;
use http::header::{ACCEPT, AUTHORIZATION};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A key that the provider has withdrawn works for this long.
const FRESH_FOR: Duration = Duration::from_secs(300);
/// While the provider does not respond, jobs can still present its tokens for this long.
const USABLE_FOR: Duration = Duration::from_secs(3_600);
/// The shortest time between two fetches. Anyone can send a token with an unknown key id.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The client of all providers.
pub struct RelyingParty {
    pub(super) env: Env,
    pub(super) http: HttpClient,
    /// By issuer. Only an administrator adds one.
    caches: Mutex<BTreeMap<String, Arc<Cache>>>,
}

#[derive(Default)]
struct Cache {
    /// With the uptime at which it was fetched.
    published: Mutex<Option<(Duration, Arc<Published>)>>,
    /// Held during a fetch. Has the end and the result of the previous one.
    last_fetch: tokio::sync::Mutex<Option<(Duration, Result<Arc<Published>>)>>,
}

/// What a provider publishes.
pub(super) struct Published {
    pub(super) endpoints: Endpoints,
    keys: Keys,
}

/// An issuer of tokens for jobs, such as Kubernetes, has only the first two.
#[derive(Deserialize)]
pub(super) struct Endpoints {
    issuer: String,
    jwks_uri: String,
    pub(super) authorization_endpoint: Option<String>,
    pub(super) device_authorization_endpoint: Option<String>,
    pub(super) token_endpoint: Option<String>,
    pub(super) userinfo_endpoint: Option<String>,
}

impl RelyingParty {
    /// Fails like [`HttpClient::new`].
    pub fn new(env: Env) -> Result<RelyingParty> {
        Ok(RelyingParty {
            http: HttpClient::new(env.clone())?,
            env,
            caches: Mutex::default(),
        })
    }

    /// Checks that a provider publishes its configuration and its keys now.
    ///
    /// # Errors
    /// `unavailable` if it does not respond; `usage` if a URL or a response is not valid.
    pub async fn check(&self, provider: &Provider) -> Result<()> {
        self.fetch(&provider.issuer).await.map(drop)
    }

    /// Returns the account behind the token of a job.
    ///
    /// # Errors
    /// `denied` for a token that is not valid; as [`Self::check`].
    pub async fn verify_web_token(&self, provider: &Provider, token: &str) -> Result<Claimed> {
        let audiences = provider.audiences.iter().chain(&provider.client_id);
        let audiences = Vec::from_iter(audiences.map(String::as_str));
        claims::account(provider, &self.verify(provider, token, &audiences).await?)
    }

    /// Returns the claims of a token. An unknown key may be new, so the keys are then fetched again.
    pub(super) async fn verify(
        &self,
        provider: &Provider,
        token: &str,
        audiences: &[&str],
    ) -> Result<Claims> {
        let issuer = &provider.issuer;
        let verify = |it: Arc<Published>| {
            it.keys
                .verify(token, issuer, audiences, self.env.clock.wall())
        };
        if let Some(claims) = verify(self.published(provider).await?)? {
            return Ok(claims);
        }
        let claims = verify(self.renew(&self.cache(issuer), issuer).await?)?;
        claims.ok_or_else(|| invalid("no key of its provider has signed it"))
    }

    pub(super) async fn published(&self, provider: &Provider) -> Result<Arc<Published>> {
        let cache = self.cache(&provider.issuer);
        let known = cache.published.lock().clone();
        let within = |age| {
            known
                .clone()
                .filter(|(at, _)| self.env.clock.now() < *at + age)
                .map(|it| it.1)
        };
        // One request renews the cache, and the others do not wait for a provider that may hang.
        let is_renewing = cache.last_fetch.try_lock().is_err();
        if let Some(published) = within(if is_renewing { USABLE_FOR } else { FRESH_FOR }) {
            return Ok(published);
        }
        let renewed = self.renew(&cache, &provider.issuer).await;
        renewed.or_else(|error| within(USABLE_FOR).ok_or(error))
    }

    /// Returns the JSON at a URL of the provider.
    pub(super) async fn get(&self, url: &str, bearer: Option<&str>) -> Result<Value> {
        let url = ensure_private(url)?;
        let host = url.host().unwrap_or_default().to_owned();
        let mut request = Request::get(url).header(ACCEPT, "application/json");
        if let Some(token) = bearer {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request
            .body(Bytes::new())
            .map_err(|_| invalid("it is not ASCII"))?;
        let response = self.http.send(request).await.map_err(provider_down)?;
        let status = response.status();
        let json = serde_json::from_slice(response.body()).ok();
        json.filter(|_| status.is_success()).ok_or_else(|| {
            provider_down(Error::unavailable(format!(
                "{host} responds with {status}, and not with the expected JSON"
            )))
        })
    }

    fn cache(&self, issuer: &str) -> Arc<Cache> {
        self.caches
            .lock()
            .entry(issuer.to_owned())
            .or_default()
            .clone()
    }

    /// Fetches unless another request has just done so. So any number of requests wait for one fetch.
    async fn renew(&self, cache: &Cache, issuer: &str) -> Result<Arc<Published>> {
        let asked_at = self.env.clock.now();
        let mut last = cache.last_fetch.lock().await;
        if let Some((ended_at, result)) = &*last {
            if *ended_at >= asked_at {
                return result.clone();
            }
            tokio::time::sleep((*ended_at + FETCH_INTERVAL_MIN).saturating_sub(asked_at)).await;
        }
        let result = self.fetch(issuer).await.map(Arc::new);
        let now = self.env.clock.now();
        if let Ok(published) = &result {
            *cache.published.lock() = Some((now, published.clone()));
        }
        *last = Some((now, result.clone()));
        result
    }

    async fn fetch(&self, issuer: &str) -> Result<Published> {
        let url = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/')
        );
        let endpoints = serde_json::from_value::<Endpoints>(self.get(&url, None).await?);
        let endpoints = endpoints
            .map_err(|why| Error::usage(format!("{url} does not describe a provider ({why})")))?;
        if endpoints.issuer != issuer {
            let why = format!("the provider calls itself {:?}", endpoints.issuer);
            return Err(Error::usage(why).hint("give exactly that as --issuer"));
        }
        let keys = Keys::of(&self.get(&endpoints.jwks_uri, None).await?);
        Ok(Published { endpoints, keys })
    }
}

pub(super) fn provider_down(cause: Error) -> Error {
    Error::unavailable(format!(
        "cannot use the identity provider: {}",
        cause.message
    ))
    .hint("try again later; local users do not need it")
}
