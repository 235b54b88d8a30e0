//! The calls that s3s makes while it prepares a request.

use std::sync::Arc;

use async_trait::async_trait;
use dfs_client::access::Action;
use dfs_client::types::{DfsPath, PolicyAction};
use dfs_client::{AccessReason, Code, RequestContext, key_id};
use dfs_gateway_server::{Key as AccessKey, Peer};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::host::{S3Host, VirtualHost};
use s3s::path::S3Path;
use s3s::{S3Result, s3_error};

use super::exchange::Exchange;
use super::facts::{action_of, facts_of};
use super::rewrite::Verified;
use super::{anonymous, operations, xml};
use crate::acl;
use crate::context::{Context, Shared, not_public};
use crate::error::{by_code, custom, not_implemented};
use crate::headers::encryption;

/// Supplies the secret of an access key, and gives each admitted request its [`Context`]. The node
/// that serves a path checks the permissions.
#[derive(Clone)]
pub(crate) struct Access(pub(crate) Arc<Shared>);

tokio::task_local! {
    /// The session of the request that s3s is serving. s3s asks for a secret by the id alone.
    static SESSION: Option<Arc<AccessKey>>;
}

/// A request without its body.
struct Head<'a> {
    operation: &'a str,
    method: &'a Method,
    path: &'a S3Path,
    uri: &'a Uri,
    headers: &'a HeaderMap,
}

impl Access {
    /// Runs the handling of a request that claims to be signed with this id, and has this token.
    pub(crate) async fn with_session<T>(
        &self,
        id: Option<&str>,
        token: Option<&str>,
        handling: impl Future<Output = S3Result<T>>,
    ) -> S3Result<T> {
        let session = match (id, token.filter(|it| !it.is_empty())) {
            (Some(id), token) if key_id::is_session(id) => {
                let reference = key_id::session_reference(id, token.unwrap_or_default());
                let found = self.0.gateway.key(&reference).await;
                Some(found.map_err(|error| match error.code {
                    Code::Denied if !error.is(AccessReason::SessionExpired.into()) => {
                        // The cause may name the key or the user, and the signature is not verified yet.
                        let why = "the session token is missing or not valid, or the credential that it comes from has ended";
                        custom("InvalidToken", StatusCode::FORBIDDEN, why)
                    }
                    _ => by_code(&error),
                })?)
            }
            (Some(_), Some(_)) => {
                let why = "this access key has no session token; unset AWS_SESSION_TOKEN";
                return Err(custom("InvalidToken", StatusCode::FORBIDDEN, why));
            }
            _ => None,
        };
        SESSION.scope(session, handling).await
    }

    /// Returns the context of a signed request for MinIO's ListenBucketNotification.
    pub(crate) async fn admit_listener(
        &self,
        key: Arc<AccessKey>,
        peer: Peer,
        path: &S3Path,
        uri: &Uri,
        headers: &HeaderMap,
        exchange: &Exchange,
    ) -> S3Result<Context> {
        let head = Head {
            operation: "ListenBucketNotification",
            method: &Method::GET,
            path,
            uri,
            headers,
        };
        self.admit(Some(key), peer, head, exchange).await
    }

    /// Returns an access key, or the session of [`Access::with_session`].
    pub(crate) async fn key(&self, id: &str) -> S3Result<Arc<AccessKey>> {
        if let Ok(Some(session)) = SESSION.try_with(|it| it.clone().filter(|it| it.id() == id)) {
            return Ok(session);
        }
        // In a signature of version 2, an id can have a `/` and so look like the reference of a session.
        let key = self
            .0
            .gateway
            .key(if key_id::is_valid(id) { id } else { "" })
            .await;
        key.map_err(|error| match error.code {
            Code::Denied | Code::NotFound | Code::Usage => s3_error!(
                InvalidAccessKeyId,
                "the access key is unknown, expired or removed; `dfs key create` makes one"
            ),
            _ => by_code(&error),
        })
    }

    /// Returns the context of a request that asks only for what is implemented.
    async fn admit(
        &self,
        access_key: Option<Arc<AccessKey>>,
        peer: Peer,
        head: Head<'_>,
        exchange: &Exchange,
    ) -> S3Result<Context> {
        let Head {
            operation,
            method,
            path,
            uri,
            headers,
        } = head;
        let gateway = &self.0.gateway;
        let Some(action) = action_of(operation) else {
            return Err(access_key.map_or_else(not_public, |_| not_implemented(operation)));
        };
        let client = match &access_key {
            Some(key) => key.client(&peer),
            None => gateway.anonymous_client(&peer),
        };
        let mut cx = Context {
            access_key,
            client: client.with_context(RequestContext {
                facts: Some(facts_of(operation, &peer, uri, headers)),
                ..RequestContext::default()
            }),
            action,
            lifecycle: None,
            enforced_owner: None,
            peer,
            shared: self.0.clone(),
        };
        if cx.access_key.is_none() {
            Box::pin(anonymous::precheck(&cx, method, path, uri)).await?;
        }
        let Some(name) = path.get_bucket_name() else {
            return operations::check(operation, method, uri, headers).map(|()| cx);
        };
        let bucket = cx.bucket(name)?;
        let config = self.0.config(&bucket).await?;
        if config.owner.is_some() {
            exchange
                .bucket
                .get_or_init(|| gateway.metrics().buckets().meter(name));
        }
        cx.lifecycle.clone_from(&config.lifecycle);
        cx.enforced_owner = config.owner.filter(|_| config.is_owner_enforced);
        let is_declared = encryption::is_declared(gateway);
        let mut fits = encryption::check(operation, headers, config.is_encrypted, is_declared);
        if config.is_owner_enforced
            && action == PolicyAction::PutObject
            && acl::is_asked_for(headers)
        {
            fits = fits.and(Err(acl::disabled()));
        }
        if let Err(error) = fits {
            // A denial comes first, because this error may describe the bucket.
            if let (PolicyAction::PutObject, Some(key)) = (action, path.get_object_key()) {
                Box::pin(cx.precheck(&cx.key(name, key)?, &[Action::Create])).await?;
            }
            return Err(error);
        }
        operations::check(operation, method, uri, headers)?;
        if let Some(expected) = headers.get("x-amz-expected-bucket-owner") {
            require_owner(&cx, &bucket, expected).await?;
        }
        if let Some(expected) = headers.get("x-amz-source-expected-bucket-owner") {
            let (reader, source, _) = cx.source(headers).await?;
            require_owner(&reader, &source.bucket, expected).await?;
        }
        Ok(cx)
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
        let is_anonymous = signer.is_none();
        let head = Head {
            operation,
            method: request.method(),
            path: request.s3_path(),
            uri,
            headers,
        };
        let cx = match self.admit(signer, peer, head, &exchange).await {
            Err(error) if is_anonymous => return Err(anonymous::conceal(error)),
            admitted => admitted?,
        };
        exchange.admitted(cx.access_key.as_ref());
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
    pub(crate) fn path_of<B>(&self, request: &http::Request<B>) -> Option<S3Path> {
        let bucket = self.bucket_in_host(request.headers());
        let path = percent_encoding::percent_decode_str(request.uri().path());
        s3s::path::parse_virtual_hosted_style(bucket.as_deref(), &path.decode_utf8().ok()?).ok()
    }

    pub(crate) fn bucket_in_host(&self, headers: &HeaderMap) -> Option<String> {
        self.bucket_in(headers.get("host")?.to_str().ok()?)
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
