//! Attaches volumes to hosts, and signs their certificates. Only the root leader signs.

use crate::auth::component::Auth;
use crate::caller::Caller;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::{Subject, Uid};
use dfs_identity::{NODE_DAYS, Validity};
use dfs_proto::ca::Reissued;
use dfs_proto::call;
use dfs_proto::sign_in::IdentityId;
use dfs_proto::volume::{NewAttachment, VolumeCertificate};
use dfs_root::{RootCommand, RootOutput};

impl Auth {
    /// Attaches a directory to a host for an administrator, and returns a certificate for that host.
    ///
    /// # Errors
    /// `denied` for a credential that soon expires; `exists` if it is attached with another access.
    pub(crate) async fn attach_volume(
        &self,
        caller: &Caller,
        new: NewAttachment,
    ) -> Result<VolumeCertificate> {
        caller.ensure_lasting("attach a volume")?;
        self.cluster.catch_up_with_root().await?;
        let command = RootCommand::AttachVolume {
            user: caller.user.clone(),
            identity: caller.identity,
            new,
        };
        let RootOutput::Attachment(uid) = self.cluster.root_command(command).await? else {
            return Err(Error::failed("unexpected reply to attaching a volume"));
        };
        let Reissued { certificate, ca } = if self.replicas.leading_root().is_some() {
            self.certify_volume_as_leader(uid).await?
        } else {
            let call = call::CertifyVolume(uid);
            self.cluster.call_root_leader(call, REQUEST_TIMEOUT).await?
        };
        let nodes = self.cluster.advertised_nodes().into_iter();
        Ok(VolumeCertificate {
            certificate,
            ca,
            addresses: nodes.map(|node| node.address).collect(),
        })
    }

    /// Certifies the key of an attachment's host.
    pub(super) async fn certify_volume_as_leader(&self, uid: Uid) -> Result<Reissued> {
        let (_, state) = self.newest_ca();
        state.ensure_contained()?;
        // The host will trust only the signer.
        if state.issued != state.signer {
            return Err(Error::new(Code::Busy, "the cluster's CA is being replaced"));
        }
        let certificate = self.sign_for_volume(uid, None).await?;
        Ok(Reissued {
            ca: self.issuer_of(&certificate)?,
            certificate: certificate.into(),
        })
    }

    /// Signs a certificate of an attachment that is in force, for the key of a request or else of its host.
    /// It lasts as long as a node's, because the view ends it, and a host cannot ask for another.
    pub(super) async fn sign_for_volume(
        &self,
        uid: Uid,
        request: Option<&[u8]>,
    ) -> Result<Vec<u8>> {
        let root = self.replicas.ensure_root_leader()?;
        root.raft.read_barrier().await?;
        self.cluster.refresh_view_from_replica().await?;
        let attachment = self.cluster.attachment(uid).await?;
        let subject = Subject::Volume(uid);
        let serial = IdentityId(uid.0.into()).serial(self.env.rng.u64());
        let validity = Validity::until(self.env.clock.wall(), NODE_DAYS);
        let authority = self.authority()?;
        match request {
            Some(request) => authority.sign_request(request, &subject, serial, validity, &[]),
            None => authority.sign_key(attachment.host, &subject, serial, validity),
        }
    }
}
