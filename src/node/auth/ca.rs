//! This node's certificate and its role in the CA: signing certificates for new members and
//! renewing those that expire soon. The files are written by `dfs_identity`; a simulated node keeps
//! everything in memory.
//!
//! The CA's private key is a record of the root group, encrypted with a key-encryption key (KEK).
//! Members of the root group store the KEK in their data directories and pass it to each other. A
//! copy of the records alone does not reveal the CA's key.
//!
//! Invariant: a replica becomes a voter of the root group only if its node has the KEK, as long as
//! any voter has it. The CA therefore survives every failure that the group survives. Otherwise,
//! losing the founding node just after two others had joined would make joins and renewals
//! impossible for good.

use crate::auth::component::Auth;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::{
    CaGeneration, CertificateInfo, Credentials, GroupId, NodeId, Subject, SubjectKind, WallTime,
};
use dfs_env::Env;
use dfs_env::worker::{Errors, Worker};
use dfs_identity::{Authority, KeyEncryptionKey, KeyRequest, NODE_DAYS, Validity};
use dfs_net::{ClientTls, ServerTls};
use dfs_proto::ca::CaState;
use dfs_proto::{NodeState, call};
use dfs_root::CaRecord;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Interval between checks for a missing KEK or a due renewal.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the KEK is missing: this node cannot become a voter without it.
const KEK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The shorter interval also applies for this long after a start: a node that has just joined gets
/// its root replica within that time.
const KEK_EXPECTED_WITHIN: Duration = Duration::from_secs(5);
/// Interval between checks of the certificate's expiry.
const RENEW_CHECK_INTERVAL_MS: u64 = 60_000;
const DAY_MS: i64 = 24 * 3_600 * 1_000;
/// A node certificate is renewed at this age.
const RENEWED_AFTER_DAYS: u32 = 365;

/// Returns a certificate serial number. It is random, so that no counter has to be persisted.
pub fn serial(env: &Env) -> u64 {
    (env.rng.u64() >> 1).max(1)
}

/// Fetches the KEK when needed and renews certificates.
#[derive(Default)]
pub(crate) struct IdentityWorker {
    /// When the certificates were last checked. Wall time, so that a jump causes a check at once.
    checked_at: Option<WallTime>,
    started_at: Duration,
    /// The CA from which `admin.dfs` should have been at that check.
    checked_ca: CaGeneration,
}

impl Worker for IdentityWorker {
    type Component = Auth;
    const NAME: &'static str = "identity";

    async fn start(&mut self, auth: &Arc<Auth>) {
        self.started_at = auth.env.clock.now();
        self.checked_ca = auth.ca_for_admin_file();
    }

    async fn wait(&mut self, auth: &Arc<Auth>) {
        let is_new = auth.env.clock.now() < self.started_at + KEK_EXPECTED_WITHIN;
        let pause = if is_new || auth.needs_kek() {
            KEK_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        };
        tokio::time::sleep(pause).await;
    }

    async fn work(&mut self, auth: &Arc<Auth>, errors: &Errors) {
        if auth.needs_kek() {
            match auth.fetch_ca_kek().await {
                // The root leader is waiting for this report to promote the replica.
                Ok(()) => auth.local.heartbeat_now.notify_one(),
                Err(error) => {
                    tracing::debug!(%error, "cannot fetch the CA's key-encryption key yet");
                    errors.record(&error);
                }
            }
        }
        let now = auth.env.clock.wall();
        let is_due = match self.checked_at {
            Some(at) => at.0.abs_diff(now.0) >= RENEW_CHECK_INTERVAL_MS,
            None => auth.env.clock.now() >= self.started_at + POLL_INTERVAL,
        };
        let ca = auth.ca_for_admin_file();
        let has_new_ca = ca > self.checked_ca;
        if is_due || has_new_ca {
            self.checked_ca = ca;
            self.checked_at = Some(now);
            if let Err(error) = auth.renew_node_certificate().await {
                tracing::warn!(%error, "cannot renew the node's certificate; will retry");
                errors.record(&error);
            }
            if let Err(error) = auth.maintain_admin_file(has_new_ca).await {
                tracing::warn!(%error, "cannot update the administrator's identity file");
                errors.record(&error);
            }
        }
    }
}

impl Auth {
    /// Returns whether this node has a root replica but cannot sign. A stored KEK is tested before
    /// it is relied on.
    fn needs_kek(&self) -> bool {
        self.replicas.root().is_some() && !self.can_sign()
    }

    async fn fetch_ca_kek(self: &Arc<Self>) -> Result<()> {
        let key = self
            .cluster
            .call_leader(GroupId::ROOT, call::CaKek, REQUEST_TIMEOUT)
            .await?;
        let kek = KeyEncryptionKey::from_key(&key);
        let _changing = self.changing.lock().await;
        kek.open(self.local.cluster, &self.newest_ca().0.encrypted)?;
        self.update_keks(Some(kek)).await?;
        self.authority().map(drop)
    }

    /// Stores a further KEK, and drops those that decrypt neither the signing CA of the view nor the
    /// next one. The caller holds `changing`.
    pub(super) async fn update_keks(self: &Arc<Self>, new: Option<KeyEncryptionKey>) -> Result<()> {
        let view = self.cluster.view();
        let next = CaState::of(&view.cluster.extensions)
            .rotation
            .map(|it| it.sealed_target);
        let sealed = next.iter().chain([&view.cluster.sealed_ca]);
        let needed = sealed
            .filter_map(|sealed| self.unseal(sealed).ok())
            .map(|(_, kek)| kek);
        let mut keks: Vec<_> = needed.chain(new).collect();
        keks.sort_by_key(|kek| *kek.key());
        keks.dedup_by_key(|kek| *kek.key());
        let stored = self.identity.keks.lock().clone();
        if stored
            .iter()
            .map(KeyEncryptionKey::key)
            .eq(keks.iter().map(KeyEncryptionKey::key))
        {
            return Ok(());
        }
        if !stored.is_empty() {
            // A recovery from an older view would need a key that is dropped here.
            self.cluster.views().save_now(&self.env).await?;
        }
        self.with_files(move |auth| auth.identity.store_keks(keks))
            .await
    }

    /// Returns the KEK for another member of the root group.
    pub(crate) fn ca_kek_for_peer(&self, to: NodeId) -> Result<[u8; 32]> {
        let root = self.replicas.root();
        let members = root.map(|root| root.raft.members());
        let is_member = members.is_some_and(|members| {
            let mut all = members.voters.iter().chain(&members.learners);
            all.any(|(_, node)| *node == to)
        });
        if !is_member {
            let why = format!("node {to} is not a member of the root group");
            return Err(Error::new(Code::Denied, why));
        }
        let (_, kek) = self.signer().map_err(|_| {
            Error::unavailable("this node does not have the CA's key-encryption key yet")
        })?;
        self.ensure_may_share_secrets()?;
        Ok(*kek.key())
    }

    /// Checks that a forged node would gain nothing from the keys of the signing CA.
    pub(super) fn ensure_may_share_secrets(&self) -> Result<()> {
        let (_, state) = self.newest_ca();
        if state.is_compromised(state.signer) {
            return Ok(());
        }
        state.ensure_contained()
    }

    /// Returns the signing CA and the state of all CAs, from the view or from the local root replica.
    /// Either may be ahead of the other.
    pub(super) fn newest_ca(&self) -> (CaRecord, CaState) {
        let view = &self.cluster.view().cluster;
        let replicated = self.replicas.initialized_root().and_then(|root| {
            root.read(|view| Ok((dfs_root::ca(view)?, dfs_root::cluster(view)?)))
                .ok()
        });
        if let Some((ca, cluster)) = replicated.filter(|(_, it)| it.view > view.version) {
            return (ca, CaState::of(&cluster.extensions));
        }
        let ca = CaRecord {
            certificate: view.ca.clone(),
            encrypted: view.sealed_ca.clone(),
        };
        (ca, CaState::of(&view.extensions))
    }

    /// Decrypts a CA, and returns it with the KEK that fits.
    ///
    /// # Errors
    /// `unavailable` if this node has no KEK; `denied` if none fits.
    pub(super) fn unseal(&self, sealed: &[u8]) -> Result<(Authority, KeyEncryptionKey)> {
        let why = "this node cannot sign: it lacks the file `ca.seal`, see `dfs status`";
        let mut failure = Error::unavailable(why).hint("try again in a moment");
        for kek in self.identity.keks.lock().iter() {
            match kek.open(self.local.cluster, sealed) {
                Ok(authority) => return Ok((authority, kek.clone())),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Returns the CA that signs. Works only on a node that has its KEK.
    pub(crate) fn authority(&self) -> Result<Authority> {
        Ok(self.signer()?.0)
    }

    /// Like [`Auth::authority`], with the KEK.
    pub(super) fn signer(&self) -> Result<(Authority, KeyEncryptionKey)> {
        let (ca, _) = self.newest_ca();
        let mut cached = self.identity.authority.lock();
        if let Some(signer) = cached
            .as_ref()
            .filter(|it| ca.certificate == it.0.certificate())
        {
            return Ok(signer.clone());
        }
        let opened = self.unseal(&ca.encrypted);
        // The KEK is corrupt, or belongs to another CA: fetch the right one from another member.
        let is_wrong = matches!(&opened, Err(error) if error.code == Code::Denied);
        self.identity
            .are_keks_wrong
            .store(is_wrong, Ordering::Relaxed);
        *cached = opened.as_ref().ok().cloned();
        opened.map_err(|error| Error {
            code: Code::Unavailable,
            ..error
        })
    }

    /// Returns the certificate of the CA that has just signed this one.
    pub(super) fn issuer_of(&self, certificate: &[u8]) -> Result<Bytes> {
        let (ca, state) = self.newest_ca();
        if CaGeneration::of_issuer(certificate)? != state.signer {
            return Err(Error::new(Code::Busy, "the CA has been replaced meanwhile"));
        }
        Ok(ca.certificate)
    }

    /// Returns the time from which the lifetime of a node certificate or a CA counts: no earlier than
    /// that of this node's own certificate. Otherwise a clock that is far behind could issue one that
    /// has expired once the clock is corrected, and its node could no longer connect to renew it.
    pub(super) fn node_issue_time(&self) -> Result<WallTime> {
        let own = self.identity.credentials().certificate_info()?;
        let lifetime_ms = i64::from(NODE_DAYS).saturating_mul(DAY_MS);
        Ok(self
            .env
            .clock
            .wall()
            .max(WallTime(own.not_after.0.saturating_sub(lifetime_ms))))
    }

    /// Returns true if this node has the KEK and it has not failed to decrypt the CA.
    fn can_sign(&self) -> bool {
        self.authority().is_ok() || self.identity.has_ca_kek()
    }

    /// Signs a certificate of a node.
    pub(crate) fn sign_node_certificate(
        &self,
        request: &[u8],
        node: NodeId,
        addresses: &[String],
    ) -> Result<Vec<u8>> {
        let authority = self.authority()?;
        let validity = Validity::until(self.node_issue_time()?, NODE_DAYS);
        let serial = serial(&self.env);
        authority.sign_request(request, &Subject::Node(node), serial, validity, addresses)
    }

    /// Signs a new certificate for a node that requests its own renewal.
    pub(crate) fn sign_node_renewal(&self, node: NodeId, request: &[u8]) -> Result<Vec<u8>> {
        self.newest_ca().1.ensure_contained()?;
        self.sign_for_node(node, request)
    }

    /// Signs a certificate for a node that has not been removed.
    pub(super) fn sign_for_node(&self, node: NodeId, request: &[u8]) -> Result<Vec<u8>> {
        let view = self.cluster.view();
        let known = view.node(node);
        if known.is_none_or(|info| info.state == NodeState::Removed) {
            let why = format!("node {node} is not in the cluster");
            return Err(Error::new(Code::Denied, why));
        }
        let addresses: Vec<String> = known.map(|info| info.address.clone()).into_iter().collect();
        self.sign_node_certificate(request, node, &addresses)
    }

    /// Renews this node's certificate once a year, and also if it is not valid yet. Such a
    /// certificate was issued while the clock was ahead, and peers reject it.
    pub(crate) async fn renew_node_certificate(self: &Arc<Self>) -> Result<()> {
        let current = self.identity.credentials().certificate_info()?;
        let now = self.env.clock.wall();
        let left = current.not_after.0.saturating_sub(now.0);
        let has_started = current.not_before <= now;
        if has_started && left >= i64::from(NODE_DAYS - RENEWED_AFTER_DAYS).saturating_mul(DAY_MS) {
            return Ok(());
        }
        let _changing = self.changing.lock().await;
        if self.newest_ca().1.rotation.is_some() {
            return Ok(());
        }
        let request = KeyRequest::new(&*self.env.rng)?;
        let certificate = match self.authority() {
            Ok(_) => self.sign_node_renewal(self.local.id, request.request_der())?,
            Err(_) => {
                let call = call::Renew {
                    request: Bytes::copy_from_slice(request.request_der()),
                };
                self.cluster
                    .call_leader(GroupId::ROOT, call, REQUEST_TIMEOUT)
                    .await?
            }
        };
        let ca = self.identity.credentials().ca;
        let credentials = request.into_credentials(&certificate, &ca, SubjectKind::Node)?;
        ensure_extends_validity(&credentials.certificate_info()?, &current, now)?;
        self.use_credentials(credentials).await?;
        tracing::info!("the node's certificate was renewed");
        Ok(())
    }

    /// Stores credentials, and then uses them for new connections. The caller holds `changing`.
    pub(super) async fn use_credentials(
        self: &Arc<Self>,
        mut credentials: Credentials,
    ) -> Result<()> {
        credentials.first_reset_secret = Some(self.identity.credentials().reset_secret());
        let client = ClientTls::new(&credentials)?;
        let server = ServerTls::new(&credentials)?;
        self.with_files(move |auth| auth.identity.replace(credentials))
            .await?;
        self.cluster.peers().set_tls(client);
        self.cluster
            .endpoint()
            .map_or(Ok(()), |endpoint| endpoint.renew(&server))
    }
}

/// Ensures that the new certificate expires later than the old one, or is valid now while the old
/// one is not yet. An earlier expiry comes from a clock that is far behind: once that is corrected,
/// the certificate may have expired and could not be renewed.
fn ensure_extends_validity(
    new: &CertificateInfo,
    old: &CertificateInfo,
    now: WallTime,
) -> Result<()> {
    let is_valid_now = (new.not_before..=new.not_after).contains(&now);
    if new.not_after > old.not_after || (is_valid_now && old.not_before > now) {
        return Ok(());
    }
    let error = Error::corrupt("the new certificate expires no later than the old one");
    Err(error.hint("check the clocks of the nodes"))
}
