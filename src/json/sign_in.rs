//! Pure: the JSON of signing in. `dfs login --sso` reads what the HTTP API writes.

use dfs_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The providers through which users can sign in.
#[derive(Serialize, ToSchema)]
#[schema(as = SignInProviders)]
pub struct SignInProvidersJson {
    pub providers: Vec<String>,
}

/// Starts a device flow.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = StartDevice)]
pub struct StartDeviceJson {
    /// Default: the only one.
    pub provider: Option<String>,
}

/// A device flow that waits for its user.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = DeviceGrant)]
pub struct DeviceGrantJson {
    pub provider: String,
    /// A secret.
    pub device_code: String,
    /// The page at `url` shows it, or asks for it.
    pub user_code: String,
    pub url: String,
    /// The pause between two polls.
    pub interval_seconds: u64,
    pub expires_in_seconds: u64,
}

/// Asks whether the user has approved a device flow.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PollDevice)]
pub struct PollDeviceJson {
    pub provider: String,
    pub device_code: String,
    /// A certificate signing request for an Ed25519 key: DER, in base64.
    pub request: String,
    /// The name of the user's machine.
    pub device: String,
}

/// The state of a device flow.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
#[schema(as = DeviceState)]
pub enum DeviceStateJson {
    /// The user has not decided yet.
    Pending {
        /// Add 5 seconds to the interval.
        slow_down: bool,
    },
    /// The user is signed in.
    Approved {
        /// DER, in base64.
        certificate: String,
        /// The certificate of the cluster's CA, in the same form.
        ca: String,
        /// Those of the nodes.
        addresses: Vec<String>,
    },
}

/// Starts a code flow.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = StartCode)]
pub struct StartCodeJson {
    /// Default: the only one.
    pub provider: Option<String>,
    /// Where the provider sends the browser afterwards. It must be registered there.
    pub redirect_uri: String,
}

/// A code flow that waits for its user.
#[derive(Serialize, ToSchema)]
#[schema(as = CodeGrant)]
pub struct CodeGrantJson {
    pub provider: String,
    /// Where to send the browser.
    pub url: String,
    /// Redeem a code only if it comes back with this `state`.
    pub state: String,
    /// A secret.
    pub verifier: String,
    pub nonce: String,
}

/// The code with which the browser has come back, and what the start of its flow had.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RedeemCode)]
pub struct RedeemCodeJson {
    pub provider: String,
    pub redirect_uri: String,
    pub code: String,
    pub verifier: String,
    pub nonce: String,
}

/// A session. `/v1/whoami` says when it expires.
#[derive(Serialize, ToSchema)]
#[schema(as = Session)]
pub struct SessionJson {
    /// Send it as `Authorization: Bearer TOKEN`.
    pub token: String,
}

/// Returns DER as these documents have it.
pub fn encode_der(der: &[u8]) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, der)
}

/// Reverses [`encode_der`].
///
/// # Errors
/// `usage`.
pub fn decode_der(text: &str) -> Result<Vec<u8>> {
    let decoded = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, text);
    decoded.map_err(|_| Error::usage("a certificate or its request is not in base64"))
}
