//! Pure: makes and verifies the signatures of version 4.

use ring::hmac;
use sha2::{Digest, Sha256};

use crate::guard::signature::signing_key;

/// The signers of one request.
pub(super) struct Signers {
    /// For the region that the client has named.
    pub(super) sent: Signer,
    /// For the region that s3s sees.
    pub(super) new: Signer,
}

/// Signs for one key, time and scope.
pub(super) struct Signer {
    key: hmac::Key,
    /// The lines of each signed text that have the time and the scope.
    context: String,
}

impl Signers {
    pub(super) fn new(secret: &str, time: &str, scope: &str, new_scope: &str) -> Signers {
        let signer = |scope: &str| Signer {
            key: signing_key(secret, scope),
            context: format!("{time}\n{scope}"),
        };
        Signers {
            sent: signer(scope),
            new: signer(new_scope),
        }
    }
}

impl Signer {
    /// Returns the signature, in hexadecimal, of the text that starts with `algorithm` and ends in `rest`.
    pub(super) fn sign(&self, algorithm: &str, rest: &str) -> String {
        hex(hmac::sign(&self.key, self.text(algorithm, rest).as_bytes()).as_ref())
    }

    /// Returns whether `tag` is that signature, in constant time.
    pub(super) fn verifies(&self, algorithm: &str, rest: &str, tag: &[u8]) -> bool {
        let tag = hex_simd::decode_to_vec(tag).unwrap_or_default();
        hmac::verify(&self.key, self.text(algorithm, rest).as_bytes(), &tag).is_ok()
    }

    fn text(&self, algorithm: &str, rest: &str) -> String {
        format!("{algorithm}\n{}\n{rest}", self.context)
    }
}

pub(super) fn sha256_hex(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes))
}

fn hex(bytes: &[u8]) -> String {
    hex_simd::encode_to_string(bytes, hex_simd::AsciiCase::Lower)
}
