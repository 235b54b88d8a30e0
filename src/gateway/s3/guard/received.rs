//! The checks that come before s3s, and the body as s3s gets it.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING};
use http::{HeaderMap, Method, Request};
use http_body::{Body, Frame, SizeHint};
use s3s::{S3Error, S3Result, s3_error};

use super::chunks::Chunks;
use super::exchange::Exchange;
use super::query::Query;
use super::xml::XmlChecks;
use super::{operations, rewrite, signature, version_2};
use crate::body::Payload;

/// The most bytes of a body without a length. s3s needs the length before it checks the signature,
/// so such a body is read first, and should take no more memory than the connection's own buffer.
const UNSIZED_BYTES_MAX: usize = 64 << 10;
/// Smaller pieces are joined. s3s keeps each piece of a signed chunk or an XML body, and a piece of
/// any size keeps the whole buffer that it was read into.
const PIECE_BYTES_MIN: usize = 16 << 10;

/// Checks what needs no access key, and prepares the request for s3s.
pub(crate) async fn admit(
    request: Request<impl Body<Data = Bytes, Error = io::Error> + Send + Sync + Unpin + 'static>,
    exchange: &Arc<Exchange>,
    now_seconds: i64,
) -> S3Result<s3s::HttpRequest> {
    let (mut head, body) = request.into_parts();
    if head.method == Method::OPTIONS {
        return Err(s3_error!(
            InvalidRequest,
            "OPTIONS is only for CORS, and needs Origin and Access-Control-Request-Method"
        ));
    }
    let query = Query::of(&head.uri);
    query.require_unique(|name| operations::is_ignored(&head.method, name))?;
    signature::check(&head.headers, &query, now_seconds)?;
    if signature::has_version_2(&head.headers, &query) {
        version_2::require_signed_operation(&query)?;
    }

    let payload = Payload::of(&head.headers);
    let checks = match rewrite::plan(&head.headers, &query)? {
        None => XmlChecks::of(&head.method, &query, &head.headers),
        Some(planned) => {
            let mut headers = head.headers.clone();
            headers.extend(planned.0.clone());
            head.extensions.insert(planned);
            XmlChecks::of(&head.method, &query, &headers)
        }
    };
    let mut body = if body.is_end_stream() {
        s3s::Body::empty()
    } else {
        s3s::Body::http_body(Received {
            body,
            chunks: (payload != Payload::Plain)
                .then(|| Chunks::new(payload == Payload::SignedChunks)),
            checks: checks.transpose()?.map(Box::new),
            joined: BytesMut::new(),
            ready: VecDeque::new(),
            reserving: None,
            exchange: exchange.clone(),
        })
    };
    if payload == Payload::Plain
        && head.headers.contains_key(TRANSFER_ENCODING)
        && !is_form(&head.method, &head.headers)
    {
        // The operation is not known yet.
        exchange.keep_copy();
        let whole = body.store_all_limited(UNSIZED_BYTES_MAX).await;
        let whole = whole.map_err(|_| {
            exchange.take_failure().unwrap_or_else(|| {
                s3_error!(
                    MissingContentLength,
                    "a body of over {UNSIZED_BYTES_MAX} bytes needs Content-Length"
                )
            })
        })?;
        head.headers.insert(CONTENT_LENGTH, whole.len().into());
    }
    head.extensions.insert(exchange.clone());
    Ok(Request::from_parts(head, body))
}

/// Returns whether s3s might take a request for a form, and hold its whole file in memory.
pub(crate) fn is_form(method: &Method, headers: &HeaderMap) -> bool {
    method == Method::POST
        && headers.get_all(CONTENT_TYPE).iter().any(|value| {
            let lower = value.as_bytes().to_ascii_lowercase();
            lower.trim_ascii_start().starts_with(b"multipart/")
        })
}

/// The wait for the memory of a signed chunk. s3s needs a body that is `Sync`.
type Reserving = Pin<Box<dyn Future<Output = S3Result<()>> + Send + Sync>>;

/// Passes a body on, and tells the exchange why it failed.
struct Received<B> {
    body: B,
    chunks: Option<Chunks>,
    checks: Option<Box<XmlChecks>>,
    /// Small pieces that wait for more.
    joined: BytesMut,
    /// What has arrived and is not passed on yet: the pieces of at most one read.
    ready: VecDeque<Bytes>,
    reserving: Option<Reserving>,
    exchange: Arc<Exchange>,
}

impl<B: Body<Data = Bytes, Error = io::Error> + Unpin> Received<B> {
    /// Waits for the next piece; `None` is the end of a sound body.
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<S3Result<Option<Bytes>>> {
        while self.ready.is_empty() {
            ready!(self.poll_reserved(cx))?;
            let Some(bytes) = ready!(self.poll_joined(cx))? else {
                self.chunks.as_ref().map(Chunks::finish).transpose()?;
                if let Some(checks) = self.checks.take() {
                    checks.finish()?;
                }
                return Poll::Ready(Ok(None));
            };
            if let Some(checks) = &mut self.checks {
                checks.update(&bytes)?;
            }
            self.exchange.received(&bytes);
            match &mut self.chunks {
                Some(chunks) => chunks.push(bytes, &mut self.ready)?,
                None => return Poll::Ready(Ok(Some(bytes))),
            }
        }
        Poll::Ready(Ok(self.ready.pop_front()))
    }

    /// Waits for the memory of the current signed chunk. When s3s asks for more, it has passed on
    /// all earlier chunks, and holds at most one piece of this one.
    fn poll_reserved(&mut self, cx: &mut Context<'_>) -> Poll<S3Result<()>> {
        if let Some(size) = self.chunks.as_mut().and_then(Chunks::take_announced) {
            self.reserving = Some(Box::pin(self.exchange.clone().reserve(size)));
        }
        let Some(reserving) = &mut self.reserving else {
            return Poll::Ready(Ok(()));
        };
        let reserved = ready!(reserving.as_mut().poll(cx));
        self.reserving = None;
        Poll::Ready(reserved)
    }

    /// Waits for at least `PIECE_BYTES_MIN` of the body, or for all that is left.
    fn poll_joined(&mut self, cx: &mut Context<'_>) -> Poll<S3Result<Option<Bytes>>> {
        while self.joined.len() < PIECE_BYTES_MIN
            && let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx))
        {
            // The trailers of HTTP itself mean nothing to S3.
            let bytes = frame.map_err(cut_off)?.into_data().unwrap_or_default();
            let is_enough = bytes.len() >= PIECE_BYTES_MIN || self.body.is_end_stream();
            if is_enough && self.joined.is_empty() {
                return Poll::Ready(Ok(Some(bytes)));
            }
            self.joined.extend_from_slice(&bytes);
        }
        let joined = std::mem::take(&mut self.joined).freeze();
        Poll::Ready(Ok((!joined.is_empty()).then_some(joined)))
    }
}

impl<B: Body<Data = Bytes, Error = io::Error> + Unpin> Body for Received<B> {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let this = self.get_mut();
        Poll::Ready(match ready!(this.poll_piece(cx)) {
            Ok(piece) => piece.map(|bytes| Ok(Frame::data(bytes))),
            Err(error) => {
                this.exchange.fail(error);
                Some(Err(io::ErrorKind::InvalidData.into()))
            }
        })
    }

    fn size_hint(&self) -> SizeHint {
        match self.chunks {
            Some(_) => SizeHint::default(),
            None => self.body.size_hint(),
        }
    }
}

fn cut_off(error: io::Error) -> S3Error {
    match error.kind() {
        io::ErrorKind::TimedOut => s3_error!(
            RequestTimeout,
            "the body arrived too slowly ({error}); nothing was stored"
        ),
        _ => s3_error!(
            IncompleteBody,
            "the body was cut off ({error}); nothing was stored"
        ),
    }
}
