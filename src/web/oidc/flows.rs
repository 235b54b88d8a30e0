//! The flows of OAuth 2.0. The node is the client, so neither its secret nor a refresh token leaves the
//! cluster. Each step stands alone, and any node can take the next.

use super::claims::{self, Claimed, Claims};
use super::party::{RelyingParty, provider_down};
use super::token::invalid;
use crate::client::{HttpClient, ensure_private};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::SecretKey;
use dfs_proto::sign_in::{CodeGrant, DeviceGrant, Provider};
use futures::future::BoxFuture;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
    BasicTokenType,
};
use oauth2::{
    AsyncHttpClient, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    DeviceAuthorizationUrl, EndpointNotSet, EndpointSet, ErrorResponse, ExtraTokenFields,
    PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken, RequestTokenError, Scope,
    StandardDeviceAuthorizationResponse, StandardRevocableToken, StandardTokenResponse,
    TokenResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

/// The interval that a poll states to the library, which returns a longer one to slow down.
const INTERVAL: Duration = Duration::from_secs(5);

/// An account that its provider has just confirmed.
pub struct Confirmed {
    /// What it has said.
    pub claimed: Claimed,
    /// `None`: the provider has issued no new one.
    pub refresh_token: Option<SecretKey>,
}

/// The state of a device flow.
pub enum DevicePoll {
    /// The user has not decided yet.
    Pending {
        /// The provider asks for longer pauses, or did not respond.
        slow_down: bool,
    },
    /// The user has approved it.
    Approved(Confirmed),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

type Tokens = StandardTokenResponse<IdToken, BasicTokenType>;

/// The parameter says whether it has a token endpoint.
type OAuthClient<T> = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    T,
>;

/// All methods fail with `denied` if the provider refuses, with `usage` if
/// the provider does not offer the flow, and with `unavailable` if it does not respond.
impl RelyingParty {
    /// Starts a device flow.
    pub async fn start_device(&self, provider: &Provider) -> Result<DeviceGrant> {
        let published = self.published(provider).await?;
        let url = endpoint(
            &published.endpoints.device_authorization_endpoint,
            "the device flow",
            DeviceAuthorizationUrl::new,
        )?;
        let client = self
            .client(provider)
            .await?
            .set_device_authorization_url(url);
        let request = client.exchange_device_code().add_scopes(scopes(provider));
        let response = request.request_async(&self.http).await;
        let grant: StandardDeviceAuthorizationResponse = response.map_err(refusal)?;
        let complete = grant.verification_uri_complete().map(|it| it.secret());
        Ok(DeviceGrant {
            provider: provider.name.clone(),
            device_code: SecretKey::new(grant.device_code().secret()),
            user_code: grant.user_code().secret().clone(),
            url: complete.unwrap_or(grant.verification_uri()).clone(),
            interval_seconds: grant.interval().as_secs(),
            expires_in_seconds: grant.expires_in().as_secs(),
        })
    }

    /// Asks once about a device flow.
    pub async fn poll_device(&self, provider: &Provider, device_code: &str) -> Result<DevicePoll> {
        let grant = json!({
            "device_code": device_code, "user_code": "", "verification_uri": provider.issuer,
            "expires_in": 600, "interval": INTERVAL.as_secs(),
        });
        let grant: StandardDeviceAuthorizationResponse =
            serde_json::from_value(grant).map_err(|why| Error::usage(why.to_string()))?;
        let client = self.client(provider).await?;
        // The library polls until the end. Its first pause ends this call instead, and the user's client waits.
        let (pauses, mut paused) = tokio::sync::mpsc::channel(1);
        let pause = move |pause| {
            let _ = pauses.try_send(pause);
            std::future::pending()
        };
        let polling: BoxFuture<'_, _> = Box::pin(
            client
                .exchange_device_access_token(&grant)
                .request_async(&self.http, pause, None),
        );
        let tokens = tokio::select! {
            tokens = polling => tokens.map_err(refusal)?,
            Some(pause) = paused.recv() => return Ok(DevicePoll::Pending { slow_down: pause > INTERVAL }),
        };
        let claims = self.id_claims(provider, &tokens).await?;
        self.confirm(provider, &tokens, claims)
            .await
            .map(DevicePoll::Approved)
    }

    /// Starts a code flow, after which the provider sends the browser to `redirect_uri`.
    pub async fn start_code(&self, provider: &Provider, redirect_uri: &str) -> Result<CodeGrant> {
        let published = self.published(provider).await?;
        let url = endpoint(
            &published.endpoints.authorization_endpoint,
            "the code flow",
            AuthUrl::new,
        )?;
        let client = self
            .client(provider)
            .await?
            .set_auth_uri(url)
            .set_redirect_uri(redirect(redirect_uri)?);
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let nonce = CsrfToken::new_random().into_secret();
        let (url, state) = client
            .authorize_url(CsrfToken::new_random)
            // A browser's session is not renewed.
            .add_scopes(scopes(provider).filter(|it| it.as_str() != "offline_access"))
            .add_extra_param("nonce", &nonce)
            .set_pkce_challenge(challenge)
            .url();
        Ok(CodeGrant {
            provider: provider.name.clone(),
            url: url.into(),
            state: state.into_secret(),
            verifier: SecretKey::new(verifier.secret()),
            nonce,
        })
    }

    /// Redeems the code of a code flow.
    pub async fn finish_code(
        &self,
        provider: &Provider,
        redirect_uri: &str,
        code: &str,
        verifier: &str,
        nonce: &str,
    ) -> Result<Confirmed> {
        let client = self
            .client(provider)
            .await?
            .set_redirect_uri(redirect(redirect_uri)?);
        let request = client.exchange_code(AuthorizationCode::new(code.to_owned()));
        let request = request.set_pkce_verifier(PkceCodeVerifier::new(verifier.to_owned()));
        let tokens = request.request_async(&self.http).await.map_err(refusal)?;
        let claims = self.id_claims(provider, &tokens).await?;
        if claims.get("nonce").and_then(Value::as_str) != Some(nonce) {
            return Err(invalid("it belongs to another sign-in"));
        }
        self.confirm(provider, &tokens, claims).await
    }

    /// Asks whether the account with this subject still exists, and what its groups are now. A provider
    /// may end the grant if it gets the same refresh token twice.
    pub async fn refresh(
        &self,
        provider: &Provider,
        subject: &str,
        refresh_token: &str,
    ) -> Result<Confirmed> {
        let client = self.client(provider).await?;
        let token = RefreshToken::new(refresh_token.to_owned());
        let request = client.exchange_refresh_token(&token);
        let tokens = request.request_async(&self.http).await.map_err(refusal)?;
        let claims = match tokens.extra_fields().id_token {
            Some(_) => self.id_claims(provider, &tokens).await?,
            // Section 12.2 allows that. The claims then come from the UserInfo endpoint alone.
            None => Claims::from_iter([
                ("sub".into(), subject.into()),
                ("iat".into(), (self.env.clock.wall().0 / 1_000).into()),
            ]),
        };
        if claims["sub"] != subject {
            return Err(invalid("it is for another account"));
        }
        self.confirm(provider, &tokens, claims).await
    }

    async fn id_claims(&self, provider: &Provider, tokens: &Tokens) -> Result<Claims> {
        let token = tokens.extra_fields().id_token.as_deref();
        let token = token.ok_or_else(|| invalid("the provider has sent no ID token"))?;
        self.verify(provider, token, provider.client_id.as_deref().as_slice())
            .await
    }

    /// Many providers put the groups only into the response of the UserInfo endpoint.
    async fn confirm(
        &self,
        provider: &Provider,
        tokens: &Tokens,
        mut claims: Claims,
    ) -> Result<Confirmed> {
        let published = self.published(provider).await?;
        let url = published.endpoints.userinfo_endpoint.as_ref();
        if let Some(url) = url.filter(|_| !claims.contains_key(&provider.groups_claim)) {
            let info = self.get(url, Some(tokens.access_token().secret())).await?;
            if info["sub"] != claims["sub"] {
                return Err(invalid("the provider describes another account"));
            }
            for (name, value) in info.as_object().into_iter().flatten() {
                claims.entry(name).or_insert_with(|| value.clone());
            }
        }
        Ok(Confirmed {
            claimed: claims::account(provider, &claims)?,
            refresh_token: tokens.refresh_token().map(|it| SecretKey::new(it.secret())),
        })
    }

    async fn client(&self, provider: &Provider) -> Result<OAuthClient<EndpointSet>> {
        let Some(id) = provider.client_id.clone() else {
            let why = format!("provider {} is only for the tokens of jobs", provider.name);
            return Err(Error::usage(why).hint("an administrator can give it a --client-id"));
        };
        let published = self.published(provider).await?;
        let url = endpoint(
            &published.endpoints.token_endpoint,
            "a token endpoint",
            TokenUrl::new,
        )?;
        let mut client = OAuthClient::<EndpointNotSet>::new(ClientId::new(id));
        if let Some(secret) = &provider.client_secret {
            client = client.set_client_secret(ClientSecret::new(secret.expose().to_owned()));
        }
        Ok(client.set_token_uri(url))
    }
}

impl<'c> AsyncHttpClient<'c> for HttpClient {
    type Error = Error;
    type Future = BoxFuture<'c, Result<oauth2::HttpResponse>>;

    fn call(&'c self, request: oauth2::HttpRequest) -> Self::Future {
        Box::pin(async move {
            let response = self.send(request.map(Into::into)).await?;
            let status = response.status();
            if status.is_server_error() || status == http::StatusCode::TOO_MANY_REQUESTS {
                return Err(Error::unavailable(format!("it responds with {status}")));
            }
            Ok(response.map(Into::into))
        })
    }
}

fn endpoint<T, E>(
    url: &Option<String>,
    what: &str,
    parse: fn(String) -> Result<T, E>,
) -> Result<T> {
    let missing =
        || Error::usage(format!("the provider does not offer {what}")).hint("enable it there");
    let url = url.as_ref().ok_or_else(missing)?;
    ensure_private(url)?;
    parse(url.clone()).map_err(|_| missing())
}

fn redirect(uri: &str) -> Result<RedirectUrl> {
    RedirectUrl::new(uri.to_owned()).map_err(|_| Error::usage("the redirect URI is not valid"))
}

fn scopes(provider: &Provider) -> impl Iterator<Item = Scope> {
    provider.scopes.iter().cloned().map(Scope::new)
}

fn refusal<T: ErrorResponse>(error: RequestTokenError<Error, T>) -> Error {
    match error {
        RequestTokenError::ServerResponse(response) => {
            let text = String::from_iter(response.to_string().escape_debug().take(300));
            let why = format!("the identity provider has refused ({text})");
            let hint = if text.starts_with("invalid_client")
                || text.starts_with("unauthorized_client")
            {
                "an administrator checks the client's id, secret and grants, there and in `dfs sso set`"
            } else {
                "sign in again"
            };
            Error::new(Code::Denied, why).hint(hint)
        }
        RequestTokenError::Request(cause) => provider_down(cause),
        // The text of these may quote the response, and so a token.
        RequestTokenError::Parse(..) | RequestTokenError::Other(_) => {
            provider_down(Error::unavailable("its response is not valid"))
        }
    }
}
