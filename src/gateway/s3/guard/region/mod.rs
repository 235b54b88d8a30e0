//! Serves signatures for regions such as `RegionOne` or `s3.example.com`. s3s rejects a region with any
//! character but `a-z`, `0-9` and `-`, and a signature depends on its region.
//!
//! So a signature that is right for such a region is replaced by the same key's signature for
//! [`REGION`]. Nothing here rejects a request: a wrong signature stays, and s3s verifies whatever it gets.
//!
//! - `signer`: the two signatures of one text.
//! - `chunks`: the signatures within a body.

mod chunks;
mod signer;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use s3s::HttpRequest;

use super::query::Query;
use crate::body::Payload;
use signer::{Signers, sha256_hex};

/// The region that s3s sees instead.
const REGION: &str = "us-east-1";
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const CREDENTIAL: &str = "X-Amz-Credential";
const SIGNATURE: &str = "X-Amz-Signature";
/// The longest body whose hash is not stated, as in s3s.
const HASHED_BYTES_MAX: usize = 8 << 10;
/// What a canonical request encodes in its query, and in its path.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const ENCODED_IN_PATH: &AsciiSet = &ENCODED.remove(b'/');

/// An unverified signature of version 4 whose region s3s rejects.
pub(crate) struct RegionalSignature {
    pub(crate) key_id: String,
    /// `DATE/REGION/SERVICE/aws4_request` as it was signed, and with [`REGION`].
    scope: String,
    new_scope: String,
    time: String,
    /// The names of the signed headers, separated by `;`.
    signed_headers: String,
    tag: String,
    is_in_url: bool,
}

impl RegionalSignature {
    /// Returns `None` for a request with any other signature, or none.
    pub(crate) fn of(headers: &HeaderMap, uri: &Uri) -> Option<RegionalSignature> {
        if let Some(header) = headers.get(AUTHORIZATION) {
            let fields = header.to_str().ok()?.strip_prefix(ALGORITHM)?.split(',');
            let field = |name: &str| fields.clone().find_map(|it| it.trim().strip_prefix(name));
            let time = headers.get("x-amz-date")?.to_str().ok()?;
            let credential = field("Credential=")?;
            return Self::new(
                credential,
                time,
                field("SignedHeaders=")?,
                field("Signature=")?,
                false,
            );
        }
        let query = Query::of(uri);
        let credential = query.get(CREDENTIAL)?;
        let signed_headers = query.get("X-Amz-SignedHeaders")?;
        Self::new(
            credential,
            query.get("X-Amz-Date")?,
            signed_headers,
            query.get(SIGNATURE)?,
            true,
        )
    }

    fn new(
        credential: &str,
        time: &str,
        signed_headers: &str,
        tag: &str,
        is_in_url: bool,
    ) -> Option<RegionalSignature> {
        let (key_id, scope) = credential.split_once('/')?;
        let (date, rest) = scope.split_once('/')?;
        let (region, rest) = rest.split_once('/')?;
        let is_accepted = region
            .bytes()
            .all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        (!is_accepted).then(|| RegionalSignature {
            key_id: key_id.to_owned(),
            scope: scope.to_owned(),
            new_scope: format!("{date}/{REGION}/{rest}"),
            time: time.to_owned(),
            signed_headers: signed_headers.to_owned(),
            tag: tag.to_owned(),
            is_in_url,
        })
    }

    /// Signs the request for [`REGION`], if the secret has made this signature for it.
    pub(crate) async fn replace(&self, request: &mut HttpRequest, secret: &str) -> Option<()> {
        let payload = self.payload_hash(request).await?;
        let signers = Signers::new(secret, &self.time, &self.scope, &self.new_scope);
        let credential = format!("{}/{}", self.key_id, self.new_scope);
        let uri = request.uri().clone();
        let query = Query::of(&uri);
        let mut pairs = Vec::from_iter(query.pairs().filter(|(name, _)| *name != SIGNATURE));
        // Some clients sign the path as they send it.
        let decoded = Vec::from_iter(percent_decode_str(uri.path()));
        let encoded = percent_encode(&decoded, ENCODED_IN_PATH).to_string();
        let path = [encoded.as_str(), uri.path()].into_iter().find(|path| {
            let hash = self.hash(request, path, &canonical_query(&pairs), &payload);
            hash.is_some_and(|it| signers.sent.verifies(ALGORITHM, &it, self.tag.as_bytes()))
        })?;

        for (name, value) in &mut pairs {
            if self.is_in_url && *name == CREDENTIAL {
                *value = &credential;
            }
        }
        let query = canonical_query(&pairs);
        let tag = signers
            .new
            .sign(ALGORITHM, &self.hash(request, path, &query, &payload)?);
        if self.is_in_url {
            *request.uri_mut() = format!("{}?{query}&{SIGNATURE}={tag}", uri.path())
                .parse()
                .ok()?;
            return Some(());
        }
        let names = &self.signed_headers;
        let header =
            format!("{ALGORITHM} Credential={credential}, SignedHeaders={names}, Signature={tag}");
        request
            .headers_mut()
            .insert(AUTHORIZATION, HeaderValue::try_from(header).ok()?);
        if Payload::of(request.headers()) == Payload::SignedChunks {
            let body = std::mem::take(request.body_mut());
            *request.body_mut() = chunks::sign_again(body, signers, self.tag.clone(), tag);
        }
        Some(())
    }

    /// Returns what stands for the body in the canonical request. Clients of STS do not state it.
    async fn payload_hash(&self, request: &mut HttpRequest) -> Option<String> {
        if self.is_in_url {
            return Some("UNSIGNED-PAYLOAD".to_owned());
        }
        if let Some(stated) = request.headers().get("x-amz-content-sha256") {
            return stated.to_str().ok().map(str::to_owned);
        }
        let body = request.body_mut().store_all_limited(HASHED_BYTES_MAX).await;
        Some(sha256_hex(&body.ok()?))
    }

    /// Returns the hash of the canonical request.
    fn hash(
        &self,
        request: &HttpRequest,
        path: &str,
        query: &str,
        payload: &str,
    ) -> Option<String> {
        let headers = request.headers();
        let mut names = Vec::from_iter(self.signed_headers.split(';'));
        names.sort_unstable();
        // A repeated name would multiply its value.
        names.dedup();
        let mut lines = String::new();
        for name in &names {
            let mut values = Vec::new();
            for value in headers.get_all(*name) {
                let words = str::from_utf8(value.as_bytes()).ok()?.split_whitespace();
                values.push(Vec::from_iter(words).join(" "));
            }
            lines += &format!("{name}:{}\n", values.join(","));
        }
        let parts = [
            request.method().as_str(),
            path,
            query,
            &lines,
            &names.join(";"),
            payload,
        ];
        Some(sha256_hex(parts.join("\n").as_bytes()))
    }
}

fn canonical_query(pairs: &[(&str, &str)]) -> String {
    let encode = |text: &str| percent_encode(text.as_bytes(), ENCODED).to_string();
    let mut pairs = Vec::from_iter(
        pairs
            .iter()
            .map(|(name, value)| (encode(name), encode(value))),
    );
    pairs.sort_unstable();
    Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}"))).join("&")
}
