//! Renews the user's certificate, which is valid for a year. Called by `cmd` on each connection; a
//! long-lived client runs [`Client::keep_renewed`].

use crate::client::Client;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_identity::{Identity, IdentityRenewal};
use dfs_net::ClientTls;
use dfs_proto::ClientRequest;
use dfs_proto::call::{ClientCall, client as call};
use futures::future::BoxFuture;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout of the single attempt. There are months left for later attempts.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between the checks of a long-lived client. It stands still while the machine is suspended.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);

impl Client {
    /// Keeps the certificate of a long-lived client valid, and never returns. `identity` is the one that
    /// it connected with, and was read from `path`. Failures are logged and tried again.
    pub async fn keep_renewed(self, mut identity: Identity, path: PathBuf) {
        loop {
            if let Err(error) = self.adopt_or_renew(&mut identity, &path).await {
                tracing::warn!(
                    "{}: this identity expires soon and could not be renewed ({}); after it expires \
                     you need `dfs login` with a new token",
                    path.display(),
                    error.message
                );
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Uses the certificate in the file if another process has renewed it, and else renews it if due.
    async fn adopt_or_renew(&self, identity: &mut Identity, path: &Path) -> Result<()> {
        let env = self.env();
        if !identity.expires_soon(env.clock.wall())? {
            return Ok(());
        }
        let file = path.to_owned();
        let stored = env.run_blocking(move || Identity::load(&file)).await?;
        if stored.is_same_user(identity)? && stored.expires()? > identity.expires()? {
            self.set_tls(ClientTls::new(&stored.credentials)?);
            *identity = stored;
        }
        if let Some(renewed) = self.renew(identity, path).await? {
            *identity = renewed;
        }
        Ok(())
    }

    /// Renews this client's certificate if it expires soon. Replaces it in the file at `path`, from
    /// which `identity` was read, and uses it for future connections. Returns the new identity, or
    /// `None` if no renewal is due.
    ///
    /// # Errors
    /// The reason why the renewal failed; the old certificate stays in use.
    pub fn renew<'a>(
        &'a self,
        identity: &'a Identity,
        path: &'a Path,
    ) -> BoxFuture<'a, Result<Option<Identity>>> {
        Box::pin(async move {
            let env = self.env();
            let old = identity.clone();
            let path = path.to_owned();
            let now = env.clock.wall();
            let prepare = move || IdentityRenewal::prepare(old, &path, now);
            let Some(renewal) = env.run_blocking(prepare).await? else {
                return Ok(None);
            };
            let request = ClientRequest::Renew {
                request: Bytes::copy_from_slice(renewal.request_der()),
            };
            let response = self.rpc.call_once(request, RENEWAL_TIMEOUT).await?;
            let certificate = call::Renew::response(response)?;
            let renewed = env
                .run_blocking(move || renewal.commit(&certificate))
                .await?;
            let tls = ClientTls::new(&renewed.credentials)?;
            self.set_tls(tls);
            Ok(Some(renewed))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{CLUSTER, TestCluster};
    use dfs_core::types::Subject;
    use dfs_env::sim::SeededRng;
    use dfs_identity::{Authority, Validity};

    #[tokio::test(start_paused = true)]
    async fn expiring_certificate_is_replaced_in_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("me.dfs");
        let cluster = TestCluster::one();
        let client = cluster.client(None).await;
        let now = client.env().clock.wall();
        let validity = Validity::days(now, 3_650);
        let authority = Authority::create(&SeededRng::new(3), CLUSTER, validity).unwrap();
        let ann = Subject::user("ann", "staff", false).unwrap();
        let issue = |days| {
            let validity = Validity::days(now, days);
            let issued = authority.issue(&SeededRng::new(4), &ann, 1, validity, &[]);
            let identity = Identity {
                addresses: vec!["127.0.0.1:7000".into()],
                credentials: issued.unwrap(),
            };
            identity.save(&path).unwrap();
            identity
        };
        let long_lived = issue(200);
        assert_eq!(client.renew(&long_lived, &path).await.unwrap(), None);
        assert!(!cluster.counts().calls.contains_key("Renew"));

        // The node cannot sign.
        let expiring = issue(20);
        client.renew(&expiring, &path).await.unwrap_err();
        assert_eq!(Identity::load(&path).unwrap(), expiring);

        let signer = authority.clone();
        let subject = ann.clone();
        cluster.state().signer = Some(Box::new(move |request: &[u8]| {
            let validity = Validity::days(now, 365);
            signer.sign_request(request, &subject, 2, validity, &[])
        }));
        let renewed = client.renew(&expiring, &path).await.unwrap().unwrap();
        assert_eq!(Identity::load(&path).unwrap(), renewed);
        assert!(renewed.expires().unwrap() > Validity::days(now, 364).not_after);
        assert_eq!(client.renew(&renewed, &path).await.unwrap(), None);

        // A long-lived client adopts what another process has renewed.
        let signer = cluster.state().signer.take();
        let mut in_use = expiring;
        client.adopt_or_renew(&mut in_use, &path).await.unwrap();
        assert_eq!(in_use, renewed);

        // It tries again after a failure.
        let expiring = issue(20);
        let renewing = client.keep_renewed(expiring.clone(), path.clone());
        tokio::pin!(renewing);
        let _ = tokio::time::timeout(CHECK_INTERVAL / 2, &mut renewing).await;
        assert_eq!(Identity::load(&path).unwrap(), expiring);
        cluster.state().signer = signer;
        let _ = tokio::time::timeout(CHECK_INTERVAL, &mut renewing).await;
        assert!(Identity::load(&path).unwrap().expires().unwrap() > expiring.expires().unwrap());
    }
}
