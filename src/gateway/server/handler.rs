//! The function that turns a request into a response, and the CORS rules around it.

use crate::body::RequestBody;
use crate::bucket::cors::Cors;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body::Body;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use std::sync::Arc;

type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub(crate) type Reply = Response<UnsyncBoxBody<Bytes, BoxError>>;

/// Responds to requests. If the client vanishes, the future of a read is dropped. That of a change
/// runs on, so that it can release what it has reserved; the long calls of its
/// [`Key::client`](crate::Key::client) fail.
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

    /// Applies the same CORS rules to all requests, and responds to their preflights.
    pub fn with_cors(self, cors: Cors) -> Handler {
        if cors.rules.is_empty() {
            return self;
        }
        Handler(Arc::new(move |request| {
            let decision = cors.decide(request.method(), request.headers());
            let responding = (!decision.is_preflight).then(|| self.call(request));
            Box::pin(async move {
                let mut reply = match responding {
                    Some(responding) => responding.await,
                    None => Reply::default(),
                };
                decision.add_to(reply.headers_mut());
                reply
            })
        }))
    }

    pub(crate) fn call(&self, request: Request<RequestBody>) -> BoxFuture<'static, Reply> {
        (self.0)(request)
    }
}
