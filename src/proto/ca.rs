//! The rotation of the cluster's CA: its state in the cluster view, and its messages. Append
//! variants, never reorder.

use crate::sign_in::IdentityId;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{CaGeneration, Extension, Extensions, NodeId, ShardTime, Uid, WallTime};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Interval at which a connected client asks whether the CA has been replaced.
pub const CLIENT_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The most CAs that a rotation trusts besides its newest. Each adds a cross-certificate to the chains
/// of the nodes, and TLS verifiers follow at most six.
pub const OLDER_CAS_MAX: usize = 4;

/// The state of the cluster's CAs, in the cluster record. It appears with the first rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaState {
    /// The CA that signs, and whose key-encryption key seals the access keys.
    pub signer: CaGeneration,
    /// Every node has a certificate from this CA or a newer one, so clients may trust it alone.
    pub issued: CaGeneration,
    pub rotation: Option<Rotation>,
    /// The ticket keys before this epoch date from an old CA, and have not been dropped yet.
    pub first_new_ticket_key: Option<u64>,
    /// The ciphers of the CAs that the last rotation has replaced, newest first, each sealed by that of
    /// `signer`. They open the refresh tokens of sign-ins, which are too many to seal again at once.
    pub older_ciphers: Vec<Bytes>,
}

impl Extension for CaState {
    const TAG: u16 = 163;
}

impl CaState {
    /// Returns the state in the extensions of a cluster record or view.
    pub fn of(extensions: &Extensions) -> CaState {
        extensions.get().unwrap_or_default()
    }

    /// Returns the newest CA.
    pub fn newest(&self) -> CaGeneration {
        self.rotation
            .as_ref()
            .map_or(self.signer, |it| it.target.generation)
    }

    /// Returns the oldest CA that is still trusted.
    pub fn oldest(&self) -> CaGeneration {
        let oldest = self.rotation.as_ref().and_then(|it| it.older.first());
        oldest.map_or(self.signer, |it| it.generation)
    }

    /// Returns the compromise that the running rotation responds to.
    pub fn compromise(&self) -> Option<&Compromise> {
        self.rotation.as_ref()?.compromise.as_ref()
    }

    /// Returns whether anyone may have forged a certificate of this CA.
    pub fn is_compromised(&self, issuer: CaGeneration) -> bool {
        issuer < self.oldest() || self.compromise().is_some_and(|it| issuer < it.first_safe)
    }

    /// Checks that a request for a new credential or secret cannot come from a forged node.
    ///
    /// # Errors
    /// `conflict` while a node may still accept a compromised certificate as another node's.
    pub fn ensure_contained(&self) -> Result<()> {
        if self.compromise().is_none_or(|it| it.is_contained) {
            return Ok(());
        }
        let why = "not possible until all nodes have replaced the compromised CA";
        Err(Error::new(Code::Conflict, why).hint("`dfs ca rotate` waits for that"))
    }
}

/// A rotation that has not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The CAs that have signed and are still trusted, oldest first.
    pub older: Vec<TrustedCa>,
    /// The new CA.
    pub target: TrustedCa,
    /// The new CA with its private key, encrypted with the new key-encryption key.
    pub sealed_target: Bytes,
    pub step: Step,
    /// The root group's time when the step started.
    pub since: ShardTime,
    pub compromise: Option<Compromise>,
    /// The members that were removed after the target was created. Their disks may have its keys.
    pub exposed_to: Vec<NodeId>,
}

impl Rotation {
    /// Returns all trusted CAs, oldest first.
    pub fn trusted(&self) -> impl Iterator<Item = &TrustedCa> {
        self.older.iter().chain([&self.target])
    }

    /// Returns whether the rotation must start again with another CA. The last place among the
    /// trusted CAs is kept for the report of a compromise.
    pub fn needs_restart(&self) -> bool {
        let has_place = self.step == Step::Trust || self.older.len() + 1 < OLDER_CAS_MAX;
        !self.exposed_to.is_empty() && has_place
    }
}

/// The public part of a CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustedCa {
    pub generation: CaGeneration,
    /// DER.
    pub certificate: Bytes,
    /// Its name and key, signed by the CA before it (DER). Not used for the oldest one.
    pub cross_certificate: Bytes,
}

/// What the nodes are storing. A step starts once every node has stored the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Step {
    /// Nodes trust the new CA too, and the root group's members get its key-encryption key.
    Trust,
    /// The new CA signs, and each node gets a new key and certificate.
    Issue,
    /// Nodes stop accepting old certificates from each other. Clients start to renew.
    Exclude,
    /// The rotation waits for the operator to finish it.
    Ready,
    /// Nodes trust only the new CA.
    Retire,
}

/// The report that the old keys are in the wrong hands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compromise {
    /// The first CA that was created after the report.
    pub first_safe: CaGeneration,
    /// The hash of the only key that the holder of an older certificate can have certified.
    pub operator_key: Option<[u8; 32]>,
    /// No node accepts an older certificate from another node any more.
    pub is_contained: bool,
}

/// A request of an administrator. Each is safe to repeat, and returns the [`CaStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CaRequest {
    Show,
    /// Starts a rotation, unless one is running.
    Rotate,
    /// Starts a rotation after a compromise, unless such a rotation is running.
    RotateCompromised {
        operator_key: Option<[u8; 32]>,
    },
    /// Retires the old CAs.
    Finish,
}

/// The CAs, and the progress of their rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaStatus {
    /// `None`: no rotation is running.
    pub step: Option<Step>,
    /// Milliseconds since the step started.
    pub step_ms: u64,
    pub is_compromised: bool,
    /// See [`CaState::issued`].
    pub issued: CaGeneration,
    /// Oldest first.
    pub authorities: Vec<CaInfo>,
    /// The nodes that have not stored the step, each with the last error, if there was one.
    pub pending_nodes: Vec<(NodeId, Option<String>)>,
    /// The users who have had a certificate, but none from the newest CA.
    pub pending_users: Vec<String>,
    /// See [`Rotation::exposed_to`].
    pub exposed_to: Vec<NodeId>,
}

/// Describes a trusted CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaInfo {
    /// SHA-256 of its certificate, in hexadecimal form.
    pub fingerprint: String,
    pub expires: WallTime,
    pub signs: bool,
}

/// A user's new certificate, and that of its CA (both DER).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reissued {
    pub certificate: Bytes,
    pub ca: Bytes,
}

/// A request from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CaPeerRequest {
    /// Forwards a request to the root leader. `issuer` is the CA of the caller's certificate.
    ManageCa {
        request: CaRequest,
        issuer: CaGeneration,
    },
    /// Has the root leader certify a user's new key. `issuer` is as above.
    ReissueUser {
        subject: String,
        identity: IdentityId,
        request: Bytes,
        issuer: CaGeneration,
    },
    /// Has the receiver durably store the step in the cluster view of at least this version.
    StoreCaStep {
        view: u64,
        /// The new key-encryption key, for a member of the root group.
        kek: Option<[u8; 32]>,
        /// The certificate for the request that the receiver has returned before.
        certificate: Option<Bytes>,
    },
    /// Returns the key that decrypts the secrets of the access keys that are sealed under this CA.
    CipherOfCa(CaGeneration),
    /// Has the root leader sign a certificate for the host of the attachment with this uid.
    CertifyVolume(Uid),
}

/// The response to a [`CaPeerRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CaPeerResponse {
    Status(Box<CaStatus>),
    Reissued(Reissued),
    /// `None`: the step is stored. Otherwise the node first needs a certificate for this request.
    Stored(Option<Bytes>),
    Cipher([u8; 32]),
}
