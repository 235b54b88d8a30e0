//! Pure: the signature of a form, which covers its policy. s3s verifies one only while it reads the
//! whole file into memory.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::hmac;
use s3s::{S3Result, s3_error};

use super::fields::{Fields, invalid};
use crate::guard::signature::signing_key;

/// A signature that is not verified yet.
pub(super) struct Signature<'a> {
    pub(super) key_id: &'a str,
    /// `DATE/REGION/s3/aws4_request`; `None`: the signature has version 2.
    scope: Option<&'a str>,
    policy: &'a str,
    tag: &'a str,
}

impl<'a> Signature<'a> {
    /// Returns `None` for a form without any field of a signature.
    pub(super) fn of(fields: &'a Fields) -> S3Result<Option<Signature<'a>>> {
        let has = |name| fields.get(name).is_some();
        let is_v2 = has("awsaccesskeyid") || has("signature");
        let is_v4 = has("x-amz-credential") || has("x-amz-signature");
        let (key_id, scope, tag) = match (is_v2, is_v4) {
            (false, false) if !has("policy") => return Ok(None),
            (true, true) => return Err(invalid("signature", "is a second signature; send one")),
            (true, false) => (fields.require("awsaccesskeyid")?, None, "signature"),
            (false, _) => {
                let (key_id, scope) = credential(fields)?;
                (key_id, Some(scope), "x-amz-signature")
            }
        };
        Ok(Some(Signature {
            key_id,
            scope,
            policy: fields.require("policy")?,
            tag: fields.require(tag)?,
        }))
    }

    pub(super) fn is_v2(&self) -> bool {
        self.scope.is_none()
    }

    /// Returns the policy, if this secret has signed it.
    pub(super) fn verify(&self, secret: &str) -> S3Result<&'a str> {
        let (key, tag) = match self.scope {
            None => (
                hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes()),
                BASE64.decode(self.tag).ok(),
            ),
            Some(scope) => (
                signing_key(secret, scope),
                hex_simd::decode_to_vec(self.tag).ok(),
            ),
        };
        match hmac::verify(&key, self.policy.as_bytes(), &tag.unwrap_or_default()) {
            Ok(()) => Ok(self.policy),
            Err(_) => Err(s3_error!(
                SignatureDoesNotMatch,
                "the form's signature does not match its policy; check the secret key"
            )),
        }
    }
}

/// Returns the access key's id and the scope of a signature of version 4.
fn credential(fields: &Fields) -> S3Result<(&str, &str)> {
    if fields.require("x-amz-algorithm")? != "AWS4-HMAC-SHA256" {
        return Err(invalid("x-amz-algorithm", "must be AWS4-HMAC-SHA256"));
    }
    let day = fields.require("x-amz-date")?.get(..8);
    let text = fields.require("x-amz-credential")?;
    let (key_id, scope) = text.split_once('/').unwrap_or_default();
    match Vec::from_iter(scope.splitn(4, '/'))[..] {
        [date, _, "s3", "aws4_request"] if Some(date) == day => Ok((key_id, scope)),
        _ => Err(invalid(
            "x-amz-credential",
            "must be KEY/DATE/REGION/s3/aws4_request, with the day of x-amz-date",
        )),
    }
}
