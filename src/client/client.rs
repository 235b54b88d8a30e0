//! The `Client` type and the state that all its parts share: connection pool, sessions and caches.

use crate::conn::address_cache::AddressCache;
use crate::conn::endpoints;
use crate::conn::incarnation::KnownIncarnation;
use crate::conn::pool::ConnectionPool;
use crate::conn::retry::{Backoff, Retry};
use crate::conn::transport::{Bind, OsSockets, QuicDialer};
use crate::in_flight::InFlightChanges;
use crate::options::ConnectOptions;
use crate::state::locations::OwnersBatcher;
use crate::state::sessions::Sessions;
use crate::state::watermarks::ReadWatermarks;
use dfs_core::error::{Code, Result};
use dfs_core::limits::EMBEDDED_BYTES_MAX;
use dfs_env::Env;
use dfs_proto::{HelloResponse, LockToken};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A handle to a cluster. Cloning is cheap; all clones share connections, sessions and caches.
#[derive(Clone)]
pub struct Client {
    pub(crate) core: Arc<Core>,
    /// The tokens that its changes carry; `None` for none.
    lock_tokens: Option<Arc<[LockToken]>>,
}

/// The state that all clones of a client share.
pub(crate) struct Core {
    pub(crate) env: Env,
    pub(crate) pool: ConnectionPool,
    pub(crate) timeout: Duration,
    /// The largest file that a put embeds in its request. Tests lower it, to upload small files.
    pub(crate) embedded_bytes_max: u64,
    pub(crate) sessions: Sessions,
    pub(crate) in_flight: InFlightChanges,
    pub(crate) owners: OwnersBatcher,
    pub(crate) watermarks: ReadWatermarks,
    /// When a chunk, or a request with small files, was last transferred successfully; `None`:
    /// never.
    pub(crate) last_transfer: Mutex<Option<Instant>>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

impl Client {
    /// Connects to the first endpoint that responds, retrying until the timeout in `options`.
    ///
    /// # Errors
    /// `unavailable`, listing each address and why it failed; `denied` if at least half of the
    /// addresses rejected the identity; `usage` if the endpoint list is empty or malformed.
    pub async fn connect(env: Env, options: ConnectOptions) -> Result<Client> {
        Self::connect_over(env, options, Box::new(OsSockets)).await
    }

    /// Like [`Client::connect`], with the sockets that `sockets` binds. For the simulation.
    #[cfg(any(test, feature = "testing"))]
    pub async fn connect_with_sockets(
        env: Env,
        options: ConnectOptions,
        sockets: Box<dyn Bind>,
    ) -> Result<Client> {
        Self::connect_over(env, options, sockets).await
    }

    /// Makes a new client upload all content above this size, instead of embedding it in a request.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_embedded_bytes_max(mut self, bytes: u64) -> Client {
        let core = Arc::get_mut(&mut self.core).expect("the client has no clones yet");
        core.embedded_bytes_max = bytes;
        self
    }

    async fn connect_over(
        env: Env,
        options: ConnectOptions,
        sockets: Box<dyn Bind>,
    ) -> Result<Client> {
        let targets = endpoints::parse_all(&options.endpoints)?;
        let dialer = Box::new(QuicDialer::new(env.clone(), options.tls, sockets));
        let cached = options.state_dir.as_deref().zip(options.cluster);
        let cached = cached.map(|(dir, cluster)| AddressCache::new(dir, cluster));
        let mut pool = ConnectionPool::new(env.clone(), dialer, targets, cached);
        pool.incarnation = KnownIncarnation::new(options.state_dir);
        let core = Core {
            pool,
            env,
            timeout: options.timeout,
            embedded_bytes_max: EMBEDDED_BYTES_MAX,
            sessions: Sessions::default(),
            in_flight: options.in_flight,
            owners: OwnersBatcher::default(),
            watermarks: ReadWatermarks::default(),
            last_transfer: Mutex::default(),
        };
        core.connect().await
    }

    /// Returns the cached hello response: cluster, node, user, group and routes. Sends no
    /// request.
    pub fn who_am_i(&self) -> HelloResponse {
        self.with_hello(HelloResponse::clone)
    }

    /// Returns a clone whose changes carry exactly these tokens, at most
    /// `limits::REQUEST_TOKENS_MAX`. A change that one of them covers commits only while that lease
    /// is held, and else fails with `locked`. Other changes ignore them.
    pub fn with_lock_tokens(&self, tokens: impl IntoIterator<Item = LockToken>) -> Client {
        let tokens = Vec::from_iter(tokens);
        Client {
            core: self.core.clone(),
            lock_tokens: (!tokens.is_empty()).then(|| tokens.into()),
        }
    }

    /// Returns the tokens that this client's changes carry.
    pub fn lock_tokens(&self) -> &[LockToken] {
        self.lock_tokens.as_deref().unwrap_or_default()
    }

    /// Reads from the cached hello response without cloning it.
    pub(crate) fn with_hello<T>(&self, read: impl FnOnce(&HelloResponse) -> T) -> T {
        let cached = self.core.pool.hello(read);
        cached.expect("a client exists only after its first hello succeeded")
    }
}

impl Core {
    /// Connects to any node, retrying until the timeout.
    pub(crate) async fn connect(self) -> Result<Client> {
        let core = self;
        core.pool.load_address_cache().await;
        let mut retry = Retry::within(core.timeout).with_warning();
        loop {
            match core
                .pool
                .connect_any(None, retry.attempt_timeout(Duration::MAX))
                .await
            {
                Ok(_) => {
                    let core = Arc::new(core);
                    let lock_tokens = None;
                    return Ok(Client { core, lock_tokens });
                }
                Err(error) if error.code == Code::Unavailable => {
                    retry.pause(&*core.env.rng, error, Backoff::Normal).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }
}
