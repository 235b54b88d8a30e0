//! Pure: verifies a JSON Web Token (RFC 7519) with the keys that its provider publishes.

use super::claims::{self, Claims};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::WallTime;
use dfs_proto::sign_in::Provider;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde_json::Value;

/// The longest token, as in AWS.
const TOKEN_BYTES_MAX: usize = 20_000;
/// The most keys of a provider. A token without a key id is tried with each.
const KEYS_MAX: usize = 32;
/// How far a provider's clock may be ahead.
const SKEW_MS: i64 = 60_000;

/// The public keys of a provider, each with its id.
pub(super) struct Keys(Vec<(Option<String>, DecodingKey)>);

impl Keys {
    /// Takes the signing keys of a JWK set, and skips all others. A published symmetric key would let
    /// anyone sign.
    pub(super) fn of(set: &Value) -> Keys {
        let signing_key = |json: &Value| {
            let jwk: Jwk = serde_json::from_value(json.clone()).ok()?;
            let is_excluded = matches!(jwk.algorithm, AlgorithmParameters::OctetKey(_))
                || jwk.common.public_key_use == Some(PublicKeyUse::Encryption);
            let key = DecodingKey::from_jwk(&jwk).ok().filter(|_| !is_excluded)?;
            Some((jwk.common.key_id, key))
        };
        let all = set["keys"].as_array().into_iter().flatten();
        Keys(all.filter_map(signing_key).take(KEYS_MAX).collect())
    }

    /// Returns the claims of a token; `None` if none of these keys has signed it.
    ///
    /// # Errors
    /// `denied` if it is malformed, unsigned, expired, or from another issuer or for another audience.
    pub(super) fn verify(
        &self,
        token: &str,
        issuer: &str,
        audiences: &[&str],
        now: WallTime,
    ) -> Result<Option<Claims>> {
        claimed_issuer(token)?;
        super::crypto::install();
        let header = jsonwebtoken::decode_header(token).ok();
        let is_symmetric =
            |alg| matches!(alg, Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512);
        let header = header.filter(|it| !is_symmetric(it.alg));
        let header = header.ok_or_else(|| invalid("it is not signed with a public key"))?;
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["iss", "aud", "sub"]);
        validation.set_issuer(&[issuer]);
        validation.set_audience(audiences);
        // The library would use this machine's clock instead of majority time.
        validation.validate_exp = false;
        let is_named = |id: &Option<String>| header.kid.is_none() || header.kid == *id;
        for (_, key) in self.0.iter().filter(|(id, _)| is_named(id)) {
            let error = match jsonwebtoken::decode::<Claims>(token, key, &validation) {
                Ok(data) => return ensure_current(data.claims, now).map(Some),
                Err(error) => error,
            };
            return Err(invalid(match error.kind() {
                ErrorKind::InvalidIssuer => "it is from another issuer",
                ErrorKind::InvalidAudience => "it is for another audience",
                ErrorKind::MissingRequiredClaim(_) => "it lacks `iss`, `aud` or `sub`",
                _ => continue,
            }));
        }
        Ok(None)
    }
}

/// Returns the issuer that a token names, without verifying anything. Safe on untrusted input.
///
/// # Errors
/// `denied` if it is no JWT.
pub fn claimed_issuer(token: &str) -> Result<String> {
    let issuer = || {
        let token = Some(token).filter(|it| it.len() <= TOKEN_BYTES_MAX)?;
        let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
        let claims: Value = serde_json::from_slice(&payload).ok()?;
        claims["iss"].as_str().map(str::to_owned)
    };
    issuer().ok_or_else(|| invalid("it is no JWT with an issuer"))
}

/// The fuzz target: reads bytes as a JWK set, as claims and as a token.
pub fn fuzz_token(bytes: &[u8], provider: &Provider) {
    let json = serde_json::from_slice(bytes).unwrap_or(Value::Null);
    if let Some(Ok(claimed)) = json.as_object().map(|it| claims::account(provider, it)) {
        assert!(claimed.account.name.is_ascii());
    }
    let encoded = URL_SAFE_NO_PAD.encode(bytes);
    for token in [
        &*String::from_utf8_lossy(bytes),
        &format!("{encoded}.{encoded}.AAAA"),
    ] {
        let verified = Keys::of(&json).verify(token, &provider.issuer, &["dfs"], WallTime(0));
        assert!(!matches!(verified, Ok(Some(_))));
    }
}

pub(super) fn invalid(why: &str) -> Error {
    Error::new(Code::Denied, format!("the token is not valid ({why})"))
        .hint("get a new one from a provider that `dfs sso ls` lists")
}

fn ensure_current(claims: Claims, now: WallTime) -> Result<Claims> {
    let is_ahead = |name| claims::time(&claims, name).is_some_and(|it| it.0 > now.0 + SKEW_MS);
    match claims::time(&claims, "exp") {
        None => Err(invalid("it has no expiry")),
        Some(expiry) if expiry <= now => Err(invalid("it has expired")),
        _ if is_ahead("nbf") || is_ahead("iat") => Err(invalid("it is dated in the future")),
        _ => Ok(claims),
    }
}
