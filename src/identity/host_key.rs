//! The key of a host that mounts volumes. The cluster certifies its public half once for each volume
//! that is attached to the host, so no secret travels.

use crate::files::{malformed, pem_of, pem_to_der, read_text, write_private};
use crate::identity::Identity;
use crate::keys::{key_pair, new_key};
use crate::request::KeyRequest;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dfs_core::error::{Error, Result};
use dfs_core::types::{Subject, SubjectKind};
use dfs_env::Rng;
use std::path::Path;
use zeroize::Zeroizing;

const PEM_TAG: &str = "PRIVATE KEY";

/// An Ed25519 key pair.
pub struct HostKey {
    /// DER, PKCS #8.
    private: Zeroizing<Vec<u8>>,
    public: [u8; 32],
}

impl HostKey {
    /// Reads the key at `path`, or durably creates one there.
    ///
    /// # Errors
    /// `corrupt` if the file holds no such key; an I/O error.
    pub fn load_or_create(rng: &dyn Rng, path: &Path) -> Result<HostKey> {
        let private = if let Some(text) = read_text(path)? {
            let key = pem_to_der(PEM_TAG, &text)?.pop();
            key.ok_or_else(|| malformed(path, "it has no private key"))?
        } else {
            let key = new_key(rng);
            write_private(path, &pem_of(PEM_TAG, &key))?;
            key
        };
        let public = key_pair(&private)?.public_key_raw().try_into();
        let public = public.expect("an Ed25519 public key has 32 bytes");
        Ok(HostKey { private, public })
    }

    /// Returns the public key.
    pub fn public(&self) -> [u8; 32] {
        self.public
    }

    /// Combines the key with the certificate of a volume and its CA (both DER).
    ///
    /// # Errors
    /// `corrupt` unless the certificate is a volume's, for this key, and signed by this CA.
    pub fn identity(
        &self,
        certificate: &[u8],
        ca: &[u8],
        addresses: Vec<String>,
    ) -> Result<Identity> {
        let request = KeyRequest::from_key(self.private.clone())?;
        let credentials = request.into_credentials(certificate, ca, SubjectKind::User)?;
        if !matches!(credentials.certificate_info()?.subject, Subject::Volume(_)) {
            return Err(Error::corrupt("the certificate is not that of a volume"));
        }
        Ok(Identity {
            addresses,
            credentials,
        })
    }
}

/// Returns a public key as node ids and the audit log show it.
pub fn host_key_text(key: &[u8; 32]) -> String {
    URL_SAFE_NO_PAD.encode(key)
}

/// Parses what [`host_key_text`] returns.
pub fn parse_host_key(text: &str) -> Option<[u8; 32]> {
    URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok()
}
