//! Renews the user's certificate before its year ends, and when the cluster replaces its CA. Called by
//! `cmd` on each connection; a long-lived client runs [`Client::keep_renewed`].

use crate::api::error::is_transient;
use crate::client::Client;
use crate::rpc::component::Rpc;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::ReadLevel;
use dfs_identity::{Identity, IdentityRenewal};
use dfs_net::ClientTls;
use dfs_proto::ca::CLIENT_POLL_INTERVAL;
use dfs_proto::call::{ClientCall, admin, client as call};
use futures::future::BoxFuture;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout of one attempt, so that the next poll can try another node.
const ATTEMPT_TIMEOUT: Duration = CLIENT_POLL_INTERVAL;

/// Pause after a failure that a retry will not resolve. Each is logged, and may be audited.
const PAUSE_AFTER_REJECTION: Duration = Duration::from_secs(600);

impl Client {
    /// Keeps the certificate of a long-lived client valid, also through a rotation of the CA, until all
    /// other clones of the client are dropped. `identity` is the one that it connected with, and was
    /// read from `path`. Failures are logged and tried again.
    pub fn keep_renewed(self, mut identity: Identity, path: PathBuf) -> BoxFuture<'static, ()> {
        let pool = Arc::downgrade(self.rpc.pool());
        let is_due = self.may_need_renewal(&identity);
        Box::pin(async move {
            let mut paused_until = Instant::now();
            if !is_due {
                tokio::time::sleep(CLIENT_POLL_INTERVAL).await;
            }
            while let Some(pool) = pool.upgrade() {
                let rpc = Rpc::on_pool(pool, ATTEMPT_TIMEOUT);
                let renewed = if Instant::now() < paused_until {
                    Ok(adopt(&rpc, &identity, &path).await)
                } else {
                    renew(&rpc, &identity, &path).await
                };
                drop(rpc);
                match renewed {
                    Ok(None) => {}
                    Ok(Some(new)) => {
                        identity = new;
                        paused_until = Instant::now();
                    }
                    Err(error) if is_transient(&error) => tracing::debug!(%error, "not renewed"),
                    Err(error) => {
                        paused_until = Instant::now() + PAUSE_AFTER_REJECTION;
                        tracing::warn!(
                            "{}: this identity will stop working and could not be renewed ({}); you \
                             then need `dfs login` again",
                            path.display(),
                            error.message
                        );
                    }
                }
                tokio::time::sleep(CLIENT_POLL_INTERVAL).await;
            }
        })
    }

    /// Returns whether the certificate expires soon, or a connected node has one from a newer CA. Sends
    /// no request.
    pub fn may_need_renewal(&self, identity: &Identity) -> bool {
        let conn = self.rpc.pool().state.lock().peers.any_open_conn(None);
        let is_old = |own| conn.is_some_and(|conn| conn.issuer() > own);
        identity.issuer().is_ok_and(is_old)
            || identity
                .expires_soon(self.env().clock.wall())
                .unwrap_or(false)
    }

    /// Renews this client's certificate if it expires soon or its CA is being replaced. Replaces it in
    /// the file at `path`, from which `identity` was read, unless another process has done so, and uses
    /// it for further requests. Returns the new identity, or `None` if no renewal is due.
    ///
    /// # Errors
    /// The reason why the renewal failed; the old certificate stays in use.
    pub fn renew<'a>(
        &'a self,
        identity: &'a Identity,
        path: &'a Path,
    ) -> BoxFuture<'a, Result<Option<Identity>>> {
        Box::pin(renew(&self.rpc, identity, path))
    }
}

async fn renew(rpc: &Rpc, identity: &Identity, path: &Path) -> Result<Option<Identity>> {
    let env = rpc.env();
    let now = env.clock.wall();
    let own = identity.issuer()?;
    let (is_replaced, may_be_retired) = match attempt(rpc, admin::CurrentCa).await {
        Ok(current) => (current > own, false),
        Err(_) => (false, true),
    };
    if !is_replaced && !may_be_retired && !identity.expires_soon(now)? {
        return Ok(None);
    }
    if let Some(stored) = adopt(rpc, identity, path).await {
        return Ok(Some(stored));
    }
    let old = identity.clone();
    let path = path.to_owned();
    let renewed = if is_replaced {
        let rng = env.rng.clone();
        let renewal = env
            .run_blocking(move || IdentityRenewal::for_new_ca(&*rng, old, &path))
            .await?;
        let request = Bytes::copy_from_slice(renewal.request_der());
        let new = attempt(rpc, admin::Reissue(request)).await?;
        env.run_blocking(move || renewal.commit_with_ca(&new.certificate, &new.ca))
            .await?
    } else {
        let prepare = move || IdentityRenewal::prepare(old, &path, now);
        let Some(renewal) = env.run_blocking(prepare).await? else {
            return Ok(None);
        };
        let request = Bytes::copy_from_slice(renewal.request_der());
        let certificate = attempt(rpc, call::Renew { request }).await?;
        env.run_blocking(move || renewal.commit(&certificate))
            .await?
    };
    rpc.pool().set_tls(ClientTls::new(&renewed.credentials)?);
    Ok(Some(renewed))
}

/// Uses the certificate in the file, if another process has renewed it or the user has logged in again.
async fn adopt(rpc: &Rpc, identity: &Identity, path: &Path) -> Option<Identity> {
    let file = path.to_owned();
    let stored = rpc
        .env()
        .run_blocking(move || Identity::load(&file))
        .await
        .ok()?;
    if !stored.is_same_user(identity).ok()? || !stored.is_newer_than(identity).ok()? {
        return None;
    }
    rpc.pool()
        .set_tls(ClientTls::new(&stored.credentials).ok()?);
    Some(stored)
}

async fn attempt<C: ClientCall>(rpc: &Rpc, call: C) -> Result<C::Response> {
    let sent = rpc.call_once(
        ReadLevel::Linearizable,
        call.into_request(),
        ATTEMPT_TIMEOUT,
    );
    C::response(sent.await?)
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
        assert_eq!(client.renew(&expiring, &path).await.unwrap(), Some(renewed));

        // It tries again after a failure.
        let expiring = issue(20);
        let renewing = client.clone().keep_renewed(expiring.clone(), path.clone());
        tokio::pin!(renewing);
        let _ = tokio::time::timeout(PAUSE_AFTER_REJECTION / 2, &mut renewing).await;
        assert_eq!(Identity::load(&path).unwrap(), expiring);
        cluster.state().signer = signer;
        let _ = tokio::time::timeout(PAUSE_AFTER_REJECTION, &mut renewing).await;
        assert!(Identity::load(&path).unwrap().expires().unwrap() > expiring.expires().unwrap());
    }
}
