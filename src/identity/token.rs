//! Join tokens: a single word that authenticates the cluster to a new node or user and vice versa.
//! Created and validated by `node`, entered through `cmd`. Must not decide what a token permits or
//! when it expires; the cluster's token record does.
//!
//! ```text
//! dfs1- and the hexadecimal form of:
//! pin 16 │ id u64 big-endian │ secret 16 │ check 4
//! ```
//! *pin* is a prefix of the BLAKE3 hash of the CA certificate. *check* is a prefix of the BLAKE3
//! hash of the preceding fields, which distinguishes a mistyped or truncated token from one that
//! the cluster does not know. Hex digits are written in lower case and read in either case. A
//! future format will have a different number after `dfs`.

use dfs_core::error::{Error, Result};
use dfs_core::types::CaPin;
use dfs_env::Rng;
use std::fmt;
use zeroize::Zeroizing;

const PREFIX: &str = "dfs1-";
const PIN_BYTES: usize = 16;
const SECRET_BYTES: usize = 16;
const CHECK_BYTES: usize = 4;
const BODY_BYTES: usize = PIN_BYTES + 8 + SECRET_BYTES;
const TOKEN_BYTES: usize = BODY_BYTES + CHECK_BYTES;

/// The token that `dfs token create` prints. Its bearer may request a certificate until it is used.
#[derive(Clone)]
pub struct JoinToken {
    pin: CaPin,
    id: u64,
    secret: Zeroizing<[u8; SECRET_BYTES]>,
}

impl JoinToken {
    /// Creates a token. `id` identifies it within the cluster; `ca` is the CA certificate (DER).
    pub fn create(rng: &dyn Rng, id: u64, ca: &[u8]) -> JoinToken {
        let mut secret = Zeroizing::new([0; SECRET_BYTES]);
        rng.fill(&mut *secret);
        let pin = CaPin::of(ca);
        JoinToken { pin, id, secret }
    }

    /// Parses the output of `Display`, ignoring surrounding whitespace. Safe on untrusted input.
    ///
    /// # Errors
    /// `usage` if the token is malformed. The error never contains the text.
    pub fn parse(text: &str) -> Result<JoinToken> {
        let text = text.trim_ascii();
        let Some(digits) = text.strip_prefix(PREFIX) else {
            return Err(if has_version_prefix(text) {
                bad_token("it is from another version of dfs")
                    .hint("use the same version of dfs as the cluster")
            } else {
                bad_token("it does not begin with `dfs1-`")
            });
        };
        let token = decode_hex(digits)?;
        let (body, check) = token.split_at(BODY_BYTES);
        if check != checksum(body) {
            return Err(bad_token("it was mistyped: a character is wrong"));
        }
        let (pin, rest) = body.split_at(PIN_BYTES);
        let (id, secret) = rest.split_at(8);
        let (Ok(pin), Ok(id)) = (pin.try_into(), id.try_into()) else {
            unreachable!("the body was split at the field sizes");
        };
        let mut token = JoinToken {
            pin: CaPin(pin),
            id: u64::from_be_bytes(id),
            secret: Zeroizing::new([0; SECRET_BYTES]),
        };
        token.secret.copy_from_slice(secret);
        Ok(token)
    }

    /// Returns the pin of the CA that the server must present.
    pub fn pin(&self) -> CaPin {
        self.pin
    }

    /// Returns the token's id within the cluster.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the secret. Send it only over a connection that was verified against the pin.
    pub fn secret(&self) -> &[u8; SECRET_BYTES] {
        &self.secret
    }

    /// Returns the hash that the cluster stores instead of the secret.
    pub fn secret_hash(&self) -> [u8; 32] {
        join_secret_hash(self.id, &self.secret)
    }
}

/// Returns the hash that the cluster stores instead of a token's secret.
pub fn join_secret_hash(id: u64, secret: &[u8; SECRET_BYTES]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("dfs 1 join token secret");
    hasher.update(&id.to_be_bytes()).update(secret);
    *hasher.finalize().as_bytes()
}

impl fmt::Display for JoinToken {
    /// Writes the complete token, including the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut body = Zeroizing::new([0; BODY_BYTES]);
        let (pin, rest) = body.split_at_mut(PIN_BYTES);
        let (id, secret) = rest.split_at_mut(8);
        pin.copy_from_slice(&self.pin.0);
        id.copy_from_slice(&self.id.to_be_bytes());
        secret.copy_from_slice(&*self.secret);
        f.write_str(PREFIX)?;
        let check = checksum(&*body);
        let mut bytes = body.iter().chain(&check);
        bytes.try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for JoinToken {
    /// Omits the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("pin", &self.pin)
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

fn checksum(body: &[u8]) -> [u8; CHECK_BYTES] {
    let hash = blake3::derive_key("dfs 1 join token check", body);
    *hash.first_chunk().expect("a hash has 32 bytes")
}

fn decode_hex(digits: &str) -> Result<Zeroizing<[u8; TOKEN_BYTES]>> {
    if !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(bad_token("it contains an invalid character"));
    }
    if digits.len() != 2 * TOKEN_BYTES {
        let why = if digits.len() < 2 * TOKEN_BYTES {
            "it is truncated"
        } else {
            "it is too long"
        };
        return Err(bad_token(why));
    }
    let mut bytes = Zeroizing::new([0; TOKEN_BYTES]);
    for (byte, pair) in bytes.iter_mut().zip(digits.as_bytes().as_chunks::<2>().0) {
        *byte = pair.iter().fold(0, |byte, digit| {
            let value = char::from(*digit).to_digit(16).unwrap_or_default();
            (byte << 4) | u8::try_from(value).unwrap_or_default()
        });
    }
    Ok(bytes)
}

/// Returns whether the text has a version prefix such as `dfs2-`.
fn has_version_prefix(text: &str) -> bool {
    let rest = text
        .strip_prefix("dfs")
        .and_then(|rest| rest.split_once('-'));
    rest.is_some_and(|(version, _)| {
        !version.is_empty() && version.bytes().all(|byte| byte.is_ascii_digit())
    })
}

fn bad_token(why: &str) -> Error {
    Error::usage(format!("bad token ({why})"))
        .hint("copy the whole line that `dfs token create` printed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_rng;
    use dfs_core::error::Code;
    use proptest::prelude::*;

    fn token() -> JoinToken {
        JoinToken::create(&test_rng(1), 7, b"a CA's certificate")
    }

    #[test]
    fn token_is_one_word_and_round_trips() {
        let token = token();
        let text = token.to_string();
        assert!(text.starts_with("dfs1-") && text.len() == 93, "{text}");
        assert!(
            text[5..]
                .bytes()
                .all(|byte| b"0123456789abcdef".contains(&byte))
        );
        for text in [text.clone(), format!(" {text}\n")] {
            let again = JoinToken::parse(&text).unwrap();
            assert_eq!(
                (again.id(), again.pin()),
                (7, CaPin::of(b"a CA's certificate"))
            );
            assert_eq!(again.secret(), token.secret());
            assert_eq!(again.secret_hash(), token.secret_hash());
        }
        let upper = format!("dfs1-{}", text[5..].to_ascii_uppercase());
        assert_eq!(JoinToken::parse(&upper).unwrap().secret(), token.secret());
    }

    #[test]
    fn mistyped_or_truncated_token_is_reported_as_such() {
        let text = token().to_string();
        let longer = format!("{text}0");
        for (bad, why) in [
            ("", "does not begin"),
            ("hunter2", "does not begin"),
            (&text[5..], "does not begin"),
            ("dfs2-00ff", "another version"),
            ("dfs1-", "truncated"),
            (&text[..text.len() - 1], "truncated"),
            (&longer, "too long"),
            (&text.replace("dfs1-", "dfs1-é"), "invalid character"),
            (&text.replacen(&text[5..6], "g", 1), "invalid character"),
        ] {
            let error = JoinToken::parse(bad).unwrap_err();
            assert_eq!(error.code, Code::Usage);
            assert!(error.message.contains(why), "{bad}: {error}");
            assert!(error.hint.is_some());
        }
        // Any single wrong digit is detected.
        for at in 5..text.len() {
            let digit = if &text[at..=at] == "0" { "1" } else { "0" };
            let wrong = [&text[..at], digit, &text[at + 1..]].concat();
            let error = JoinToken::parse(&wrong).unwrap_err();
            assert!(error.message.contains("mistyped"), "{wrong}: {error}");
            assert!(!error.to_string().contains(&wrong[5..]), "{error}");
        }
    }

    #[test]
    fn another_secret_or_another_id_does_not_match() {
        let token = token();
        let other = JoinToken::create(&test_rng(2), 7, b"a CA's certificate");
        assert_ne!(other.secret_hash(), token.secret_hash());
        assert_ne!(token.secret_hash(), join_secret_hash(8, token.secret()));
        assert_eq!(token.secret_hash(), join_secret_hash(7, token.secret()));
    }

    #[test]
    fn debug_hides_the_secret() {
        let token = token();
        let shown = format!("{token:?}");
        let text = token.to_string();
        let secret = &text[5 + 2 * (PIN_BYTES + 8)..][..2 * SECRET_BYTES];
        assert!(
            shown.contains("id: 7") && !shown.contains(secret),
            "{shown}"
        );
        assert!(!shown.contains("secret"), "{shown}");
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in ".*", digits in "[0-9a-fA-F]{80,96}") {
            prop_assert!(JoinToken::parse(&text).is_err());
            if let Ok(token) = JoinToken::parse(&format!("dfs1-{digits}")) {
                prop_assert_eq!(token.to_string()[5..].to_owned(), digits.to_lowercase());
            }
        }
    }
}
