//! Client side of enrollment: redeems a join token for a certificate. Called for a new node with an
//! empty data directory, before any other part of the node exists, and by the CLI for a new user.

use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{CaPin, Credentials, SubjectKind};
use dfs_env::Env;
use dfs_identity::{JoinToken, KeyRequest};
use dfs_net::{ALPN_JOIN, ClientTls, Endpoint, from_reached_node, is_unanswered};
use dfs_proto::join_secret::JoinFrame;
use dfs_proto::{JoinKind, JoinRequest, JoinResponse, Joined};
use std::net::Ipv6Addr;
use std::time::Duration;

/// Timeout of one attempt at one address.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of rounds over all addresses if the caller sets no timeout. A root group that is electing
/// a leader is back within a second.
const ROUNDS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// Redeems a token at one of the addresses, and returns the credentials and the cluster's response.
/// Retries until the timeout, or for `ROUNDS` rounds if there is none. The token becomes bound to
/// `key`, so the request can be repeated with the same key.
///
/// # Errors
/// `denied` if the token is wrong, used or expired, or the addresses belong to another cluster;
/// `failed` if a node there uses another version of the protocol;
/// `unavailable` if no node responds, with an unknown outcome if the token may have been used.
pub async fn enroll(
    env: &Env,
    addresses: &[String],
    token: &JoinToken,
    key: KeyRequest,
    what: JoinKind,
    within: Option<Duration>,
) -> Result<(Credentials, Joined)> {
    let listen = (Ipv6Addr::UNSPECIFIED, 0).into();
    let endpoint = Endpoint::bind(env, listen, None).await?;
    let enrolled = redeem_token(env, &endpoint, addresses, token, key, what, within).await;
    endpoint.close(Duration::ZERO).await;
    enrolled
}

/// Implements [`enroll`] on an existing endpoint.
async fn redeem_token(
    env: &Env,
    endpoint: &Endpoint,
    addresses: &[String],
    token: &JoinToken,
    key: KeyRequest,
    what: JoinKind,
    within: Option<Duration>,
) -> Result<(Credentials, Joined)> {
    let kind = match &what {
        JoinKind::Node { .. } => SubjectKind::Node,
        JoinKind::User { .. } => SubjectKind::User,
    };
    let request = JoinRequest {
        token: token.id(),
        secret: *token.secret(),
        request: key.request_der().to_vec(),
        kind: what,
    };
    let frame = codec::encode(&JoinFrame::Token(request));
    let began = env.clock.now();
    let left = || match within {
        Some(within) => (began + within).saturating_sub(env.clock.now()),
        None => ATTEMPT_TIMEOUT,
    };
    let mut failures = Vec::new();
    let mut outcome_unknown = false;
    let mut has_response = false;
    let mut rounds = 0;
    while rounds == 0 || (!left().is_zero() && (within.is_some() || rounds < ROUNDS)) {
        if rounds > 0 {
            tokio::time::sleep(RETRY_DELAY.min(left())).await;
        }
        rounds += 1;
        let earlier = std::mem::take(&mut failures);
        for (tried, address) in addresses.iter().enumerate() {
            let within = match within {
                // Divide the remaining time, so that no address uses up the share of the later
                // ones.
                Some(_) => ATTEMPT_TIMEOUT.min(left().div_f64((addresses.len() - tried) as f64)),
                None => ATTEMPT_TIMEOUT,
            };
            match send_join_request(endpoint, address, token.pin(), &frame, within).await {
                Ok(joined) => {
                    // The pin has authenticated the node. During a rotation, another CA may sign.
                    let credentials =
                        key.into_credentials(&joined.certificate, &joined.ca, kind)?;
                    return Ok((credentials, joined));
                }
                Err(error) if error.is(Reason::OtherProtocol) => {
                    return Err(Error {
                        code: Code::Failed,
                        ..error
                    });
                }
                Err(error) if error.code == Code::Unavailable || error.code.is_retryable() => {
                    outcome_unknown |= error.may_have_happened;
                    has_response |= !is_unanswered(&error);
                    failures.push(format!("{address}: {}", error.message));
                }
                Err(error) => return Err(error),
            }
        }
        // The deadline has cut this round short, so its timeouts would hide the true reasons.
        if left().is_zero() && !earlier.is_empty() {
            failures = earlier;
        }
    }
    let error = Error::unavailable(format!(
        "no node accepted the join request ({})",
        failures.join("; ")
    ));
    let check = join_hint(has_response);
    Err(if outcome_unknown {
        error.unknown_outcome().hint(format!(
            "{check}; if the token is already used, create another"
        ))
    } else {
        error.hint(check)
    })
}

/// Returns what to do if no node has admitted the caller.
pub(crate) fn join_hint(has_response: bool) -> &'static str {
    if has_response {
        "a node has responded, so try again, or see its log"
    } else {
        "check the address, that `dfs serve` is running there, and that UDP traffic reaches it"
    }
}

async fn send_join_request(
    endpoint: &Endpoint,
    address: &str,
    pin: CaPin,
    frame: &[u8],
    within: Duration,
) -> Result<Joined> {
    let resolve_timeout = || Error::unavailable("resolving the host name timed out");
    let to = tokio::time::timeout(within, endpoint.resolve(address));
    let to = to.await.map_err(|_| resolve_timeout())??;
    let tls = ClientTls::pinned(pin)?;
    let connection = endpoint.connect(to, ALPN_JOIN, &tls, within).await?;
    let response = connection.call(frame, within).await;
    connection.close();
    match codec::decode(&response.map_err(from_reached_node)?)? {
        JoinResponse::Joined(joined) => Ok(joined),
        JoinResponse::Failed(error) => Err(from_reached_node(error)),
    }
}

/// [`enroll`] for a simulated node, on its own endpoint.
#[cfg(any(test, feature = "testing"))]
pub(crate) async fn enroll_on_endpoint(
    env: &Env,
    endpoint: &Endpoint,
    addresses: &[String],
    token: &JoinToken,
    limits: (JoinKind, Option<Duration>),
) -> Result<(Credentials, Joined)> {
    let key = KeyRequest::new(&*env.rng)?;
    let (what, within) = limits;
    redeem_token(env, endpoint, addresses, token, key, what, within).await
}
