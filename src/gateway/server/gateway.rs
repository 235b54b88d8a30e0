//! What a gateway needs from its node: access keys, and a client that acts for each.

use crate::metrics::Metrics;
use crate::request_memory::{self, RequestMemory};
use dfs_client::types::SecretKey;
use dfs_client::{CallerInfo, Client, Code, Env, Error, KeyInfo, KeyScope, Reason, Result};
use dfs_client::{MemoryPermit, MemoryShare};
use futures::future::BoxFuture;
use quick_cache::sync::Cache;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The number of keys whose clients are kept. Each takes a few KiB. An evicted key only starts new
/// sessions.
const CACHED_KEYS_MAX: usize = 4_096;

/// The node in whose process a gateway runs. `cmd` implements it.
pub trait LocalNode: Send + Sync + 'static {
    /// Returns the secret of an access key, and the caller that the key stands for.
    ///
    /// # Errors
    /// `denied` if the key is unknown, removed or expired; `unavailable` if the node cannot tell.
    fn open_key<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(SecretKey, CallerInfo)>>;

    /// Records in the audit log that a client failed to authenticate with this key.
    fn audit_rejection(&self, id: &str, remote: SocketAddr);

    /// Returns the node's metrics in Prometheus text format. Some are for administrators only.
    fn metrics(&self, is_admin: bool) -> String;

    /// Checks that the node can serve requests.
    ///
    /// # Errors
    /// `unavailable`, with the cause.
    fn ensure_ready(&self) -> Result<()>;
}

/// A gateway's access to the cluster. Cloning is cheap.
#[derive(Clone)]
pub struct Gateway(Arc<Shared>);

struct Shared {
    env: Env,
    node: Arc<dyn LocalNode>,
    client: Client,
    keys: Cache<String, Arc<Key>>,
    request_memory: RequestMemory,
    metrics: Metrics,
    stopping: CancellationToken,
}

/// A valid access key.
pub struct Key {
    client: Client,
    secret: SecretKey,
    info: KeyInfo,
    caller: CallerInfo,
    request_memory: MemoryShare,
}

impl Gateway {
    /// Creates a gateway. `client` must have connected with the certificate of `node`. Its memory
    /// pool gets a share of `request_bytes` for [`Key::reserve`].
    pub fn new(env: Env, node: Arc<dyn LocalNode>, client: Client, request_bytes: u64) -> Gateway {
        let share = client.memory().add_share("request", request_bytes);
        Gateway(Arc::new(Shared {
            env,
            node,
            client,
            keys: Cache::new(CACHED_KEYS_MAX),
            request_memory: RequestMemory::new(share),
            metrics: Metrics::default(),
            stopping: CancellationToken::new(),
        }))
    }

    /// Returns the clock, randomness and tasks.
    pub fn env(&self) -> &Env {
        &self.0.env
    }

    /// Returns the instruments of the gateways.
    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Returns the local node.
    pub fn node(&self) -> &dyn LocalNode {
        &*self.0.node
    }

    /// Returns the node's own client, which has an administrator's rights. Nothing that it
    /// reads from a path that a request names may reach the response.
    pub fn node_client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the token that is cancelled when the node begins to stop. Responses that never end
    /// by themselves must end then.
    pub fn stopping(&self) -> &CancellationToken {
        &self.0.stopping
    }

    /// Finds an access key. Its client may be used only after the request has proved knowledge of
    /// [`Key::secret`]. The node is asked each time, so the cache never prolongs a key's life.
    ///
    /// # Errors
    /// `denied` if the key is unknown, removed or expired; `unavailable` if the node cannot tell.
    pub async fn key(&self, id: &str) -> Result<Arc<Key>> {
        let (secret, caller) = self.0.node.open_key(id).await.map_err(error_for_caller)?;
        let is_current = |key: &Arc<Key>| key.caller == caller && key.secret == secret;
        let cached = self.0.keys.get(id).filter(is_current);
        self.0.metrics.record_key_lookup(cached.is_some());
        if let Some(key) = cached {
            return Ok(key);
        }
        let info = caller.key.clone().ok_or_else(invalid_key)?;
        let key = Arc::new(Key {
            client: self.0.client.with_access_key(&info.id, &caller),
            request_memory: self.0.request_memory.of_user(caller.uid.0),
            secret,
            info,
            caller,
        });
        self.0.keys.insert(id.to_owned(), key.clone());
        Ok(key)
    }

    /// Finds an access key and compares its secret, in constant time.
    ///
    /// # Errors
    /// Those of [`Gateway::key`]. Whether a key exists is not told to a caller without its secret.
    pub async fn authenticate(&self, id: &str, secret: &str) -> Result<Arc<Key>> {
        match self.key(id).await {
            Ok(key) if key.secret == SecretKey::new(secret) => Ok(key),
            Err(error) if error.code != Code::Denied => Err(error),
            _ => Err(invalid_key()),
        }
    }
}

impl Key {
    /// Returns the client that acts for this key.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the secret, which must never be logged.
    pub fn secret(&self) -> &str {
        self.secret.expose()
    }

    /// Returns the public id.
    pub fn id(&self) -> &str {
        &self.info.id
    }

    /// Returns the key without its secret.
    pub fn info(&self) -> &KeyInfo {
        &self.info
    }

    /// Returns what the key may do. The node that serves a request enforces it.
    pub fn scope(&self) -> &KeyScope {
        &self.info.scope
    }

    /// Returns the key's user.
    pub fn caller(&self) -> &CallerInfo {
        &self.caller
    }

    /// Reserves memory for bytes of a request that are held as a whole. Call it only after the
    /// request has proved knowledge of the secret, and while it holds no other permit.
    ///
    /// # Errors
    /// `unavailable` if the share, or the user's part of it, stays exhausted for 10 s.
    pub async fn reserve(&self, bytes: u64) -> Result<MemoryPermit> {
        request_memory::reserve(&self.request_memory, bytes).await
    }
}

/// Converts an error of the cluster into the one that the gateway's caller gets. A node that was
/// removed keeps serving for a few heartbeats, while the others deny its certificate. That says
/// nothing about the caller's rights, so the caller gets `unavailable` and can try another node.
pub fn error_for_caller(error: Error) -> Error {
    if !error.is(Reason::NodeRemoved) && !error.is(Reason::NodeLost) {
        return error;
    }
    Error {
        may_have_happened: error.may_have_happened,
        ..Error::unavailable("this node is no longer in the cluster").hint("try another node")
    }
}

fn invalid_key() -> Error {
    let why = "the access key or its secret is not valid, or the key has expired";
    Error::new(Code::Denied, why).hint("`dfs key ls` lists the keys")
}
