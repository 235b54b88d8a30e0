//! Pure: the token of a download link, `ACCESS_KEY.ETAG.EXPIRES.SIGNATURE`.
//!
//! The signature covers the other fields and the path, and is keyed with the access key's secret.
//! So no node stores a link, any node verifies it, and it ends with its key.

use dfs_client::types::{DfsPath, ETag, WallTime};

/// Separates these signatures from every other use of a secret key.
const SIGNING_CONTEXT: &str = "dfs HTTP download link, version 1";

/// What a link allows: to read one version of one file as an access key, until a time.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SignedLink {
    pub(crate) access_key: String,
    pub(crate) etag: ETag,
    pub(crate) expires: WallTime,
}

/// The token of a request, before its signature is checked.
pub(crate) struct Token {
    link: SignedLink,
    signature: blake3::Hash,
}

impl SignedLink {
    /// Returns the token, which is not percent-encoded yet.
    pub(crate) fn sign(&self, path: &DfsPath, secret: &str) -> String {
        format!("{}.{}", self.fields(), self.signature(path, secret))
    }

    fn fields(&self) -> String {
        format!("{}.{}.{}", self.access_key, self.etag, self.expires.0)
    }

    fn signature(&self, path: &DfsPath, secret: &str) -> blake3::Hash {
        let key = blake3::derive_key(SIGNING_CONTEXT, secret.as_bytes());
        let message = format!("{}.{}", self.fields(), path.as_str());
        blake3::keyed_hash(&key, message.as_bytes())
    }
}

impl Token {
    pub(crate) fn parse(text: &str) -> Option<Token> {
        // The id of an imported key may contain dots.
        let [signature, expires, etag, access_key] = Vec::from_iter(text.rsplitn(4, '.'))[..]
        else {
            return None;
        };
        Some(Token {
            link: SignedLink {
                access_key: access_key.to_owned(),
                etag: ETag::parse(etag)?,
                expires: WallTime(expires.parse().ok()?),
            },
            signature: blake3::Hash::from_hex(signature).ok()?,
        })
    }

    /// Returns the key whose secret [`Token::verify`] needs.
    pub(crate) fn access_key(&self) -> &str {
        &self.link.access_key
    }

    /// Returns the version that may be read, if the token is for this path and has not expired.
    pub(crate) fn verify(&self, path: &DfsPath, secret: &str, now: WallTime) -> Option<ETag> {
        // Hashes are compared in constant time.
        let is_authentic = self.signature == self.link.signature(path, secret);
        (is_authentic && now < self.link.expires).then_some(self.link.etag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_holds_only_for_what_was_signed_and_until_it_expires() {
        let etag = ETag::parse("2-7").unwrap();
        let link = SignedLink {
            access_key: "KEY".into(),
            etag,
            expires: WallTime(100),
        };
        let token = link.sign(&DfsPath::parse("/a").unwrap(), "secret");
        let verify = |token: &str, path, secret, now| {
            Token::parse(token)?.verify(&DfsPath::parse(path).unwrap(), secret, WallTime(now))
        };
        assert_eq!(verify(&token, "/a", "secret", 99), Some(etag));
        assert_eq!(verify(&token, "/a", "secret", 100), None);
        assert_eq!(verify(&token, "/b", "secret", 99), None);
        assert_eq!(verify(&token, "/a", "other", 99), None);
        for (field, forged) in [("KEY.", "OTHER."), (".2-7.", ".1-7."), (".100.", ".900.")] {
            let forged = token.replace(field, forged);
            assert_eq!(verify(&forged, "/a", "secret", 99), None, "{forged}");
        }
        assert_eq!(verify("", "/a", "secret", 99), None);
    }
}
