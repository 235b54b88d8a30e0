//! Time-outs for a client that stalls or trickles. Only the time that the server spends waiting for
//! the client counts, so a slow cluster never ends a transfer.

use crate::metrics::Meter;
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// The waiting time that one byte pays for: a client must average 1,000 bytes a second.
const TIME_PER_BYTE: Duration = Duration::from_millis(1);
/// How long a client may read nothing of a response; nginx's `send_timeout`.
pub(crate) const WRITE_STALL_MAX: Duration = Duration::from_secs(60);

/// A token bucket of time. Waiting drains it, and transferred bytes refill it.
pub(crate) struct Pace {
    stall_max: Duration,
    /// The time left, as of the start of the current wait.
    left: Duration,
    /// Ends when the time is used up; `None`: the server is not waiting.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Pace {
    pub(crate) fn new(stall_max: Duration) -> Pace {
        Pace {
            stall_max,
            left: stall_max,
            deadline: None,
        }
    }

    /// Records that the server is waiting. Becomes ready once the client has been too slow.
    pub(crate) fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let start = || Box::pin(sleep_until(Instant::now() + self.left));
        ready!(self.deadline.get_or_insert_with(start).as_mut().poll(cx));
        let why = "the client stalled, or transferred less than 1,000 bytes a second";
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, why))
    }

    /// Ends the wait, and credits the transferred bytes.
    pub(crate) fn advance(&mut self, bytes: usize) {
        if let Some(sleep) = self.deadline.take() {
            self.left = sleep.deadline().saturating_duration_since(Instant::now());
        }
        let earned = TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        self.left = (self.left + earned).min(self.stall_max);
    }
}

/// A client's socket. It is counted in the metrics, and its writes fail if the client reads too slowly.
pub(crate) struct ClientSocket<'a, T> {
    /// Shared with the connection, which checks it for a hang-up.
    socket: &'a Mutex<T>,
    pace: Pace,
    meter: Arc<Meter>,
}

impl<'a, T> ClientSocket<'a, T> {
    pub(crate) fn new(socket: &'a Mutex<T>, meter: Arc<Meter>) -> Self {
        meter.connections.inc();
        ClientSocket {
            socket,
            pace: Pace::new(WRITE_STALL_MAX),
            meter,
        }
    }
}

impl<T> Drop for ClientSocket<'_, T> {
    fn drop(&mut self) {
        self.meter.connections.dec();
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for ClientSocket<'_, T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let polled = Pin::new(&mut *self.socket.lock()).poll_read(cx, into);
        let bytes = into.filled().len() - before;
        self.meter.received_bytes.inc_by(bytes as u64);
        polled
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for ClientSocket<'_, T> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut *self.socket.lock()).poll_write_vectored(cx, slices);
        match polled {
            Poll::Ready(written) => Poll::Ready(written.inspect(|bytes| {
                self.pace.advance(*bytes);
                self.meter.sent_bytes.inc_by(*bytes as u64);
            })),
            Poll::Pending => self.pace.poll_timeout(cx).map(Err),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket.lock()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket.lock()).poll_shutdown(cx)
    }
}
