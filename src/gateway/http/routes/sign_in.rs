//! `/v1/sso`: signing in through an OpenID Connect provider. These operations need no key. The node is the
//! provider's client, and decides.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody};
use crate::request::url::{NoQuery, Params};
use axum::extract::State;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use dfs_client::key_id;
use dfs_client::sign_in::{SignInRequest, SignInResponse};
use dfs_client::types::SecretKey;
use dfs_gateway_server::{Gateway, Peer, error_for_caller};
use dfs_json::sign_in::{
    CodeGrantJson, DeviceGrantJson, DeviceStateJson, PollDeviceJson, RedeemCodeJson, SessionJson,
    SignInProvidersJson, StartCodeJson, StartDeviceJson, decode_der, encode_der,
};
use serde::de::DeserializeOwned;

/// List the providers through which users can sign in
#[utoipa::path(
    get, path = "/v1/sso", tag = "keys",
    responses((status = 200, description = "Their names.", body = SignInProvidersJson)),
)]
pub(super) async fn list_providers(
    State(gateway): State<Gateway>,
    Extension(peer): Extension<Peer>,
    _: Params<NoQuery>,
) -> Reply {
    take_step(&gateway, &peer, SignInRequest::Providers).await
}

/// Start to sign in on a device without a browser
///
/// This is the device flow of RFC 8628, which `dfs login --sso` uses.
#[utoipa::path(
    post, path = "/v1/sso/device", tag = "keys",
    request_body = StartDeviceJson,
    responses((status = 200, description = "What to show the user.", body = DeviceGrantJson)),
)]
pub(super) async fn start_device(
    State(gateway): State<Gateway>,
    Extension(peer): Extension<Peer>,
    _: Params<NoQuery>,
    content: Content,
) -> Reply {
    let body: StartDeviceJson = read(content).await?;
    take_step(&gateway, &peer, SignInRequest::StartDevice(body.provider)).await
}

/// Get a certificate once the user has approved the device
#[utoipa::path(
    post, path = "/v1/sso/device/poll", tag = "keys",
    request_body = PollDeviceJson,
    responses((status = 200, description = "The state of the flow.", body = DeviceStateJson)),
)]
pub(super) async fn poll_device(
    State(gateway): State<Gateway>,
    Extension(peer): Extension<Peer>,
    _: Params<NoQuery>,
    content: Content,
) -> Reply {
    let body: PollDeviceJson = read(content).await?;
    let request = SignInRequest::PollDevice {
        provider: body.provider,
        device_code: SecretKey::new(&body.device_code),
        request: decode_der(&body.request)?.into(),
        device: body.device,
    };
    take_step(&gateway, &peer, request).await
}

/// Start to sign in in a browser
///
/// This is the code flow with PKCE, which the console uses.
#[utoipa::path(
    post, path = "/v1/sso/code", tag = "keys",
    request_body = StartCodeJson,
    responses((status = 200, description = "What the browser has to keep.", body = CodeGrantJson)),
)]
pub(super) async fn start_code(
    State(gateway): State<Gateway>,
    Extension(peer): Extension<Peer>,
    _: Params<NoQuery>,
    content: Content,
) -> Reply {
    let StartCodeJson {
        provider,
        redirect_uri,
    } = read(content).await?;
    take_step(
        &gateway,
        &peer,
        SignInRequest::StartCode {
            provider,
            redirect_uri,
        },
    )
    .await
}

/// Get a session for the code of a provider
#[utoipa::path(
    post, path = "/v1/sso/code/redeem", tag = "keys",
    request_body = RedeemCodeJson,
    responses((status = 200, description = "The session.", body = SessionJson)),
)]
pub(super) async fn redeem_code(
    State(gateway): State<Gateway>,
    Extension(peer): Extension<Peer>,
    _: Params<NoQuery>,
    content: Content,
) -> Reply {
    let body: RedeemCodeJson = read(content).await?;
    let request = SignInRequest::FinishCode {
        provider: body.provider,
        redirect_uri: body.redirect_uri,
        code: SecretKey::new(&body.code),
        verifier: SecretKey::new(&body.verifier),
        nonce: body.nonce,
    };
    take_step(&gateway, &peer, request).await
}

async fn read<T: DeserializeOwned>(content: Content) -> Reply<T> {
    Ok(JsonBody::read_for(content, None).await?.value)
}

async fn take_step(gateway: &Gateway, peer: &Peer, request: SignInRequest) -> Reply {
    let response = gateway.node().sign_in(request, peer.remote).await;
    Ok(match response.map_err(error_for_caller)? {
        SignInResponse::Providers(providers) => {
            Json(SignInProvidersJson { providers }).into_response()
        }
        SignInResponse::DeviceStarted(grant) => Json(DeviceGrantJson {
            provider: grant.provider,
            device_code: grant.device_code.expose().to_owned(),
            user_code: grant.user_code,
            url: grant.url,
            interval_seconds: grant.interval_seconds,
            expires_in_seconds: grant.expires_in_seconds,
        })
        .into_response(),
        SignInResponse::Pending { slow_down } => {
            Json(DeviceStateJson::Pending { slow_down }).into_response()
        }
        SignInResponse::Certified {
            certificate,
            ca,
            addresses,
            ..
        } => Json(DeviceStateJson::Approved {
            certificate: encode_der(&certificate),
            ca: encode_der(&ca),
            addresses,
        })
        .into_response(),
        SignInResponse::CodeStarted(grant) => Json(CodeGrantJson {
            provider: grant.provider,
            url: grant.url,
            state: grant.state,
            verifier: grant.verifier.expose().to_owned(),
            nonce: grant.nonce,
        })
        .into_response(),
        SignInResponse::Session(session) => {
            let reference = key_id::session_reference(&session.id, session.token.expose());
            let token = format!("{reference}:{}", session.secret.expose());
            Json(SessionJson { token }).into_response()
        }
    })
}
