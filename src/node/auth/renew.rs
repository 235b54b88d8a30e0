//! Signs the certificates of users, and keeps the list of their identities. Any node accepts a request and
//! forwards it to the root leader, because only the leader has current revocations.

use crate::auth::component::Auth;
use crate::caller::Caller;
use crate::cluster::accounts::exclusion;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::Subject;
use dfs_env::worker::detach;
use dfs_identity::{ADMIN_DAYS, Validity, request_key_hash};
use dfs_proto::sign_in::{Binding, IdentityId, IdentityInfo};
use dfs_proto::{ClientResponse, call};
use dfs_root::{IdentityRecord, RootCommand};
use std::sync::Arc;

const DAY_MS: i64 = 24 * 3_600_000;

impl Auth {
    /// Renews the caller's certificate, with the rights of the certificate presented.
    pub(crate) async fn renew_caller_certificate(
        self: &Arc<Self>,
        caller: &Caller,
        request: Bytes,
    ) -> Result<ClientResponse> {
        // The key of an old certificate may be on the disk of a removed node.
        if caller
            .issuer
            .is_some_and(|issuer| issuer != self.newest_ca().1.signer)
        {
            let error = Error::new(Code::Conflict, "the cluster's CA is being replaced");
            return Err(error.hint("run the command again"));
        }
        let (subject, identity) = self.certificate_of(caller, &request)?;
        let certificate = self
            .renew_user_certificate(&subject, identity, request)
            .await?;
        Ok(ClientResponse::Renewed(certificate.into()))
    }

    /// Returns the subject and the identity of the caller's next certificate. A caller with the
    /// certificate of a node starts a new identity.
    pub(super) fn certificate_of(
        &self,
        caller: &Caller,
        request: &[u8],
    ) -> Result<(Subject, IdentityId)> {
        if caller.attachment.is_some() {
            return Ok((Subject::Volume(caller.uid), IdentityId(caller.uid.0.into())));
        }
        let admin = caller.admin && caller.short_lived_until.is_none();
        let subject = Subject::user(&caller.user, &caller.certificate_group, admin)?;
        let new = IdentityId::of_key(&request_key_hash(request)?);
        Ok((subject, caller.identity.unwrap_or(new)))
    }

    /// Has the root leader sign a new certificate for an existing user.
    ///
    /// # Errors
    /// `denied` if the user or the identity is no longer in force, or the user's provider refuses.
    pub(crate) async fn renew_user_certificate(
        self: &Arc<Self>,
        subject: &Subject,
        identity: IdentityId,
        request: Bytes,
    ) -> Result<Vec<u8>> {
        if self.replicas.leading_root().is_some() {
            return self.renew_user_as_leader(subject, identity, &request).await;
        }
        let call = call::RenewUser {
            subject: subject.to_string(),
            identity,
            request,
        };
        self.cluster.call_root_leader(call, REQUEST_TIMEOUT).await
    }

    /// Implements [`Auth::renew_user_certificate`] on the root leader.
    pub(crate) async fn renew_user_as_leader(
        self: &Arc<Self>,
        subject: &Subject,
        identity: IdentityId,
        request: &[u8],
    ) -> Result<Vec<u8>> {
        self.newest_ca().1.ensure_contained()?;
        self.sign_for_user(subject, identity, "", request).await
    }

    /// Signs a certificate of an identity on the root leader, and lists that identity.
    pub(super) async fn sign_for_user(
        self: &Arc<Self>,
        subject: &Subject,
        id: IdentityId,
        device: &str,
        request: &[u8],
    ) -> Result<Vec<u8>> {
        if let Subject::Volume(uid) = subject {
            return self.sign_for_volume(*uid, Some(request)).await;
        }
        let Subject::User { name, admin, .. } = subject else {
            return Err(Error::new(Code::Denied, format!("{subject} is not a user")));
        };
        let root = self.replicas.ensure_root_leader()?;
        root.raft.read_barrier().await?;
        let user = root
            .read(|view| dfs_root::user(view, name))?
            .map(|it| it.account);
        let Some(user) =
            user.filter(|it| exclusion(it, Some(id)).is_none() && (it.admin || !admin))
        else {
            let why = format!("{subject} is not a user of the cluster");
            return Err(Error::new(Code::Denied, why));
        };
        let validity = match user.binding() {
            // Once the provider has replaced the refresh token, the new one must be stored, even if the
            // client has gone.
            Some(binding) => {
                let auth = self.clone();
                let asking =
                    async move { auth.validity_by_provider(&user.name, id, &binding).await };
                detach(&self.env, "renew a sign-in", Box::pin(asking)).await?
            }
            None => self.validity_of_local(name, id, device).await?,
        };
        let serial = id.serial(self.env.rng.u64());
        (self.authority()?).sign_request(request, subject, serial, validity, &[])
    }

    /// A user can renew at will, so the record is written at most once a day.
    async fn validity_of_local(
        &self,
        user: &str,
        id: IdentityId,
        device: &str,
    ) -> Result<Validity> {
        let created = self.env.clock.wall();
        let validity = Validity::until(created, ADMIN_DAYS);
        let expires = validity.not_after;
        if self
            .stored_identity(user, id)?
            .is_none_or(|it| it.info.expires.0 + DAY_MS < expires.0)
        {
            let info = IdentityInfo {
                user: user.to_owned(),
                id,
                device: IdentityInfo::device_name(device),
                created,
                expires,
            };
            self.put_identity(IdentityRecord {
                info,
                sealed_refresh_token: None,
            })
            .await?;
        }
        Ok(validity)
    }

    /// Returns the period that the provider has confirmed, and asks it again unless that has just begun.
    async fn validity_by_provider(
        &self,
        user: &str,
        id: IdentityId,
        binding: &Binding,
    ) -> Result<Validity> {
        let provider = self.cluster.provider_of(&binding.issuer)?;
        let _renewing = Renewing::start(self, id)?;
        let Some(record) = self.stored_identity(user, id)? else {
            let error = Error::new(Code::Denied, "the cluster does not know this sign-in");
            return Err(error.hint("run `dfs login --sso` again"));
        };
        let lifetime_ms = provider.lifetime_ms;
        let mut expires = record.info.expires;
        let left_ms = u64::try_from(expires.0 - self.env.clock.wall().0).unwrap_or(0);
        // Clients renew at half of the lifetime, and when the CA is replaced.
        let is_recent = (lifetime_ms * 2 / 3..=lifetime_ms).contains(&left_ms);
        let token = self.open_refresh_token(&record).await;
        if !is_recent || token.as_ref().is_ok_and(|it| it.has_old_cipher) {
            expires = self
                .confirm_identity(&provider, &binding.subject, &record.info, token?.secret)
                .await?
                .expires;
        }
        Ok(Validity::short_lived(expires, lifetime_ms))
    }

    fn stored_identity(&self, user: &str, id: IdentityId) -> Result<Option<IdentityRecord>> {
        let root = self.replicas.ensure_root_leader()?;
        root.read(|view| dfs_root::identity(view, user, id))
    }

    pub(super) async fn put_identity(&self, record: IdentityRecord) -> Result<()> {
        let command = RootCommand::PutIdentity {
            record: Box::new(record),
            now: self.env.clock.wall(),
        };
        self.cluster.root_command(command).await.map(drop)
    }

    /// Returns the identities of one user, or of all, that have not expired.
    pub(crate) async fn identities(&self, user: Option<String>) -> Result<Vec<IdentityInfo>> {
        if self.replicas.leading_root().is_some() {
            return self.identities_as_leader(user.as_deref()).await;
        }
        (self
            .cluster
            .call_root_leader(call::Identities(user), REQUEST_TIMEOUT))
        .await
    }

    /// Implements [`Auth::identities`] on the root leader.
    pub(crate) async fn identities_as_leader(
        &self,
        user: Option<&str>,
    ) -> Result<Vec<IdentityInfo>> {
        let root = self.replicas.ensure_root_leader()?;
        root.raft.read_barrier().await?;
        let now = self.env.clock.wall();
        let records = root
            .read(|view| dfs_root::identities(view, user))?
            .into_iter();
        let mut all = Vec::from_iter(records.map(|it| it.info).filter(|it| it.expires > now));
        all.sort_by(|a, b| (&a.user, a.created).cmp(&(&b.user, b.created)));
        Ok(all)
    }
}

/// Keeps two renewals from presenting the same refresh token, which would end it.
struct Renewing<'a>(&'a Auth, IdentityId);

impl<'a> Renewing<'a> {
    fn start(auth: &'a Auth, id: IdentityId) -> Result<Renewing<'a>> {
        if !auth.renewing.lock().insert(id) {
            return Err(Error::new(Code::Busy, "this identity is being renewed"));
        }
        Ok(Renewing(auth, id))
    }
}

impl Drop for Renewing<'_> {
    fn drop(&mut self) {
        self.0.renewing.lock().remove(&self.1);
    }
}
