//! The client of `dfs login --sso`. It talks only to the HTTP API of a node, whose TLS certificate is what
//! proves the cluster to it.

use crate::output::error::print_note;
use crate::support::context::Context;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::SubjectKind;
use dfs_identity::{Identity, KeyRequest};
use dfs_json::sign_in::{
    DeviceGrantJson, DeviceStateJson, PollDeviceJson, StartDeviceJson, decode_der, encode_der,
};
use dfs_web::HttpClient;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::Instant;

/// Is added to the interval whenever the provider asks for it (RFC 8628, section 3.5).
const SLOW_DOWN: Duration = Duration::from_secs(5);
/// Bounds the times that a server states.
const SECONDS_MAX: u64 = 3_600;

/// Returns the name under which `dfs identity ls` shows this machine.
pub(super) fn device_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

/// Shows the user where to sign in, and waits for that.
pub(super) async fn sign_in(cx: &Context, url: &str, provider: Option<String>) -> Result<Identity> {
    dfs_web::ensure_private(url)?;
    let http = HttpClient::new(cx.env.clone())?;
    let start = format!("{}/v1/sso/device", url.trim_end_matches('/'));
    let grant: DeviceGrantJson = post(&http, &start, &StartDeviceJson { provider }).await?;
    print_note(format_args!(
        "open {} and confirm the code {}",
        grant.url.escape_debug(),
        grant.user_code.escape_debug()
    ));
    let key = KeyRequest::new(&*cx.env.rng)?;
    let poll = PollDeviceJson {
        provider: grant.provider,
        device_code: grant.device_code,
        request: encode_der(key.request_der()),
        device: device_name(),
    };
    let mut interval = Duration::from_secs(grant.interval_seconds.clamp(1, SECONDS_MAX));
    let deadline = Instant::now() + Duration::from_secs(grant.expires_in_seconds.min(SECONDS_MAX));
    while Instant::now() < deadline {
        tokio::time::sleep(interval).await;
        match post(&http, &format!("{start}/poll"), &poll).await? {
            DeviceStateJson::Pending { slow_down: false } => {}
            DeviceStateJson::Pending { slow_down: true } => interval += SLOW_DOWN,
            DeviceStateJson::Approved {
                certificate,
                ca,
                addresses,
            } => {
                let credentials = key.into_credentials(
                    &decode_der(&certificate)?,
                    &decode_der(&ca)?,
                    SubjectKind::User,
                )?;
                return Ok(Identity {
                    addresses,
                    credentials,
                });
            }
        }
    }
    Err(Error::new(Code::Denied, "the code has expired").hint("run the command again"))
}

async fn post<T: DeserializeOwned>(
    http: &HttpClient,
    url: &str,
    body: &impl Serialize,
) -> Result<T> {
    let body = serde_json::to_vec(body).expect("all keys are strings");
    let request = http::Request::post(url).header("content-type", "application/json");
    let request = request
        .body(body.into())
        .map_err(|_| Error::usage("the URL is not valid"))?;
    let hint = "give the URL of a node's HTTP API (`dfs serve --http`)";
    let response = http.send(request).await.map_err(|error| error.hint(hint))?;
    let status = response.status();
    if let (true, Ok(value)) = (status.is_success(), serde_json::from_slice(response.body())) {
        return Ok(value);
    }
    let problem: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let text = |name: &str| Some(problem[name].as_str()?.replace(char::is_control, " "));
    let code = match status.as_u16() {
        400 => Code::Usage,
        401 | 403 => Code::Denied,
        503 => Code::Unavailable,
        _ => Code::Failed,
    };
    let why = text("message").unwrap_or_else(|| format!("{url} responds with {status}"));
    Err(Error::new(code, why).hint(text("hint").unwrap_or_else(|| hint.to_owned())))
}
