//! The calls that s3s makes while it prepares a request.

use std::sync::Arc;

use async_trait::async_trait;
use dfs_client::Code;
use dfs_client::types::DfsPath;
use dfs_gateway_server::{Key as AccessKey, Peer};
use http::HeaderValue;
use http::header::CONTENT_LENGTH;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::host::{S3Host, VirtualHost};
use s3s::{S3Result, s3_error};

use super::authorize::authorize;
use super::exchange::Exchange;
use super::rewrite::Verified;
use super::{operations, xml};
use crate::access;
use crate::acl;
use crate::context::{Context, Shared};
use crate::error::by_code;

/// Supplies the secret of an access key, and gives each admitted request its [`Context`]. The node
/// that serves a path checks the permissions.
#[derive(Clone)]
pub(crate) struct Access(pub(crate) Arc<Shared>);

impl Access {
    pub(crate) async fn key(&self, id: &str) -> S3Result<Arc<AccessKey>> {
        let key = self.0.gateway.key(id).await;
        key.map_err(|error| match error.code {
            Code::Denied | Code::NotFound | Code::Usage => s3_error!(
                InvalidAccessKeyId,
                "the access key is unknown, expired or removed; `dfs key create` makes one"
            ),
            _ => by_code(&error),
        })
    }
}

#[async_trait]
impl S3Auth for Access {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        Ok(self.key(id).await?.secret().into())
    }
}

#[async_trait]
impl S3Access for Access {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        let exchange = request.extensions_mut().get::<Arc<Exchange>>().cloned();
        let exchange = exchange.ok_or_else(|| s3_error!(InternalError, "no request id"))?;
        let peer = request.extensions_mut().get::<Peer>().cloned();
        let peer = peer.ok_or_else(|| s3_error!(InternalError, "no connection"))?;
        let verified = request.extensions_mut().get::<Verified>().cloned();
        let (signer, uri, headers) = match &verified {
            Some(first) => (first.signer.as_ref(), &first.uri, &first.headers),
            None => {
                let signer = request.credentials().map(|it| &it.access_key);
                (signer, request.uri(), request.headers())
            }
        };
        let operation = request.s3_op().name();
        exchange.operation.get_or_init(|| operation.to_owned());
        let signer = match signer {
            Some(id) => {
                exchange.authenticated();
                Some(self.key(id).await?)
            }
            None if request.method().is_safe() => None,
            None => acl::require_public_writes(&self.0).map(|()| None)?,
        };
        let cx = authorize(
            &self.0,
            signer,
            peer,
            operation,
            request.s3_path(),
            uri,
            headers,
        )
        .await?;
        operations::check(operation, request.method(), uri, headers)?;
        if let Some(expected) = headers.get("x-amz-expected-bucket-owner")
            && let Some(bucket) = request.s3_path().get_bucket_name()
        {
            require_owner(&cx, &cx.bucket(bucket)?, expected).await?;
        }
        if let Some(expected) = headers.get("x-amz-source-expected-bucket-owner") {
            let (reader, source, _) = access::source(&cx, headers).await?;
            require_owner(&reader, &source.bucket, expected).await?;
        }
        exchange.admitted(&cx.access_key);
        if operation == "CreateBucket" || xml::outline(operation).is_some() {
            exchange.keep_copy();
        }
        if !request.method().is_safe() && !matches!(operation, "PutObject" | "UploadPart") {
            let length = request.headers().get(CONTENT_LENGTH);
            let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
            exchange.reserve(length.unwrap_or(0)).await?;
        }
        request.extensions_mut().insert(cx);
        Ok(())
    }
}

/// Fails with 403 unless a bucket's owner has the expected uid.
async fn require_owner(cx: &Context, bucket: &DfsPath, expected: &HeaderValue) -> S3Result<()> {
    if *expected == cx.bucket_owner(bucket).await?.0.to_string() {
        return Ok(());
    }
    Err(s3_error!(
        AccessDenied,
        "{bucket}: the bucket does not belong to the expected owner; GetBucketAcl shows its owner"
    ))
}

/// The domains below which a host name is a bucket. Any other host name is the node's own, and the
/// bucket is then in the path.
pub(crate) struct Domains(Vec<String>);

impl Domains {
    pub(crate) fn new(domains: &[String]) -> Domains {
        Domains(domains.iter().map(|name| name.to_lowercase()).collect())
    }

    /// Returns the bucket and the key of a request that s3s has not seen yet, if they are valid.
    pub(crate) fn path_of<B>(&self, request: &http::Request<B>) -> Option<s3s::path::S3Path> {
        let host = request.headers().get("host");
        let bucket = host.and_then(|host| self.bucket_in(host.to_str().ok()?));
        let path = percent_encoding::percent_decode_str(request.uri().path());
        s3s::path::parse_virtual_hosted_style(bucket.as_deref(), &path.decode_utf8().ok()?).ok()
    }

    fn bucket_in(&self, host: &str) -> Option<String> {
        let name = host.split(':').next()?.to_lowercase();
        if self.0.contains(&name) {
            return None;
        }
        let before = |domain: &String| name.strip_suffix(domain.as_str())?.strip_suffix('.');
        let buckets = self.0.iter().filter_map(before);
        buckets.min_by_key(|bucket| bucket.len()).map(str::to_owned)
    }
}

impl S3Host for Domains {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(match self.bucket_in(host) {
            Some(bucket) => VirtualHost::new(host).with_bucket(bucket),
            None => VirtualHost::new(host),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_below_a_domain_is_a_bucket() {
        let domains = Domains::new(&["example".into(), "S3.example".into()]);
        let bucket = |host| domains.bucket_in(host);
        assert_eq!(bucket("a.b.s3.example:9000").as_deref(), Some("a.b"));
        assert_eq!(bucket("s3.example:9000"), None);
        assert_eq!(bucket("node1:9000"), None);
        assert_eq!(bucket("myexample"), None);
    }
}
