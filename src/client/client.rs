//! The `Client` type, and the parts of its API. The methods are in the folders of their subjects.

use crate::api::options::ConnectOptions;
use crate::api::options::cancellation::Cancellation;
use crate::conn::address_cache::AddressCache;
use crate::conn::endpoints;
use crate::conn::first_reads::FirstReads;
use crate::conn::incarnation::KnownIncarnation;
use crate::conn::last_leader::LastLeader;
use crate::conn::pool::ConnectionPool;
use crate::conn::transport::{Bind, OsSockets, QuicDialer};
use crate::rpc::component::Rpc;
use crate::transfer::memory::MemoryPool;
use dfs_core::error::Result;
use dfs_core::limits::EMBEDDED_BYTES_MAX;
use dfs_env::Env;
use dfs_net::ClientTls;
use dfs_proto::{CallerInfo, HelloResponse, LockToken, RequestContext};
use futures::future::BoxFuture;
use std::sync::Arc;

/// A handle to a cluster. Cloning is cheap; all clones share connections, sessions and caches.
#[derive(Clone)]
pub struct Client {
    pub(crate) rpc: Rpc,
    memory: Arc<MemoryPool>,
    embedded_bytes_max: u64,
    /// Not in `rpc`, whose requests may be shared with other callers. `None`: nothing cancels it.
    cancellation: Option<Cancellation>,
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
        self.embedded_bytes_max = bytes;
        self
    }

    #[cfg(test)]
    pub(crate) fn with_memory(mut self, memory: MemoryPool) -> Client {
        self.memory = Arc::new(memory);
        self
    }

    fn connect_over(
        env: Env,
        options: ConnectOptions,
        sockets: Box<dyn Bind>,
    ) -> BoxFuture<'static, Result<Client>> {
        Box::pin(async move {
            let targets = endpoints::parse_all(&options.endpoints)?;
            let mut dialer = Box::new(QuicDialer::new(env.clone(), options.tls, sockets));
            dialer.local = options.local_node;
            let cached = options.state_dir.as_deref().zip(options.cluster);
            let cached = cached.map(|(dir, cluster)| AddressCache::new(dir, cluster));
            let mut pool = ConnectionPool::new(env.clone(), dialer, targets, cached);
            pool.last_leader = LastLeader::new(options.state_dir.as_deref());
            pool.first_reads = FirstReads::new(options.first_reads, options.timeout);
            pool.incarnation = KnownIncarnation::new(options.state_dir);
            pool.waits_for_quorum = options.wait_for_quorum;
            let rpc = Rpc::connect(env, pool, options.timeout, options.in_flight).await?;
            Ok(Client::new(rpc, options.memory))
        })
    }

    pub(crate) fn new(rpc: Rpc, memory: MemoryPool) -> Client {
        Client {
            rpc,
            memory: Arc::new(memory),
            embedded_bytes_max: EMBEDDED_BYTES_MAX,
            cancellation: None,
        }
    }

    /// Returns how many requests of each kind this client and its clones have made. Sending the same
    /// request again does not count, and neither does connecting.
    pub fn request_counts(&self) -> Vec<(&'static str, u64)> {
        self.rpc.request_counts()
    }

    /// Returns the API for the namespace: attributes, listings, changes and watches.
    pub fn fs(&self) -> Fs<'_> {
        Fs {
            client: self,
            rpc: &self.rpc,
        }
    }

    /// Returns the API for the content of files: uploads, downloads, copies and handles.
    pub fn files(&self) -> Files<'_> {
        Files {
            client: self,
            rpc: &self.rpc,
        }
    }

    /// Returns the API for the tree as an object store: buckets, keys and multipart uploads.
    pub fn objects(&self) -> Objects<'_> {
        Objects {
            client: self,
            rpc: &self.rpc,
        }
    }

    /// Returns the API for locks on names, directories and byte ranges.
    pub fn locks(&self) -> Locks<'_> {
        Locks {
            client: self,
            rpc: &self.rpc,
        }
    }

    /// Returns the API for the snapshots of directories and their schedules.
    pub fn snapshots(&self) -> Snapshots<'_> {
        Snapshots {
            client: self,
            rpc: &self.rpc,
        }
    }

    /// Returns the API for versioning and Object Lock.
    pub fn versioning(&self) -> Versions<'_> {
        Versions {
            client: self,
            rpc: &self.rpc,
        }
    }

    /// Returns the API for operation ids: the outcome of an earlier change.
    pub fn ops(&self) -> Ops<'_> {
        Ops { rpc: &self.rpc }
    }

    /// Returns the API for cluster status and administration.
    pub fn admin(&self) -> Admin<'_> {
        Admin { rpc: &self.rpc }
    }

    /// Returns the cached hello response: cluster, node, user, group and routes. Sends no
    /// request.
    pub fn who_am_i(&self) -> HelloResponse {
        self.rpc.with_hello(HelloResponse::clone)
    }

    /// Returns a clone whose changes carry exactly these tokens, at most
    /// `limits::REQUEST_TOKENS_MAX`. A change that one of them covers commits only while that lease
    /// is held, and else fails with `locked`. Other changes ignore them.
    pub fn with_lock_tokens(&self, tokens: impl IntoIterator<Item = LockToken>) -> Client {
        let mut client = self.clone();
        client.rpc.set_lock_tokens(Vec::from_iter(tokens));
        client
    }

    /// Returns a clone whose requests have this context. It shares the sessions, and it shares requests
    /// with the clones whose context is equal.
    pub fn with_context(&self, context: RequestContext) -> Client {
        let mut client = self.clone();
        client.rpc.set_context(context);
        client
    }

    /// Returns the context of this client's requests.
    pub fn context(&self) -> RequestContext {
        self.rpc.context()
    }

    /// Returns a clone whose file handles read the user's own files whatever their mode, as a
    /// process may that has created such a file.
    pub fn with_owner_override(&self) -> Client {
        let mut client = self.clone();
        client.rpc.override_as_owner();
        client
    }

    /// Returns a clone whose reads of content, copies and removals of trees fail at their next step
    /// once `cancellation` is cancelled. Unlike a call that is dropped, they then release what they have
    /// reserved, and a change that was already sent still gets its result.
    pub fn with_cancellation(&self, cancellation: &Cancellation) -> Client {
        let mut client = self.clone();
        client.cancellation = Some(cancellation.clone());
        client
    }

    /// Fails once the work is cancelled. Never call it between sending a change and its result.
    pub(crate) fn ensure_not_cancelled(&self) -> Result<()> {
        self.cancellation
            .as_ref()
            .map_or(Ok(()), Cancellation::check)
    }

    /// Returns the memory pool of this client's transfers.
    pub fn memory(&self) -> &MemoryPool {
        &self.memory
    }

    /// Returns the tokens that this client's changes carry.
    pub fn lock_tokens(&self) -> &[LockToken] {
        self.rpc.lock_tokens()
    }

    /// Returns a client that acts for the access key `id`, whose user is `caller`. The node that
    /// serves a request checks the key and its scope, and accepts this only from a client with a
    /// node's certificate. The new client has its own sessions and caches, and no lock tokens.
    pub fn with_access_key(&self, id: &str, caller: &CallerInfo) -> Client {
        let key = caller.key.as_ref();
        let reference = key.map(|key| dfs_proto::key_id::reference(id, key.created));
        Client {
            rpc: self.rpc.for_key(reference.as_deref().unwrap_or(id), caller),
            memory: Arc::new(self.memory.for_rate(caller.limits.bytes_per_second)),
            embedded_bytes_max: self.embedded_bytes_max,
            cancellation: None,
        }
    }

    /// Like [`Client::with_access_key`], for requests without a signature. No context changes their role.
    pub fn anonymous(&self) -> Client {
        Client {
            rpc: self.rpc.for_anonymous(),
            memory: self.memory.clone(),
            embedded_bytes_max: self.embedded_bytes_max,
            cancellation: None,
        }
    }

    /// Sets the certificate for further requests, of all clients that share the connections.
    pub fn set_tls(&self, tls: ClientTls) {
        self.rpc.pool().set_tls(tls);
    }

    pub(crate) fn env(&self) -> &Env {
        self.rpc.env()
    }

    /// Returns the size of the largest file that a put embeds in its request.
    pub(crate) fn embedded_bytes_max(&self) -> u64 {
        self.embedded_bytes_max
    }
}

/// The API for the namespace: attributes, listings, changes and watches.
/// Returned by [`Client::fs`].
#[derive(Clone, Copy)]
pub struct Fs<'a> {
    pub(crate) client: &'a Client,
    pub(crate) rpc: &'a Rpc,
}

/// The API for the content of files: uploads, downloads, copies and handles.
/// Returned by [`Client::files`].
#[derive(Clone, Copy)]
pub struct Files<'a> {
    pub(crate) client: &'a Client,
    pub(crate) rpc: &'a Rpc,
}

/// The API for the tree as an object store: buckets, keys and multipart uploads.
/// Returned by [`Client::objects`].
#[derive(Clone, Copy)]
pub struct Objects<'a> {
    pub(crate) client: &'a Client,
    pub(crate) rpc: &'a Rpc,
}

/// The API for locks on names, directories and byte ranges.
/// Returned by [`Client::locks`].
#[derive(Clone, Copy)]
pub struct Locks<'a> {
    pub(crate) client: &'a Client,
    pub(crate) rpc: &'a Rpc,
}

/// The API for the snapshots of directories and their schedules.
/// Returned by [`Client::snapshots`].
#[derive(Clone, Copy)]
pub struct Snapshots<'a> {
    pub(crate) client: &'a Client,
    pub(crate) rpc: &'a Rpc,
}

/// The API for versioning and Object Lock.
/// Returned by [`Client::versioning`].
#[derive(Clone, Copy)]
pub struct Versions<'a> {
    pub(crate) client: &'a Client,
    pub(crate) rpc: &'a Rpc,
}

/// The API for operation ids: the outcome of an earlier change.
/// Returned by [`Client::ops`].
#[derive(Clone, Copy)]
pub struct Ops<'a> {
    pub(crate) rpc: &'a Rpc,
}

/// The API for cluster status and administration.
/// Returned by [`Client::admin`].
#[derive(Clone, Copy)]
pub struct Admin<'a> {
    pub(crate) rpc: &'a Rpc,
}
