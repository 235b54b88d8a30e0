//! Serves the requests of `dfs ca`, and gives users their certificates from the new CA. Any node accepts
//! them, and tells the root leader which CA has signed the caller's certificate.

use crate::auth::component::Auth;
use crate::caller::Caller;
use crate::replica::group::RootGroup;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::{CaGeneration, Subject, valid_until};
use dfs_identity::{fingerprint, request_key_hash};
use dfs_proto::ca::{
    CaInfo, CaPeerRequest, CaPeerResponse, CaRequest, CaState, CaStatus, Reissued, Step,
};
use dfs_proto::call;
use dfs_proto::sign_in::IdentityId;
use dfs_root::CaChange;
use std::sync::Arc;

impl Auth {
    /// Executes the request of an administrator.
    ///
    /// # Errors
    /// `conflict` if the rotation cannot be finished yet.
    pub(crate) async fn manage_ca(
        self: &Arc<Self>,
        caller: &Caller,
        request: CaRequest,
    ) -> Result<CaStatus> {
        self.cluster.catch_up_with_root().await?;
        let issuer = caller.issuer.unwrap_or(self.own_issuer()?);
        if self.replicas.leading_root().is_some() {
            return self.manage_ca_as_leader(request, issuer).await;
        }
        self.cluster
            .call_root_leader(call::ManageCa { request, issuer }, REQUEST_TIMEOUT)
            .await
    }

    /// Has the new CA certify a new key of the caller, with the rights of the certificate presented.
    pub(crate) async fn reissue_caller(
        self: &Arc<Self>,
        caller: &Caller,
        request: Bytes,
    ) -> Result<Reissued> {
        let (subject, identity) = self.certificate_of(caller, &request)?;
        self.reissue_user(
            &subject,
            identity,
            request,
            caller.issuer.unwrap_or_default(),
        )
        .await
    }

    /// Has the root leader certify a user's new key, on the strength of a certificate from `issuer`.
    pub(crate) async fn reissue_user(
        self: &Arc<Self>,
        subject: &Subject,
        identity: IdentityId,
        request: Bytes,
        issuer: CaGeneration,
    ) -> Result<Reissued> {
        if self.replicas.leading_root().is_some() {
            return self
                .reissue_as_leader(subject, identity, &request, issuer)
                .await;
        }
        let subject = subject.to_string();
        self.cluster
            .call_root_leader(
                call::ReissueUser {
                    subject,
                    identity,
                    request,
                    issuer,
                },
                REQUEST_TIMEOUT,
            )
            .await
    }

    /// Rejects a certificate of a compromised CA, for a request that manages the cluster or its keys.
    /// It passes until all nodes have new certificates, because the operator may have to remove one.
    pub(crate) fn ensure_not_compromised(&self, caller: &Caller) -> Result<()> {
        let state = self.cluster.ca_state();
        if caller.issuer.is_some_and(|it| state.is_compromised(it))
            && !state.is_compromised(state.issued)
        {
            return Err(compromised());
        }
        Ok(())
    }

    /// Returns the CA that a new token pins: the newest that every node can prove.
    pub(crate) fn ca_for_tokens(&self) -> Bytes {
        let (signer, state) = self.newest_ca();
        let mut older = state.rotation.iter().flat_map(|it| &it.older);
        let issued = older.find(|ca| ca.generation == state.issued);
        issued.map_or(signer.certificate, |ca| ca.certificate.clone())
    }

    /// Serves the request of another node.
    pub(crate) async fn serve_ca_peer(
        self: &Arc<Self>,
        request: CaPeerRequest,
    ) -> Result<CaPeerResponse> {
        Ok(match request {
            CaPeerRequest::ManageCa { request, issuer } => {
                CaPeerResponse::Status(Box::new(self.manage_ca_as_leader(request, issuer).await?))
            }
            CaPeerRequest::ReissueUser {
                subject,
                identity,
                request,
                issuer,
            } => {
                let subject = Subject::parse(&subject)?;
                CaPeerResponse::Reissued(
                    self.reissue_as_leader(&subject, identity, &request, issuer)
                        .await?,
                )
            }
            CaPeerRequest::StoreCaStep {
                view,
                kek,
                certificate,
            } => {
                let call = call::StoreCaStep {
                    view,
                    kek,
                    certificate,
                };
                CaPeerResponse::Stored(self.store_ca_step(call).await?)
            }
            CaPeerRequest::CertifyVolume(uid) => {
                CaPeerResponse::Reissued(self.certify_volume_as_leader(uid).await?)
            }
            CaPeerRequest::CipherOfCa(ca) => {
                CaPeerResponse::Cipher(*self.derive_access_key_cipher(ca)?.key())
            }
        })
    }

    async fn manage_ca_as_leader(
        self: &Arc<Self>,
        request: CaRequest,
        issuer: CaGeneration,
    ) -> Result<CaStatus> {
        let root = self.replicas.ensure_root_leader()?;
        root.raft.read_barrier().await?;
        self.cluster.refresh_view_from_replica().await?;
        let state = self.cluster.ca_state();
        match request {
            CaRequest::Show => {}
            CaRequest::Rotate if state.rotation.is_some() => {}
            CaRequest::RotateCompromised { .. } if state.compromise().is_some() => {}
            CaRequest::Rotate | CaRequest::RotateCompromised { .. } => {
                self.start_rotation(&root, state.newest(), &request).await?;
            }
            CaRequest::Finish => self.change_ca(&root, CaChange::Finish(issuer)).await?,
        }
        self.ca_status(&root)
    }

    fn ca_status(&self, root: &RootGroup) -> Result<CaStatus> {
        let (signer, state) = self.newest_ca();
        let describe = |certificate: &Bytes| -> Result<CaInfo> {
            Ok(CaInfo {
                fingerprint: fingerprint(certificate),
                expires: valid_until(certificate)?,
                signs: *certificate == signer.certificate,
            })
        };
        let mut status = CaStatus {
            step: None,
            step_ms: 0,
            is_compromised: state.compromise().is_some(),
            issued: state.issued,
            authorities: vec![describe(&signer.certificate)?],
            pending_nodes: Vec::new(),
            pending_users: root.read(|view| dfs_root::pending_users(view))?,
            exposed_to: Vec::new(),
        };
        let Some(rotation) = state.rotation else {
            return Ok(status);
        };
        status.step = Some(if rotation.needs_restart() {
            Step::Trust
        } else {
            rotation.step
        });
        status.step_ms = root.time().since(rotation.since);
        status.authorities = rotation
            .trusted()
            .map(|ca| describe(&ca.certificate))
            .collect::<Result<_>>()?;
        if rotation.step != Step::Ready {
            let all = self.step_receivers(root);
            let pending = self.step_progress.lock().pending(&rotation, &all);
            status.pending_nodes = pending
                .into_iter()
                .map(|((node, _), why)| (node, why))
                .collect();
        }
        status.exposed_to = rotation.exposed_to;
        Ok(status)
    }

    async fn reissue_as_leader(
        self: &Arc<Self>,
        subject: &Subject,
        identity: IdentityId,
        request: &[u8],
        issuer: CaGeneration,
    ) -> Result<Reissued> {
        self.replicas
            .ensure_root_leader()?
            .raft
            .read_barrier()
            .await?;
        let (_, state) = self.newest_ca();
        ensure_may_reissue(&state, issuer, request_key_hash(request)?)?;
        let certificate = self.sign_for_user(subject, identity, "", request).await?;
        let ca = self.issuer_of(&certificate)?;
        let root = self.replicas.ensure_root_leader()?;
        if let Subject::User { name, .. } = subject
            && root.read(|view| dfs_root::user_issuer(view, name))? < state.signer
        {
            self.change_ca(&root, CaChange::UserReissued(name.clone(), state.signer))
                .await?;
        }
        let certificate = certificate.into();
        Ok(Reissued { certificate, ca })
    }
}

/// Checks that a certificate from `issuer` entitles its holder to a new one for the key with this hash.
fn ensure_may_reissue(state: &CaState, issuer: CaGeneration, key: [u8; 32]) -> Result<()> {
    if state.compromise().and_then(|it| it.operator_key) != Some(key) {
        if state.is_compromised(issuer) {
            return Err(compromised());
        }
        state.ensure_contained()?;
    }
    // The client will trust only the signer, and uses up its reserved key.
    if state.issued != state.signer || state.is_compromised(state.signer) {
        return Err(Error::new(
            Code::Busy,
            "not all nodes have a certificate from the new CA yet",
        ));
    }
    Ok(())
}

fn compromised() -> Error {
    Error::new(
        Code::Denied,
        "this identity is from a CA that was compromised",
    )
    .hint("log in again with a new token, or with `dfs login --data DIR` on a node")
}
