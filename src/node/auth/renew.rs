//! Renews the certificates of users who have not been removed. Any node accepts the request and
//! forwards it to the root leader, because only the leader has current revocations.

use crate::auth::component::Auth;
use crate::caller::Caller;
use crate::storage::GroupView;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::Subject;
use dfs_identity::ADMIN_DAYS;
use dfs_proto::{ClientResponse, call};

impl Auth {
    /// Renews the caller's certificate, with the rights of the certificate presented.
    pub(crate) async fn renew_caller_certificate(
        &self,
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
        let subject = Subject::user(&caller.user, &caller.certificate_group, caller.admin)?;
        let certificate = self.renew_user_certificate(&subject, request).await?;
        Ok(ClientResponse::Renewed(certificate.into()))
    }

    /// Has the root leader sign a new certificate for an existing user.
    ///
    /// # Errors
    /// `denied` if the user has been removed.
    pub(crate) async fn renew_user_certificate(
        &self,
        subject: &Subject,
        request: Bytes,
    ) -> Result<Vec<u8>> {
        if self.replicas.leading_root().is_some() {
            return self.renew_user_as_leader(subject, &request).await;
        }
        let call = call::RenewUser {
            subject: subject.to_string(),
            request,
        };
        self.cluster.call_root_leader(call, REQUEST_TIMEOUT).await
    }

    /// Implements [`Auth::renew_user_certificate`] on the root leader.
    pub(crate) async fn renew_user_as_leader(
        &self,
        subject: &Subject,
        request: &[u8],
    ) -> Result<Vec<u8>> {
        self.ensure_active_user(subject).await?;
        self.newest_ca().1.ensure_contained()?;
        self.sign_certificate(request, subject, ADMIN_DAYS, &[])
    }

    /// Checks on the root leader that a user has these rights now.
    pub(super) async fn ensure_active_user(&self, subject: &Subject) -> Result<()> {
        let root = self.replicas.ensure_root_leader()?;
        root.raft.read_barrier().await?;
        if !root.read(|view| is_active_user(view, subject))? {
            let why = format!("{subject} is not a user of the cluster");
            return Err(Error::new(Code::Denied, why));
        }
        Ok(())
    }
}

/// Returns true if the user was admitted with at least these rights and has not been removed.
fn is_active_user(root: &GroupView, subject: &Subject) -> Result<bool> {
    let Subject::User { name, admin, .. } = subject else {
        return Ok(false);
    };
    let user = dfs_root::user(root, name)?.map(|user| user.account);
    Ok(user.is_some_and(|user| !user.revoked && (user.admin || !admin)))
}
