//! The `Client` type and the state that all its parts share: connection pool, sessions and caches.

use crate::conn::address_cache::AddressCache;
use crate::conn::endpoints;
use crate::conn::first_reads::FirstReads;
use crate::conn::incarnation::KnownIncarnation;
use crate::conn::last_leader::LastLeader;
use crate::conn::pool::ConnectionPool;
use crate::conn::retry::{Backoff, Retry};
use crate::conn::transport::{Bind, OsSockets, QuicDialer};
use crate::in_flight::InFlightChanges;
use crate::options::ConnectOptions;
use crate::state::batcher::Batcher;
use crate::state::locations::ChunkLocations;
use crate::state::sessions::Sessions;
use crate::state::watermarks::ReadWatermarks;
use crate::transfer::memory::MemoryPool;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Result};
use dfs_core::limits::EMBEDDED_BYTES_MAX;
use dfs_core::types::{DfsPath, FileVersion};
use dfs_env::Env;
use dfs_net::ClientTls;
use dfs_proto::EntryInfo;
use dfs_proto::{CallerInfo, ClientRequest, HelloResponse, LockToken, Op, OpOutput, Resolved};
use futures::future::BoxFuture;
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
    /// See [`Client::with_owner_override`].
    pub(crate) overrides_as_owner: bool,
}

/// The state that all clones of a client share. Each access key has a core of its own: see
/// [`Core::for_key`].
pub(crate) struct Core {
    pub(crate) env: Env,
    pub(crate) pool: Arc<ConnectionPool>,
    /// The access key for which all requests are sent; `None`: the certificate's own user.
    pub(crate) key: Option<ActingKey>,
    pub(crate) timeout: Duration,
    /// The largest file that a put embeds in its request. Tests lower it, to upload small files.
    pub(crate) embedded_bytes_max: u64,
    pub(crate) sessions: Sessions,
    pub(crate) in_flight: InFlightChanges,
    pub(crate) owners: ChunkLocations,
    pub(crate) watermarks: ReadWatermarks,
    /// Small changes, commits of file handles, stats and opens that wait for a shared request.
    pub(crate) changes: Batcher<Op, OpOutput>,
    pub(crate) commits: Batcher<Op, OpOutput>,
    pub(crate) stats: Batcher<Vec<DfsPath>, Vec<Result<EntryInfo>>>,
    pub(crate) opens: Batcher<(DfsPath, Option<FileVersion>), Resolved>,
    /// Shared with the cores of all access keys.
    pub(crate) memory: MemoryPool,
    /// When a chunk, or a request with small files, was last transferred successfully; `None`:
    /// never.
    pub(crate) last_transfer: Mutex<Option<Instant>>,
}

/// The access key that a client acts for.
pub(crate) struct ActingKey {
    id: String,
    prefix: Option<DfsPath>,
    /// Describes the key's user. The pool's hello response describes the node.
    hello: HelloResponse,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

/// An encoded request that names the client's access key, if it has one. Only
/// [`Client::encode_request`] makes one: without the key, a gateway's request would be executed with
/// the rights of the node's certificate.
pub(crate) struct RequestFrame(Bytes);

impl RequestFrame {
    pub(crate) fn bytes(&self) -> &Bytes {
        &self.0
    }
}

impl Client {
    /// Connects to the first endpoint that responds, retrying until the timeout in `options`.
    ///
    /// # Errors
    /// `unavailable`, listing each address and why it failed; `denied` if at least half of the
    /// addresses rejected the identity; `usage` if the endpoint list is empty or malformed.
    pub async fn connect(env: Env, options: ConnectOptions) -> Result<Client> {
        let sockets = Box::new(OsSockets(options.congestion));
        Self::connect_over(env, options, sockets).await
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

    fn connect_over(
        env: Env,
        options: ConnectOptions,
        sockets: Box<dyn Bind>,
    ) -> BoxFuture<'static, Result<Client>> {
        Box::pin(async move {
            let targets = endpoints::parse_all(&options.endpoints)?;
            let dialer = Box::new(QuicDialer::new(env.clone(), options.tls, sockets));
            let cached = options.state_dir.as_deref().zip(options.cluster);
            let cached = cached.map(|(dir, cluster)| AddressCache::new(dir, cluster));
            let mut pool = ConnectionPool::new(env.clone(), dialer, targets, cached);
            pool.last_leader = LastLeader::new(options.state_dir.as_deref());
            pool.first_reads = FirstReads::new(options.first_reads, options.timeout);
            pool.incarnation = KnownIncarnation::new(options.state_dir);
            pool.waits_for_quorum = options.wait_for_quorum;
            let core = Core {
                in_flight: options.in_flight,
                memory: options.memory,
                ..Core::new(env, Arc::new(pool), options.timeout)
            };
            core.connect().await
        })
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
            lock_tokens: (!tokens.is_empty()).then(|| tokens.into()),
            ..self.clone()
        }
    }

    /// Returns a clone whose file handles read the user's own files whatever their mode, as a
    /// process may that has created such a file.
    pub fn with_owner_override(&self) -> Client {
        Client {
            overrides_as_owner: true,
            ..self.clone()
        }
    }

    /// Returns the memory pool of this client's transfers.
    pub fn memory(&self) -> &MemoryPool {
        &self.core.memory
    }

    /// Returns the tokens that this client's changes carry.
    pub fn lock_tokens(&self) -> &[LockToken] {
        self.lock_tokens.as_deref().unwrap_or_default()
    }

    /// Returns a client that acts for the access key `id`, whose user is `caller`. The node that
    /// serves a request checks the key and its scope, and accepts this only from a client with a
    /// node's certificate. The new client has its own sessions and caches, and no lock tokens.
    pub fn with_access_key(&self, id: &str, caller: &CallerInfo) -> Client {
        let hello = self.with_hello(|own| HelloResponse {
            user: (caller.uid, caller.user.clone()),
            group: (caller.gid, caller.group.clone()),
            admin: caller.admin,
            version: own.version.clone(),
            routes: Vec::new(),
            nodes: Vec::new(),
            down: Vec::new(),
            ..*own
        });
        let id = id.to_owned();
        let prefix = caller.key.as_ref().map(|key| key.scope.prefix.clone());
        let mut core = self.core.for_key(ActingKey { id, prefix, hello });
        core.memory = core.memory.for_rate(caller.limits.bytes_per_second);
        Client {
            core: Arc::new(core),
            lock_tokens: None,
            overrides_as_owner: false,
        }
    }

    /// Returns false for a path outside the prefix of the client's access key. A node denies the
    /// entire request that names one, so it must not share a request with other paths.
    pub(crate) fn is_in_scope(&self, path: &DfsPath) -> bool {
        let prefix = self.core.key.as_ref().and_then(|key| key.prefix.as_ref());
        prefix.is_none_or(|prefix| path.is_at_or_below(prefix))
    }

    /// Sets the certificate for future connections, of all clients that share them.
    pub fn set_tls(&self, tls: ClientTls) {
        self.core.pool.set_tls(tls);
    }

    /// Encodes a request for a connection or a bulk stream.
    pub(crate) fn encode_request(&self, request: &ClientRequest) -> RequestFrame {
        RequestFrame(match &self.core.key {
            Some(key) => request.encode_for_key(&key.id),
            None => codec::encode_exact(request),
        })
    }

    /// Reads from the cached hello response without cloning it.
    pub(crate) fn with_hello<T>(&self, read: impl FnOnce(&HelloResponse) -> T) -> T {
        if let Some(key) = &self.core.key {
            return read(&key.hello);
        }
        let cached = self.core.pool.hello(read);
        cached.expect("a client exists only after its first hello succeeded")
    }
}

impl Core {
    pub(crate) fn new(env: Env, pool: Arc<ConnectionPool>, timeout: Duration) -> Core {
        Core {
            env,
            pool,
            key: None,
            timeout,
            embedded_bytes_max: EMBEDDED_BYTES_MAX,
            sessions: Sessions::default(),
            in_flight: InFlightChanges::default(),
            owners: ChunkLocations::default(),
            watermarks: ReadWatermarks::default(),
            changes: Batcher::default(),
            commits: Batcher::default(),
            stats: Batcher::default(),
            opens: Batcher::default(),
            memory: MemoryPool::default(),
            last_transfer: Mutex::default(),
        }
    }

    /// Returns the core of an access key. Only what is named here is shared between keys, and none of
    /// it may hold a user's requests, responses or errors.
    fn for_key(&self, key: ActingKey) -> Core {
        Core {
            key: Some(key),
            embedded_bytes_max: self.embedded_bytes_max,
            memory: self.memory.clone(),
            ..Core::new(self.env.clone(), self.pool.clone(), self.timeout)
        }
    }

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
                    return Ok(Client {
                        core,
                        lock_tokens,
                        overrides_as_owner: false,
                    });
                }
                Err(error) if error.code == Code::Unavailable => {
                    retry.pause(&*core.env.rng, error, Backoff::Normal).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }
}
