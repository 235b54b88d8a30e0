//! Renews the client certificate in the background if it expires soon or its CA is being replaced.
//! `Context` starts that with each connection, and the command waits briefly for it before it exits.

use dfs_client::{Client, ClientTls};
use dfs_core::error::{Code, Error, Result};
use dfs_env::Env;
use dfs_identity::Identity;
use dfs_proto::ca::CLIENT_POLL_INTERVAL;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a finished command waits for the renewal. Most commands are so short that it would
/// otherwise never complete.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
const DAY_MS: i64 = 24 * 3_600 * 1_000;
/// A failed renewal is a warning if fewer days than this remain.
const WARN_BELOW_DAYS: i64 = 30;

/// The certificate renewal of this process. It starts at most once.
#[derive(Default)]
pub struct Renewal {
    started: OnceLock<StartedRenewal>,
}

struct StartedRenewal {
    expiring: ExpiringIdentity,
    /// Closed when the renewal task ends.
    running: watch::Receiver<()>,
}

/// An identity that may need a renewal.
#[derive(Clone)]
struct ExpiringIdentity {
    path: PathBuf,
    days_left: i64,
    /// If not, a node has shown a new CA.
    expires_soon: bool,
    /// Only a provider can renew it.
    is_short_lived: bool,
}

impl Renewal {
    /// Keeps the identity that `client` connected with renewed while it is used. `path` is the
    /// identity file.
    ///
    /// # Errors
    /// `corrupt` for an identity without a certificate.
    pub fn start(
        &self,
        env: &Env,
        client: &Client,
        identity: Identity,
        path: PathBuf,
    ) -> Result<()> {
        let now = env.clock.wall();
        if self.started.get().is_some() || !client.may_need_renewal(&identity) {
            env.spawn.spawn(
                "certificate renewal",
                client.clone().keep_renewed(identity, path),
            );
            return Ok(());
        }
        let left_ms = identity.expires()?.0.saturating_sub(now.0);
        let days_left = left_ms.max(0) / DAY_MS;
        let expiring = ExpiringIdentity {
            path,
            days_left,
            is_short_lived: identity.short_lifetime_ms()?.is_some(),
            expires_soon: identity.expires_soon(now)?,
        };
        let (done, running) = watch::channel(());
        let started = StartedRenewal {
            expiring: expiring.clone(),
            running,
        };
        // The command waits only for the renewal of its first connection.
        let _ = self.started.set(started);
        let client = client.clone();
        let renew = async move {
            let renewed = client.renew(&identity, &expiring.path).await;
            let renewed = renewed.inspect_err(|error| expiring.log_failure(error));
            drop(done);
            let identity = renewed.ok().flatten().unwrap_or(identity);
            let keeping = client.keep_renewed(identity, expiring.path);
            tokio::time::sleep(FINISH_TIMEOUT).await;
            keeping.await;
        };
        env.spawn.spawn("certificate renewal", Box::pin(renew));
        Ok(())
    }

    /// Waits up to `FINISH_TIMEOUT` for a running renewal.
    pub async fn finish(&self) {
        let Some(StartedRenewal { expiring, running }) = self.started.get() else {
            return;
        };
        let mut running = running.clone();
        if timeout(FINISH_TIMEOUT, running.changed()).await.is_err() {
            expiring.log_failure(&Error::unavailable("timed out"));
        }
    }
}

/// Gives a client that has its identity from a data directory a new one whenever the node has another
/// CA. Never returns.
pub async fn follow_data_dir(env: Env, client: Client, mut identity: Identity, dir: PathBuf) {
    loop {
        tokio::time::sleep(CLIENT_POLL_INTERVAL).await;
        if let Ok(new) = dfs_node::identity_from_data_dir(&env, &dir).await
            && new.credentials.ca != identity.credentials.ca
            && let Ok(tls) = ClientTls::new(&new.credentials)
        {
            client.set_tls(tls);
            identity = new;
        }
    }
}

impl ExpiringIdentity {
    /// Logs a failed renewal. The next command tries again.
    fn log_failure(&self, error: &Error) {
        let path = self.path.display();
        let days_left = self.days_left;
        let why = &error.message;
        if self.is_short_lived {
            tracing::warn!(
                "{path}: this sign-in expires soon and could not be renewed ({why}); you then need \
                 `dfs login --sso` again"
            )
        } else if days_left < WARN_BELOW_DAYS {
            tracing::warn!(
                "{path}: this identity expires in {days_left} days and could not be renewed \
                 ({why}); after it expires you need `dfs login` with a new token"
            )
        } else if !self.expires_soon
            && error.code != Code::Unavailable
            && !error.code.is_retryable()
        {
            tracing::warn!(
                "{path}: the cluster is replacing its CA, and this identity could not be renewed \
                 ({why}); you need `dfs login` with a new token"
            )
        } else {
            tracing::debug!("{path}: not renewed ({why})")
        }
    }
}
