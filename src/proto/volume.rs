//! Attachments, each of which lets one host use one directory as a volume.

use crate::sign_in::IdentityId;
use bytes::Bytes;
use dfs_core::types::{DfsPath, Extension, Extensions, Uid};
use serde::{Deserialize, Serialize};

/// A directory, and the host that may use it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAttachment {
    pub dir: DfsPath,
    /// The host's Ed25519 public key.
    pub host: [u8; 32],
    pub is_read_only: bool,
}

/// An attachment as the cluster view has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// Its certificates name it. It owns sessions, tickets, uploads and leases, but no entries. Never reused.
    pub uid: Uid,
    pub dir: DfsPath,
    /// The host's Ed25519 public key.
    pub host: [u8; 32],
    pub is_read_only: bool,
    /// The identity that has created it, and with which it is removed; `None`: a node's certificate.
    pub identity: Option<IdentityId>,
}

/// The attachments that an administrator has created, in that user's extensions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachments(pub Vec<Attachment>);

impl Extension for Attachments {
    const TAG: u16 = 250;
}

/// The uid of the next attachment, in the extensions of the cluster view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextAttachment(pub Uid);

impl NextAttachment {
    /// Returns the uid that the extensions of a cluster view name.
    pub fn of(extensions: &Extensions) -> Uid {
        let next = extensions.get::<NextAttachment>();
        next.map_or(Uid(Uid::ATTACHMENTS.start), |next| next.0)
    }
}

impl Extension for NextAttachment {
    const TAG: u16 = 251;
}

/// The directory to which the caller is confined, in the extensions of the response to a hello.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedDir(pub DfsPath);

impl Extension for AttachedDir {
    const TAG: u16 = 252;
}

/// What a host needs, besides its private key, to mount a volume. Nothing in it is secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCertificate {
    /// DER.
    pub certificate: Bytes,
    /// The CA that has signed it (DER).
    pub ca: Bytes,
    /// `HOST:PORT` of the nodes.
    pub addresses: Vec<String>,
}
