//! Accepts TCP connections up to a limit, and stops gracefully.

use crate::connection::{Connection, contain_panic};
use crate::handler::Handler;
use crate::metrics::Meter;
use crate::tls::Tls;
use dfs_client::{Env, Error, Result};
use futures::FutureExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Connections that the kernel holds until they are accepted.
const BACKLOG: u32 = 1_024;
/// How long a new connection waits for an old one to close, before the next one is asked to.
const EVICTION_INTERVAL: Duration = Duration::from_millis(10);
/// The pause after a failure to accept, such as a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time that requests in flight get to finish at shutdown: 5 GiB, the largest PUT of S3 clients, at
/// 17 MiB a second. The systemd unit and the Compose file allow a minute more.
const STOP_GRACE: Duration = Duration::from_secs(300);
/// How often a stopping node says what it waits for.
const STOP_NOTE_INTERVAL: Duration = Duration::from_secs(5);

/// A bound TCP address. Connections wait in the kernel until [`Listener::serve`] is called.
pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<Arc<Tls>>,
    connections_max: u32,
}

/// The tokens that ask each open connection to close, oldest first.
type Open = Mutex<BTreeMap<u64, CancellationToken>>;

impl Listener {
    /// Binds an address; port 0 picks a free port. Without `tls` it speaks plain HTTP.
    ///
    /// # Errors
    /// `failed` if the address is in use, privileged, or not one of this machine.
    pub fn bind(address: SocketAddr, tls: Option<Arc<Tls>>, connections_max: u32) -> Result<Self> {
        let bind = || -> io::Result<Listener> {
            let socket = match address {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            // A restart must not wait for the previous process's connections to time out.
            socket.set_reuseaddr(true)?;
            // Accepted sockets inherit both.
            socket.set_nodelay(true)?;
            socket.set_keepalive(true)?;
            socket.bind(address)?;
            Ok(Listener {
                address: socket.local_addr()?,
                socket: socket.listen(BACKLOG)?,
                tls,
                connections_max,
            })
        };
        bind().map_err(|error| {
            Error::failed(format!("cannot listen on TCP address {address} ({error})"))
                .hint("choose another address or port")
        })
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `stopping` is cancelled. Then closes the port and all idle connections, and waits
    /// up to 5 minutes for the requests in flight.
    pub async fn serve(
        self,
        env: &Env,
        handler: Handler,
        meter: Meter,
        stopping: &CancellationToken,
    ) {
        let meter = Arc::new(meter);
        let permits = Arc::new(Semaphore::new(self.connections_max as usize));
        let accepting = self.accept(env, &handler, &meter, &permits, stopping);
        stopping.run_until_cancelled(accepting).await;
        drop(self.socket);
        let address = self.address;
        let draining = async {
            let all_closed = || permits.acquire_many(self.connections_max);
            while timeout(STOP_NOTE_INTERVAL, all_closed()).await.is_err() {
                let requests = self.connections_max as usize - permits.available_permits();
                tracing::info!(%address, requests, "waiting for requests; a second signal cuts them off");
            }
        };
        if timeout(STOP_GRACE, draining).await.is_err() {
            tracing::warn!(%address, "stopping with HTTP requests in flight");
        }
    }

    async fn accept(
        &self,
        env: &Env,
        handler: &Handler,
        meter: &Arc<Meter>,
        permits: &Arc<Semaphore>,
        stopping: &CancellationToken,
    ) {
        let open = Arc::new(Open::default());
        for number in 0..u64::MAX {
            let (socket, remote) = match self.socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                Err(error) => {
                    tracing::warn!(address = %self.address, %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let connection = Connection {
                _permit: acquire_or_evict(permits, &open).await,
                env: env.clone(),
                handler: handler.clone(),
                meter: meter.clone(),
                remote: SocketAddr::new(remote.ip().to_canonical(), remote.port()),
                is_tls: self.tls.is_some(),
                current: Mutex::default(),
                closing: stopping.child_token(),
                has_unread_bytes: false.into(),
            };
            open.lock().insert(number, connection.closing.clone());
            let open = open.clone();
            let tls = self.tls.as_deref().map(Tls::acceptor);
            let task = async move {
                contain_panic(connection.serve(socket, has_hung_up, tls)).await;
                open.lock().remove(&number);
            };
            env.spawn.spawn("serve an HTTP connection", Box::pin(task));
        }
    }
}

/// Returns whether the client has closed its end, even if some of its bytes are still unread.
fn has_hung_up(socket: &TcpStream) -> bool {
    let ready = socket.ready(Interest::READABLE).now_or_never();
    matches!(ready, Some(Ok(ready)) if ready.is_read_closed())
}

/// Waits for a permit. At the limit, asks the oldest connections to close after their current
/// request, so that idle connections cannot lock new clients out.
async fn acquire_or_evict(permits: &Arc<Semaphore>, open: &Open) -> OwnedSemaphorePermit {
    loop {
        if permits.available_permits() == 0
            && let Some((_, oldest)) = open.lock().pop_first()
        {
            oldest.cancel();
        }
        if let Ok(permit) = timeout(EVICTION_INTERVAL, permits.clone().acquire_owned()).await {
            return permit.expect("the semaphore is never closed");
        }
    }
}
