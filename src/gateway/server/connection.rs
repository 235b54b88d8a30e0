//! Serves the requests of one connection.

use crate::body::RequestBody;
use crate::handler::{Handler, Reply};
use crate::metrics::Meter;
use crate::pace::ClientSocket;
use crate::peer::Peer;
use crate::request_id::{BodyInSpan, RequestId};
use crate::work::Work;
use dfs_client::Env;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{CONNECTION, EXPECT};
use http::{HeaderValue, Request};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

/// The limit of a request's line and headers, and the size of a connection's read buffer. S3 allows
/// 8 KiB; a path of 4 KiB may take 12 KiB once it is encoded.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// Each item of S3 user metadata is a header.
const HEADERS_MAX: usize = 256;
/// The time from the end of one request to the end of the next one's headers. It exceeds the 60 s
/// after which common load balancers close an idle connection, so that they close it first.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the rest of a rejected request is read after the response. Closing at once would reset
/// the connection, and a client that is still sending would never see the response.
const LINGER_MAX: Duration = Duration::from_secs(10);
/// How often a running request's client and key are checked. Nodes learn of a removed key as often.
const SUPERVISION_INTERVAL: Duration = Duration::from_secs(1);

/// One connection. It lives until its socket is closed and its last handler has returned.
pub(crate) struct Connection {
    pub(crate) env: Env,
    pub(crate) handler: Handler,
    pub(crate) meter: Arc<Meter>,
    pub(crate) remote: SocketAddr,
    pub(crate) is_tls: bool,
    /// The work of the latest request.
    pub(crate) current: Mutex<Weak<Work>>,
    /// Once cancelled, the connection ends as soon as it has no request in flight.
    pub(crate) closing: CancellationToken,
    /// The client may still be sending a request that has been responded to.
    pub(crate) has_unread_bytes: AtomicBool,
    /// Counts this connection against the listener's limit.
    pub(crate) _permit: OwnedSemaphorePermit,
}

impl Connection {
    /// Serves requests until the connection ends.
    pub(crate) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
        self,
        socket: S,
        has_hung_up: fn(&S) -> bool,
        tls: Option<TlsAcceptor>,
    ) {
        let socket = Mutex::new(socket);
        let this = Arc::new(self);
        tokio::select! {
            biased;
            () = this.serve_socket(ClientSocket::new(&socket, this.meter.clone()), tls) => {}
            () = this.supervise(|| has_hung_up(&socket.lock())) => {}
        }
    }

    /// Cancels the work of each request whose client or key has gone. Returns if a read should be
    /// dropped. hyper notices a closed connection itself, but only if no unread byte precedes its end.
    async fn supervise(&self, has_hung_up: impl Fn() -> bool) {
        loop {
            tokio::time::sleep(SUPERVISION_INTERVAL).await;
            let Some(work) = self.current.lock().upgrade() else {
                continue;
            };
            if !has_hung_up() {
                work.check_credential().await;
            } else if work.is_change {
                work.abandon();
            } else {
                return;
            }
        }
    }

    async fn serve_socket(
        self: &Arc<Self>,
        socket: impl AsyncRead + AsyncWrite + Unpin,
        tls: Option<TlsAcceptor>,
    ) {
        let Some(tls) = tls else {
            return self.serve_http(socket).await;
        };
        let handshake = Box::pin(timeout(HANDSHAKE_TIMEOUT, tls.accept(socket)));
        let remote = self.remote;
        match self.closing.run_until_cancelled(handshake).await {
            Some(Ok(Ok(socket))) => Box::pin(self.serve_http(socket)).await,
            Some(Ok(Err(error))) => tracing::debug!(%remote, %error, "the TLS handshake failed"),
            Some(Err(_)) | None => tracing::debug!(%remote, "the TLS handshake took too long"),
        }
    }

    async fn serve_http(self: &Arc<Self>, mut socket: impl AsyncRead + AsyncWrite + Unpin) {
        let this = self.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let work = Arc::new(Work::new(!request.method().is_safe()));
            *this.current.lock() = Arc::downgrade(&work);
            RunToEnd {
                connection: this.clone(),
                response: Some(this.clone().respond(request, work.clone()).boxed()),
                work,
            }
        });
        let served = {
            let http = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(IDLE_TIMEOUT)
                .max_buf_size(HEAD_BYTES_MAX)
                .max_headers(HEADERS_MAX)
                .serve_connection(TokioIo::new(&mut socket), service);
            let mut http = pin!(http);
            tokio::select! {
                biased;
                served = &mut http => served,
                () = self.closing.cancelled() => {
                    http.as_mut().graceful_shutdown();
                    http.await
                }
            }
        };
        if let Err(error) = &served {
            tracing::debug!(remote = %self.remote, %error, "an HTTP connection failed");
        }
        let is_malformed = served.is_err_and(|error| error.is_parse());
        if is_malformed || self.has_unread_bytes.load(Ordering::Relaxed) {
            let linger = timeout(LINGER_MAX, async {
                // It fails if the socket is already shut down.
                let _ = socket.shutdown().await;
                tokio::io::copy(&mut socket, &mut tokio::io::sink()).await
            });
            // The socket is closed next, however this ends.
            let _ = self.closing.run_until_cancelled(linger).await;
        }
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>, work: Arc<Work>) -> Reply {
        let (mut head, incoming) = request.into_parts();
        head.extensions.insert(Peer {
            remote: self.remote,
            is_tls: self.is_tls,
            work: work.clone(),
            closing: self.closing.clone(),
        });
        let id = RequestId::next(&self.env);
        head.extensions.insert(id);
        let span = tracing::error_span!("request", %id);
        let expects_continue = head.headers.contains_key(EXPECT);
        // hyper sends no `100 Continue` for an empty body. As after any response that takes its place,
        // the connection is closed (RFC 9110, section 10.1.1).
        let omits_continue = expects_continue && incoming.is_end_stream();
        let (body, unread) = RequestBody::new(incoming, expects_continue);
        let began = self.env.clock.now();
        let responding = self.handler.call(Request::from_parts(head, body));
        let mut reply = responding.instrument(span.clone()).await;
        let took = self.env.clock.now().saturating_sub(began);
        self.meter.record_request(&mut reply, took);
        if omits_continue || !unread.discard().await {
            self.has_unread_bytes.store(true, Ordering::Relaxed);
            let close = HeaderValue::from_static("close");
            reply.headers_mut().insert(CONNECTION, close);
        }
        let bucket = reply.extensions_mut().remove();
        reply.map(|body| {
            BodyInSpan {
                body,
                span,
                bucket,
                _work: work,
            }
            .boxed_unsync()
        })
    }
}

/// Runs the work of one connection. A panic ends only that connection, and not the process as
/// elsewhere: this work parses unauthenticated input, and holds none of the node's state.
pub(crate) async fn contain_panic(work: impl Future<Output = ()>) {
    if AssertUnwindSafe(work).catch_unwind().await.is_err() {
        tracing::error!("closed an HTTP connection after a panic; this is a bug in dfs");
    }
}

/// A pending response. If that of a change is dropped, it is cancelled and ends in a task of its own.
struct RunToEnd {
    work: Arc<Work>,
    connection: Arc<Connection>,
    /// `None`: it has finished.
    response: Option<BoxFuture<'static, Reply>>,
}

impl Future for RunToEnd {
    type Output = Result<Reply, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut response = self.response.take().expect("not polled after its end");
        let polled = response.poll_unpin(cx);
        if polled.is_pending() {
            self.response = Some(response);
        }
        Poll::Ready(Ok(ready!(polled)))
    }
}

impl Drop for RunToEnd {
    fn drop(&mut self) {
        if let Some(response) = self.response.take()
            && self.work.is_change
        {
            self.work.abandon();
            let rest = contain_panic(response.map(drop)).boxed();
            self.connection.env.spawn.spawn("finish a request", rest);
        }
    }
}
