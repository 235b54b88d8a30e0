//! Renews the client certificate in the background if it expires soon. `Context` starts the renewal
//! with the first connection, and the command waits briefly for it before it exits.

use dfs_client::Client;
use dfs_core::error::{Error, Result};
use dfs_env::Env;
use dfs_identity::Identity;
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

/// An identity that expires soon.
#[derive(Clone)]
struct ExpiringIdentity {
    path: PathBuf,
    days_left: i64,
}

impl Renewal {
    /// Starts to renew the identity that `client` connected with, if it expires soon. `path` is the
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
        if !identity.expires_soon(now)? {
            return Ok(());
        }
        let left_ms = identity.expires()?.0.saturating_sub(now.0);
        let days_left = left_ms.max(0) / DAY_MS;
        let expiring = ExpiringIdentity { path, days_left };
        let (done, running) = watch::channel(());
        let started = StartedRenewal {
            expiring: expiring.clone(),
            running,
        };
        if self.started.set(started).is_err() {
            // Another connection of this command has already started the renewal.
            return Ok(());
        }
        let client = client.clone();
        let renew = async move {
            if let Err(error) = client.renew(&identity, &expiring.path).await {
                expiring.log_failure(&error);
            }
            drop(done);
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

impl ExpiringIdentity {
    /// Logs a failed renewal. The next command tries again.
    fn log_failure(&self, error: &Error) {
        let path = self.path.display();
        let days_left = self.days_left;
        let why = &error.message;
        if days_left < WARN_BELOW_DAYS {
            tracing::warn!(
                "{path}: this identity expires in {days_left} days and could not be renewed \
                 ({why}); after it expires you need `dfs login` with a new token"
            )
        } else {
            tracing::debug!("{path}: not renewed ({why})")
        }
    }
}
