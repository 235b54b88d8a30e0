//! Uploads from HTML forms (POST Object). A form is verified here, and then served as the PutObject
//! that it stands for, so every rule for a PUT holds for it too.
//!
//! - `parts`: splits the body into fields and a stream of the file.
//! - `fields`: `${filename}`, and the headers that fields stand for.
//! - `signature`, `policy`: who has signed the form, and what they allow.
//! - `success`: the status or the redirect that the form asks for.

mod fields;
mod parts;
mod policy;
mod signature;
mod success;

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use dfs_gateway_server::Peer;
use futures::TryStreamExt;
use http::header::{AUTHORIZATION, CONTENT_TYPE, EXPIRES};
use http::{Method, Request, Uri, request};
use http_body::Frame;
use http_body_util::StreamBody;
use s3s::path::S3Path;
use s3s::{HttpRequest, S3Result, s3_error};

use self::fields::Fields;
use self::parts::Parts;
use self::policy::Policy;
use self::signature::Signature;
use self::success::Success;
use super::exchange::Exchange;
use super::rewrite::{Planned, Verified};
use crate::body::FormFile;
use crate::context::url_of;
use crate::error::not_implemented;
use crate::key::percent_encoded;

/// The headers that describe the sender. All others describe the form, and not its file.
const SENDER_HEADERS: [&str; 6] = [
    "host",
    "origin",
    "referer",
    "user-agent",
    "x-forwarded-for",
    "x-forwarded-proto",
];

/// A form that has been read up to its file.
pub(crate) struct Form {
    head: request::Parts,
    fields: Fields,
    parts: Parts,
    /// The id of the access key whose signature is verified; `None`: the form counts as unsigned.
    signer: Option<String>,
    /// The sizes that the file may have.
    sizes: RangeInclusive<u64>,
}

impl Form {
    /// Reads the fields of an admitted request to `path`.
    pub(crate) async fn read(request: HttpRequest, path: Option<&S3Path>) -> S3Result<Form> {
        let (head, body) = request.into_parts();
        if head.uri.query().is_some_and(|query| !query.is_empty()) {
            return Err(not_implemented("a query in a POST of a multipart type"));
        }
        let Some(S3Path::Bucket { bucket }) = path else {
            return Err(s3_error!(
                MethodNotAllowed,
                "send a form to the URL of its bucket, with the key in the field `key`"
            ));
        };
        let mut names = head.headers.keys();
        if let Some(name) = names.find(|it| *it == AUTHORIZATION || is_instruction(it.as_str())) {
            return Err(s3_error!(
                InvalidArgument,
                "a form cannot have the header {name}; use its fields instead"
            ));
        }
        let content_type = head.headers.get(CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok());
        let mut parts = Parts::new(content_type.unwrap_or_default(), body)?;
        let (sent, filename) = parts.fields().await?;
        let fields = Fields::new(sent, &filename, bucket)?;
        fields.require("key")?;
        Ok(Form {
            head,
            fields,
            parts,
            signer: None,
            sizes: 0..=u64::MAX,
        })
    }

    /// Returns the id of the access key that the form claims to be signed with.
    pub(crate) fn claimed_key(&self) -> S3Result<Option<&str>> {
        Ok(Signature::of(&self.fields)?.map(|it| it.key_id))
    }

    /// Returns the token of the session that the form claims to be signed with.
    pub(crate) fn session_token(&self) -> Option<&str> {
        self.fields.get("x-amz-security-token")
    }

    /// Returns whether the form has a signature of version 2.
    pub(crate) fn is_version_2(&self) -> bool {
        matches!(Signature::of(&self.fields), Ok(Some(signature)) if signature.is_v2())
    }

    /// Checks the signature with the secret of the claimed key, and then the policy.
    pub(crate) fn verify(
        &mut self,
        secret: &str,
        exchange: &Exchange,
        now_seconds: i64,
    ) -> S3Result<()> {
        if let Some(signature) = Signature::of(&self.fields)? {
            let policy = signature.verify(secret)?.to_owned();
            let signer = signature.key_id.to_owned();
            exchange.authenticated();
            self.apply_policy(&policy, now_seconds)?;
            self.signer = Some(signer);
        }
        Ok(())
    }

    /// Checks the fields against a policy in base64, and takes its limits for the file.
    pub(super) fn apply_policy(&mut self, encoded: &str, now_seconds: i64) -> S3Result<()> {
        let policy = Policy::parse(encoded)?;
        policy.check(&self.fields, now_seconds)?;
        self.sizes = policy.sizes;
        Ok(())
    }

    /// Returns the PutObject that the form stands for, and what to make of its response.
    pub(crate) fn into_put(self, exchange: Arc<Exchange>) -> S3Result<(HttpRequest, Success)> {
        let Form { head, fields, .. } = self;
        let key = percent_encoded(fields.require("key")?);
        let uri = Uri::try_from(format!("/{}/{key}", fields.require("bucket")?));
        let uri = uri.map_err(|_| s3_error!(KeyTooLongError, "a key has at most 1,024 bytes"))?;
        let path = format!("{}/{key}", head.uri.path().trim_end_matches('/'));
        let peer = head.extensions.get::<Peer>();
        let url = peer.and_then(|peer| url_of(peer, &head.headers, &path));
        let success = Success::new(&fields, url.unwrap_or(path));

        let file = self.parts.file(self.sizes).map_ok(Frame::data);
        let file = file.map_err(move |error| {
            exchange.fail(exchange.take_failure().unwrap_or(error));
            io::Error::from(io::ErrorKind::InvalidData)
        });
        let mut put = Request::new(s3s::Body::http_body_unsync(StreamBody::new(file)));
        *put.method_mut() = Method::PUT;
        *put.uri_mut() = uri.clone();
        let mut headers = fields.to_headers()?;
        // s3s sees no host, so the path names the bucket. Nor does it see what it cannot parse.
        for (name, value) in &headers {
            if name != EXPIRES && value.to_str().is_ok() {
                put.headers_mut().insert(name, value.clone());
            }
        }
        for (name, value) in &head.headers {
            if SENDER_HEADERS.contains(&name.as_str()) {
                headers.append(name, value.clone());
            }
        }
        *put.extensions_mut() = head.extensions;
        put.extensions_mut().remove::<Planned>();
        put.extensions_mut().insert(FormFile);
        put.extensions_mut().insert(Verified {
            signer: self.signer,
            uri,
            headers,
            trailers: None,
        });
        Ok((put, success))
    }
}

/// Returns whether a header would change what a PUT does. The policy does not cover headers.
fn is_instruction(name: &str) -> bool {
    name.starts_with("if-")
        || name.starts_with("x-minio-")
        || (name.starts_with("x-amz-") && name != "x-amz-user-agent")
}
