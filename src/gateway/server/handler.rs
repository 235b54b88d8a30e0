//! The function that turns a request into a response, and the CORS rules around it.

use crate::body::RequestBody;
use bytes::Bytes;
use dfs_client::{Code, Error, Result};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response};
use http_body::Body;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tower::{Layer, ServiceExt, service_fn};
use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, Any, CorsLayer};

/// How long a browser may cache the response to a preflight request.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);

type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub(crate) type Reply = Response<UnsyncBoxBody<Bytes, BoxError>>;

/// The other end of a connection. Every request has it as an extension.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The client's address, or that of its proxy.
    pub remote: SocketAddr,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    /// Cancelled once the connection has ended.
    pub closed: CancellationToken,
}

impl Peer {
    /// Fails with `interrupted` once the connection has ended.
    pub fn ensure_connected(&self) -> Result<()> {
        if self.closed.is_cancelled() {
            return Err(disconnected());
        }
        Ok(())
    }

    /// Runs long work that leaves nothing behind if it is dropped. Drops it and fails with
    /// `interrupted` once the connection has ended.
    pub async fn while_connected<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let done = self.closed.run_until_cancelled(Box::pin(work)).await;
        done.ok_or_else(disconnected)
    }
}

fn disconnected() -> Error {
    Error::new(Code::Interrupted, "the client has closed the connection")
}

/// Responds to requests. If the client vanishes, the future of a read is dropped. That of a change
/// runs on, so that it can release what it has reserved; it stops its long steps through [`Peer`].
#[derive(Clone)]
pub struct Handler(Arc<dyn Fn(Request<RequestBody>) -> BoxFuture<'static, Reply> + Send + Sync>);

impl Handler {
    /// Wraps a function. If the body of a response fails, the connection is closed.
    pub fn new<F, R, B>(respond: F) -> Handler
    where
        F: Fn(Request<RequestBody>) -> R + Send + Sync + 'static,
        R: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let boxed = |body: B| body.map_err(Into::<BoxError>::into).boxed_unsync();
        Handler(Arc::new(move |request| {
            let responding = respond(request);
            responding.map(move |response| response.map(boxed)).boxed()
        }))
    }

    /// Lets web pages of these origins send any request and read any header; `*` stands for all
    /// origins. That grants nothing by itself, because a browser never adds an access key on its own.
    ///
    /// # Errors
    /// `usage` if an origin cannot be the value of a header.
    pub fn with_cors(self, origins: &[String]) -> Result<Handler> {
        if origins.is_empty() {
            return Ok(self);
        }
        let parse = |origin: &String| {
            let value = HeaderValue::from_str(origin);
            value.map_err(|_| Error::usage(format!("bad origin {origin:?}")))
        };
        let allowed = if origins.iter().any(|origin| origin == "*") {
            AllowOrigin::any()
        } else {
            AllowOrigin::list(origins.iter().map(parse).collect::<Result<Vec<_>>>()?)
        };
        let cors = CorsLayer::new()
            .allow_origin(allowed)
            .allow_methods(AllowMethods::mirror_request())
            .allow_headers(AllowHeaders::mirror_request())
            .expose_headers(Any)
            .max_age(PREFLIGHT_MAX_AGE);
        let inner = service_fn(move |request| self.call(request).map(Ok::<_, Infallible>));
        let service = cors.layer(inner);
        Ok(Handler(Arc::new(move |request| {
            let responding = service.clone().oneshot(request);
            responding.map(|Ok(reply)| reply).boxed()
        })))
    }

    pub(crate) fn call(&self, request: Request<RequestBody>) -> BoxFuture<'static, Reply> {
        (self.0)(request)
    }
}
