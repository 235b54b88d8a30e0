//! The ids, secrets and tokens of sessions. Called by `node`. Must not decide what a session permits.
//!
//! ```text
//! token:   base64url of: body │ tag 16
//! id:      "DFT" and 17 upper-case hexadecimal digits
//! secret:  40 lower-case hexadecimal digits
//! ```
//! The tag, the id and the secret are consecutive parts of one keyed BLAKE3 hash of the body. So every
//! node can compute the secret from the token, and the token does not reveal it.

use crate::access_key::AccessKeyCipher;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dfs_core::types::SecretKey;
use zeroize::Zeroizing;

const TAG_BYTES: usize = 16;
const ID_BYTES: usize = 9;
const ID_DIGITS: usize = 17;
const SECRET_BYTES: usize = 20;
/// More than a token with the longest policy and paths.
const TOKEN_BYTES_MAX: usize = 12 << 10;

/// The credentials for one body.
pub struct SealedSession {
    /// Public.
    pub id: String,
    /// Signs requests.
    pub secret: SecretKey,
    /// Travels with each request.
    pub token: SecretKey,
}

impl AccessKeyCipher {
    /// Returns the credentials of the session that `body` describes.
    pub fn seal_session(&self, body: &[u8]) -> SealedSession {
        let key = Zeroizing::new(blake3::derive_key("dfs 1 session", self.key()));
        let mut output = Zeroizing::new([0; TAG_BYTES + ID_BYTES + SECRET_BYTES]);
        let mut hasher = blake3::Hasher::new_keyed(&key);
        hasher.update(body).finalize_xof().fill(&mut *output);
        let (tag, rest) = output.split_at(TAG_BYTES);
        let (id, secret) = rest.split_at(ID_BYTES);
        SealedSession {
            id: format!("DFT{}", hex(id)[..ID_DIGITS].to_ascii_uppercase()),
            secret: SecretKey::new(hex(secret)),
            token: SecretKey::new(URL_SAFE_NO_PAD.encode([body, tag].concat())),
        }
    }

    /// Returns the secret of a session, if this cipher has sealed the [body](session_body) of its token.
    pub fn open_session(&self, id: &str, token: &str, body: &[u8]) -> Option<SecretKey> {
        let sealed = self.seal_session(body);
        // `SecretKey` compares in constant time.
        (sealed.token == SecretKey::new(token) && sealed.id == id).then_some(sealed.secret)
    }
}

/// Returns the body that a token claims, without verifying it. Safe on untrusted input.
pub fn session_body(token: &str) -> Option<Vec<u8>> {
    let token = Some(token).filter(|it| it.len() <= TOKEN_BYTES_MAX)?;
    let mut bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
    bytes.truncate(bytes.len().checked_sub(TAG_BYTES)?);
    Some(bytes)
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(cipher: &AccessKeyCipher, id: &str, token: &str) -> Option<SecretKey> {
        cipher.open_session(id, token, &session_body(token)?)
    }

    #[test]
    fn a_token_opens_only_unaltered_with_its_id_and_its_cipher() {
        let cipher = AccessKeyCipher::from_key(&[1; 32]);
        let SealedSession { id, secret, token } = cipher.seal_session(b"a body");
        let token = token.expose();
        assert_eq!(open(&cipher, &id, token), Some(secret));
        assert_eq!(open(&AccessKeyCipher::from_key(&[2; 32]), &id, token), None);
        assert_eq!(open(&cipher, &cipher.seal_session(b"").id, token), None);
        for at in 0..token.len() {
            let other = if &token[at..=at] == "A" { "B" } else { "A" };
            let altered = [&token[..at], other, &token[at + 1..]].concat();
            assert_eq!(open(&cipher, &id, &altered), None, "{at}");
            assert_eq!(open(&cipher, &id, &token[..at]), None, "{at}");
        }
    }
}
