//! The link of an endpoint: its network link, which all its connections share. Records when the link
//! last carried bulk data. Fed by `congestion` and by the socket; read by `stall` and by services.

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A link is busy while it carries this many bytes every `BUSY_FOR`: a quarter of 1 Mbit/s, the
/// slowest link that is supported, and far more than heartbeats and keep-alives.
const STEP_BYTES: u64 = 32 << 10;
const BUSY_FOR: Duration = Duration::from_secs(1);
/// Most bytes that a sender may have to wait behind: twice the send window of a connection.
pub(crate) const BACKLOG_BYTES_MAX: u64 = 128 << 20;

/// A meter of the bulk data that an endpoint moves, cheap to clone. It counts what peers acknowledge
/// on dialled connections while more is waiting to be sent. On an endpoint that does not serve, it
/// also counts what arrives.
#[derive(Clone, Debug, Default)]
pub struct Link(Arc<Meter>);

#[derive(Debug, Default)]
struct Meter {
    bytes: AtomicU64,
    /// When `bytes` last passed a multiple of `STEP_BYTES`.
    stepped_at: Mutex<Option<Instant>>,
}

impl Link {
    pub(crate) fn add(&self, bytes: u64) {
        let before = self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
        if before % STEP_BYTES + bytes >= STEP_BYTES {
            *self.0.stepped_at.lock() = Some(Instant::now());
        }
    }

    /// Returns the bytes counted so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Returns when the link stops being busy unless it carries more; `None`: it never was.
    pub(crate) fn busy_until(&self) -> Option<Instant> {
        self.0.stepped_at.lock().map(|at| at + BUSY_FOR)
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.busy_until().is_some_and(|at| Instant::now() < at)
    }

    /// Runs `work` that sends to several peers. Returns `None` if it is unfinished after `limit`
    /// and no longer waits for the link: that is idle, or has carried more than any backlog.
    pub async fn timeout<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let first = self.bytes();
        loop {
            if let Ok(done) = timeout(limit, &mut work).await {
                return Some(done);
            }
            let was_busy = self.busy_until().is_some_and(|at| at.elapsed() < limit);
            if !was_busy || self.bytes() - first > BACKLOG_BYTES_MAX {
                return None;
            }
        }
    }

    /// Returns the socket with its incoming datagrams counted.
    pub(crate) fn meter(&self, socket: Arc<dyn AsyncUdpSocket>) -> Arc<dyn AsyncUdpSocket> {
        let link = self.clone();
        Arc::new(MeteredSocket { socket, link })
    }
}

#[derive(Debug)]
struct MeteredSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    link: Link,
}

impl AsyncUdpSocket for MeteredSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        context: &mut Context,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(self.socket.poll_recv(context, buffers, meta))?;
        let bytes = meta[..count].iter().map(|one| one.len as u64);
        self.link.add(bytes.sum());
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds after which endless work is given up, while the link carries
    /// `bytes_per_second` for `seconds`.
    async fn given_up_after(bytes_per_second: u64, seconds: u64) -> u64 {
        let link = Link::default();
        let started = Instant::now();
        let work = async {
            for _ in 0..seconds {
                link.add(bytes_per_second);
                sleep(SECOND).await;
            }
            std::future::pending::<()>().await;
        };
        assert_eq!(link.timeout(5 * SECOND, work).await, None);
        started.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_and_busy_link_extends_a_timeout() {
        assert_eq!(given_up_after(125_000, 98).await, 105);
        assert_eq!(given_up_after(1_000, 1_000).await, 5, "heartbeats");
        assert_eq!(given_up_after(100 << 20, 1_000).await, 5, "a fast link");
    }
}
