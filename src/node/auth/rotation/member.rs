//! Stores a step of a CA rotation on this node. The cluster view says what to store, so a call that is
//! repeated, late or from a former leader does no harm.

use crate::auth::component::Auth;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{CaGeneration, Credentials, SubjectKind};
use dfs_identity::{KeyEncryptionKey, KeyRequest};
use dfs_proto::ca::{Rotation, Step};
use dfs_proto::call::StoreCaStep;
use std::sync::Arc;

impl Auth {
    /// Returns the CA of this node's certificate.
    pub(crate) fn own_issuer(&self) -> Result<CaGeneration> {
        Ok(self.identity.credentials().certificate_info()?.issuer)
    }

    /// Makes the view, the KEKs and the credentials of the current step durable, and uses them. If that
    /// takes a new certificate, returns the request for it instead.
    pub(super) async fn store_ca_step(
        self: &Arc<Self>,
        call: StoreCaStep,
    ) -> Result<Option<Bytes>> {
        self.cluster.fetch_view(call.view).await?;
        let mut new_key = self.changing.lock().await;
        if self.cluster.view().cluster.version < call.view {
            return Err(Error::new(
                Code::Busy,
                "it has not received the cluster view yet",
            ));
        }
        let Some(rotation) = self.cluster.ca_state().rotation else {
            return Ok(None);
        };
        // No restart or recovery may lead back to a step whose keys or CAs are gone.
        self.cluster.views().save_now(&self.env).await?;
        let kek = call.kek.as_ref().map(KeyEncryptionKey::from_key);
        if let Some(kek) = &kek {
            kek.open(self.local.cluster, &rotation.sealed_target)?;
        }
        self.update_keks(kek).await?;
        let mut credentials = self.identity.credentials();
        if rotation.step >= Step::Issue && self.own_issuer()? < rotation.target.generation {
            let key = match new_key.take() {
                Some(key) => key,
                None => KeyRequest::new(&*self.env.rng)?,
            };
            let Some(certificate) = call.certificate else {
                return Ok(Some(Bytes::copy_from_slice(
                    new_key.insert(key).request_der(),
                )));
            };
            credentials = key.into_credentials(
                &certificate,
                &rotation.target.certificate,
                SubjectKind::Node,
            )?;
        }
        set_trust(&mut credentials, &rotation)?;
        if credentials != self.identity.credentials() {
            self.use_credentials(credentials).await?;
            tracing::info!("the node has stored new certificates for the CA rotation");
        }
        Ok(None)
    }
}

/// Makes credentials trust exactly the CAs of a rotation, with a chain that leads to the oldest.
fn set_trust(credentials: &mut Credentials, rotation: &Rotation) -> Result<()> {
    let own = credentials.certificate_info()?.issuer;
    let others = rotation.trusted().filter(|ca| ca.generation != own);
    credentials.other_cas = others.map(|ca| ca.certificate.to_vec()).collect();
    credentials.chain.truncate(1);
    for ca in rotation.trusted().skip(1).filter(|ca| ca.generation <= own) {
        credentials.chain.insert(1, ca.cross_certificate.to_vec());
    }
    Ok(())
}
