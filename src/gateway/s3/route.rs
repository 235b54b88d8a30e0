//! The requests that s3s has no operation for. It verifies their signatures, and then hands them to this
//! route.

use std::sync::Arc;

use async_trait::async_trait;
use dfs_gateway_server::Peer;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Extensions, HeaderMap, HeaderValue, Method, Request, Uri};
use s3s::path::S3Path;
use s3s::route::S3Route;
use s3s::{Body, S3Request, S3Response, S3Result, s3_error};

use crate::context::not_public;
use crate::error::not_implemented;
use crate::guard::{self, Access, Domains, Exchange, SecondPass};
use crate::{bucket, sts};

/// Marks a request for [`Route`].
#[derive(Clone)]
pub(crate) enum Extension {
    Sts,
    /// ListenBucketNotification, on this bucket; `None`: on all.
    Listen(Option<String>),
}

impl Extension {
    /// Returns `None` for a request of S3 itself.
    pub(crate) fn of<B>(request: &Request<B>, domains: &Domains) -> Option<Extension> {
        let query = request.uri().query().unwrap_or_default();
        let has_events = || query.split('&').any(|pair| pair.starts_with("events="));
        let is_sts = request.method() == Method::POST
            && request.uri().path() == "/"
            && !guard::is_form(request.method(), request.headers());
        let is_listener = request.method() == Method::GET && has_events();
        match (is_sts || is_listener).then(|| domains.path_of(request))?? {
            S3Path::Root if is_sts => Some(Extension::Sts),
            path @ (S3Path::Root | S3Path::Bucket { .. }) if is_listener => {
                Some(Extension::Listen(path.get_bucket_name().map(str::to_owned)))
            }
            _ => None,
        }
    }
}

/// s3s takes one route, so this also leads to the second pass.
pub(crate) struct Route {
    pub(crate) access: Access,
    pub(crate) second_pass: SecondPass,
}

#[async_trait]
impl S3Route for Route {
    fn is_match(
        &self,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        extensions: &mut Extensions,
    ) -> bool {
        extensions.get::<Extension>().is_some()
            || self.second_pass.is_match(method, uri, headers, extensions)
    }

    /// Each handler decides whether it needs a signature.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, mut request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let Some(extension) = request.extensions.remove::<Extension>() else {
            return self.second_pass.call(request).await;
        };
        let extensions = &request.extensions;
        let (Some(peer), Some(exchange)) = (
            extensions.get::<Peer>().cloned(),
            extensions.get::<Arc<Exchange>>().cloned(),
        ) else {
            return Err(s3_error!(
                InternalError,
                "the request has not passed the guard"
            ));
        };
        let mut key = None;
        if let Some(credentials) = &request.credentials {
            exchange.authenticated();
            key = Some(self.access.key(&credentials.access_key).await?);
        }
        // The holder of a presigned URL could add to it what makes it one of these requests.
        let authorization = request.headers.get(AUTHORIZATION);
        let key =
            key.filter(|_| authorization.is_some_and(|it| it.as_bytes().starts_with(b"AWS4-")));
        let (body, media_type) = match extension {
            Extension::Sts => {
                let served = sts::serve(&self.access.0, key, &peer, &exchange.id, &mut request);
                let (action, xml) = served.await?;
                exchange.operation.get_or_init(|| action);
                (xml.into(), "text/xml")
            }
            Extension::Listen(name) => {
                exchange
                    .operation
                    .get_or_init(|| "ListenBucketNotification".to_owned());
                let Some(name) = name else {
                    return Err(not_implemented("listening to all buckets"));
                };
                let path = S3Path::bucket(&name);
                let admitted = self.access.admit_listener(
                    key.ok_or_else(not_public)?,
                    peer,
                    &path,
                    &request.uri,
                    &request.headers,
                    &exchange,
                );
                (
                    bucket::listen(admitted.await?, &name, &request.uri).await?,
                    "text/event-stream",
                )
            }
        };
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(media_type))]);
        Ok(S3Response::with_headers(body, headers))
    }
}
