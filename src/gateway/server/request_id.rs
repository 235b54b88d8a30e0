//! The id of a request, which its response and its lines in the log share.

use crate::bucket::BucketMeter;
use crate::work::Work;
use bytes::Bytes;
use dfs_client::Env;
use http::{HeaderValue, Request};
use http_body::{Body, Frame, SizeHint};
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tracing::Span;

/// Identifies a request. It is shown as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestId(u64);

impl RequestId {
    /// Returns a new id. Those of a process count up from a random number.
    pub(crate) fn next(env: &Env) -> RequestId {
        static NEXT: OnceLock<AtomicU64> = OnceLock::new();
        let next = NEXT.get_or_init(|| AtomicU64::new(env.rng.u64()));
        RequestId(next.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the id that the server has given to a request.
    pub fn of<B>(request: &Request<B>) -> RequestId {
        request.extensions().get().copied().unwrap_or_default()
    }

    /// Returns the id as the value of a header.
    pub fn header_value(self) -> HeaderValue {
        HeaderValue::try_from(self.to_string()).expect("an id is hexadecimal")
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016X}", self.0)
    }
}

/// The body of a response, produced in the span of its request. It outlives the handler.
pub(crate) struct BodyInSpan<B> {
    pub(crate) body: B,
    pub(crate) span: Span,
    /// Counts the bytes; `None`: the request was for no bucket.
    pub(crate) bucket: Option<BucketMeter>,
    /// The connection supervises the request for as long as this lives.
    pub(crate) _work: Arc<Work>,
}

impl<B: Body<Data = Bytes> + Unpin> Body for BodyInSpan<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        let _entered = this.span.enter();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        if let (Some(bucket), Some(Ok(frame))) = (&this.bucket, &frame) {
            bucket
                .sent_bytes
                .inc_by(frame.data_ref().map_or(0, Bytes::len) as u64);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
