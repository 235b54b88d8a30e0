//! Tracks a server's open connections, so that it can close those of a removed peer and evict an
//! idle one at the connection limit. Owned by `Server`, which limits their number.

use crate::peer::Peer;
use crate::server::account::Account;
use dfs_core::types::CaGeneration;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::time::Instant;

/// A peer that has passed the TLS handshake and may use its protocol.
#[derive(Clone)]
pub(crate) struct AdmittedPeer {
    pub(super) peer: Peer,
    /// See `Incoming::issuer`.
    pub(super) issuer: Option<CaGeneration>,
    pub(super) remote: SocketAddr,
    pub(super) alpn: &'static [u8],
    /// Set for ordinary users only.
    pub(super) account: Option<Arc<Account>>,
}

/// Open connections in order of arrival. Each is registered from before its admission check until
/// the server stops serving it.
#[derive(Default)]
pub(crate) struct Registry {
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    /// Number of connections registered so far.
    count: u64,
    connections: BTreeMap<u64, Registered>,
}

struct Registered {
    connection: quinn::Connection,
    admitted: AdmittedPeer,
    usage: Arc<Usage>,
}

/// The activity of one connection.
pub(crate) struct Usage(Mutex<UsageState>);

struct UsageState {
    /// Streams being served.
    streams: usize,
    /// When a stream last started or ended.
    last: Instant,
}

impl Usage {
    /// Records the start of a stream.
    pub(crate) fn begin(&self) {
        let mut state = self.0.lock();
        state.streams += 1;
        state.last = Instant::now();
    }

    /// Records the end of a stream.
    pub(crate) fn end(&self) {
        let mut state = self.0.lock();
        state.streams -= 1;
        state.last = Instant::now();
    }

    /// Returns when the connection became idle, or `None` if it has an active stream.
    fn idle_since(&self) -> Option<Instant> {
        let state = self.0.lock();
        (state.streams == 0).then_some(state.last)
    }
}

/// Keeps a connection registered until dropped.
pub(crate) struct Registration {
    registry: Arc<Registry>,
    id: u64,
    pub(crate) usage: Arc<Usage>,
}

impl Registry {
    pub(crate) fn register(
        self: &Arc<Self>,
        connection: &quinn::Connection,
        admitted: &AdmittedPeer,
    ) -> Registration {
        let usage = Arc::new(Usage(Mutex::new(UsageState {
            streams: 0,
            last: Instant::now(),
        })));
        let registered = Registered {
            connection: connection.clone(),
            admitted: admitted.clone(),
            usage: usage.clone(),
        };
        let mut open = self.open.lock();
        open.count += 1;
        let id = open.count;
        open.connections.insert(id, registered);
        Registration {
            registry: self.clone(),
            id,
            usage,
        }
    }

    /// Returns the evictable connection that has been idle the longest, provided that it became
    /// idle no later than `latest`.
    pub(crate) fn longest_idle(
        &self,
        latest: Instant,
        is_evictable: impl Fn(&AdmittedPeer) -> bool,
    ) -> Option<quinn::Connection> {
        let open = self.open.lock();
        let users = open.connections.values();
        let users = users.filter(|registered| is_evictable(&registered.admitted));
        let open = users.filter(|registered| registered.connection.close_reason().is_none());
        let idle = open.filter_map(|registered| Some((registered.usage.idle_since()?, registered)));
        let (since, registered) = idle.min_by_key(|(since, _)| *since)?;
        (since <= latest).then(|| registered.connection.clone())
    }

    /// Returns all currently registered connections.
    pub(crate) fn all(&self) -> Vec<(quinn::Connection, AdmittedPeer)> {
        let open = self.open.lock();
        let all = open.connections.values();
        all.map(|registered| (registered.connection.clone(), registered.admitted.clone()))
            .collect()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.open.lock().connections.remove(&self.id);
    }
}
