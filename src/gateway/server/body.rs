//! The body of a request: it times out if the client is too slow, and what a handler leaves unread
//! goes back to the connection.

use crate::pace::Pace;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a client may send nothing of a body that a handler is waiting for.
pub(crate) const READ_STALL_MAX: Duration = Duration::from_secs(30);
/// The most unread bytes that are discarded to keep a connection; Go's server has the same limit.
const DISCARD_BYTES_MAX: usize = 256 << 10;
/// How long a response is delayed for that.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(500);

/// The body of a request. It fails with [`io::ErrorKind::TimedOut`] if the client stalls or
/// trickles, and with another kind if it is cut off or malformed.
pub struct RequestBody {
    /// `None`: it has been read to its end.
    incoming: Option<Incoming>,
    pace: Pace,
    /// Whether the client is sending, and does not wait for `100 Continue`.
    is_arriving: bool,
    /// Repeated by every later read, so that a partial body never seems to end.
    failure: Option<io::ErrorKind>,
    /// Receives the rest when this is dropped.
    give_back: Option<oneshot::Sender<Rest>>,
}

/// What a handler has left of a body.
enum Rest {
    Nothing,
    Arriving(Incoming),
    Withheld,
}

/// The connection's claim on the rest of a body; `None`: the request has no body.
pub(crate) struct Unread(Option<oneshot::Receiver<Rest>>);

impl RequestBody {
    pub(crate) fn new(incoming: Incoming, expects_continue: bool) -> (RequestBody, Unread) {
        let incoming = (!incoming.is_end_stream()).then_some(incoming);
        let (give_back, rest) = incoming.is_some().then(oneshot::channel).unzip();
        let body = RequestBody {
            incoming,
            pace: Pace::new(READ_STALL_MAX),
            is_arriving: !expects_continue,
            failure: None,
            give_back,
        };
        (body, Unread(rest))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let body = self.get_mut();
        if let Some(kind) = body.failure {
            return Poll::Ready(Some(Err(kind.into())));
        }
        let Some(incoming) = &mut body.incoming else {
            return Poll::Ready(None);
        };
        body.is_arriving = true;
        let error = match Pin::new(incoming).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                body.pace.advance(frame.data_ref().map_or(0, Bytes::len));
                return Poll::Ready(Some(Ok(frame)));
            }
            Poll::Ready(None) => {
                body.incoming = None;
                return Poll::Ready(None);
            }
            Poll::Ready(Some(Err(error))) => io::Error::new(io::ErrorKind::UnexpectedEof, error),
            Poll::Pending => std::task::ready!(body.pace.poll_timeout(cx)),
        };
        body.failure = Some(error.kind());
        Poll::Ready(Some(Err(error)))
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        (self.incoming.as_ref()).map_or(SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let rest = match self.incoming.take().filter(|it| !it.is_end_stream()) {
            None => Rest::Nothing,
            Some(incoming) if self.is_arriving && self.failure.is_none() => {
                Rest::Arriving(incoming)
            }
            Some(_) => Rest::Withheld,
        };
        if let Some(give_back) = self.give_back.take() {
            // The connection may have ended.
            let _ = give_back.send(rest);
        }
    }
}

impl Unread {
    /// Discards a short rest, once the handler has returned. Returns false if some of the body
    /// remains, so that the connection cannot carry another request.
    pub(crate) async fn discard(self) -> bool {
        let mut incoming = match self.0.map(|mut rest| rest.try_recv()) {
            None | Some(Ok(Rest::Nothing)) => return true,
            Some(Ok(Rest::Withheld) | Err(_)) => return false,
            Some(Ok(Rest::Arriving(incoming))) => incoming,
        };
        let discarding = async {
            let mut bytes = 0;
            while bytes as u64 + incoming.size_hint().lower() <= DISCARD_BYTES_MAX as u64 {
                match incoming.frame().await {
                    Some(Ok(frame)) => bytes += frame.data_ref().map_or(0, Bytes::len),
                    Some(Err(_)) => return false,
                    None => return true,
                }
            }
            false
        };
        tokio::time::timeout(DISCARD_TIMEOUT, discarding).await == Ok(true)
    }
}
