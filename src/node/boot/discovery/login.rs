//! Gets an administrator's token for a join secret. Called by `dfs login --secret-file`.

use super::PAUSE_MAX;
use super::exchange::ask;
use crate::auth::enroll::join_hint;
use dfs_core::error::{Code, Error, Result};
use dfs_env::Env;
use dfs_identity::{JoinSecret, JoinToken};
use dfs_net::{Endpoint, is_unanswered};
use dfs_proto::join_secret::{Answer, Purpose};
use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::time::Duration;

/// Asks the nodes in turn for a token with which `user` logs in as an administrator. It waits up to `timeout`
/// for them to start and to form their cluster.
///
/// # Errors
/// `denied` if the cluster rejects the secret or the user; `unavailable` if no node is in a cluster with a quorum.
pub async fn token_for_secret(
    env: &Env,
    addresses: &[String],
    secret: &JoinSecret,
    user: &str,
    timeout: Duration,
) -> Result<JoinToken> {
    let endpoint = Endpoint::bind(env, (Ipv6Addr::UNSPECIFIED, 0).into(), None).await?;
    let mut failures = BTreeMap::new();
    let mut has_response = false;
    let asking = async {
        loop {
            for address in addresses {
                let purpose = Purpose::AdminToken(user.to_owned());
                let answer = ask(&endpoint, address, secret, purpose).await;
                has_response |= !answer.as_ref().is_err_and(is_unanswered);
                let why = match answer {
                    Ok(Answer::Token(token)) => return JoinToken::parse(&token),
                    Ok(_) => "it is in no cluster yet".to_owned(),
                    Err(error) if error.code == Code::Unavailable || error.code.is_retryable() => {
                        error.message
                    }
                    Err(error) => return Err(error),
                };
                failures.insert(address, format!("{address}: {why}"));
            }
            tokio::time::sleep(PAUSE_MAX).await;
        }
    };
    let token = tokio::time::timeout(timeout, asking).await;
    endpoint.close(Duration::ZERO).await;
    token.unwrap_or_else(|_| {
        let mut why = "no node has accepted the join secret".to_owned();
        if !failures.is_empty() {
            why += &format!(" ({})", Vec::from_iter(failures.into_values()).join("; "));
        }
        Err(Error::unavailable(why).hint(join_hint(has_response)))
    })
}
