//! What a gateway needs from its node: access keys, and a client that acts for each.

use crate::bucket::Buckets;
use crate::key::Key;
use crate::local_node::{LocalNode, error_for_caller};
use crate::metrics::Metrics;
use crate::peer::Peer;
use crate::request_memory::RequestMemory;
use crate::work::Credential;
use dfs_client::types::{DfsPath, SecretKey};
use dfs_client::{Client, Code, Env, Error, Result};
use quick_cache::sync::Cache;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The number of keys whose clients are kept. Each takes a few KiB. An evicted key only starts new
/// sessions.
const CACHED_KEYS_MAX: usize = 4_096;

/// A gateway's access to the cluster. Cloning is cheap.
#[derive(Clone)]
pub struct Gateway(Arc<Shared>);

struct Shared {
    env: Env,
    node: Arc<dyn LocalNode>,
    client: Client,
    keys: Cache<String, Arc<Key>>,
    anonymous: Client,
    buckets: Buckets,
    request_memory: RequestMemory,
    metrics: Metrics,
    stopping: CancellationToken,
}

impl Gateway {
    /// Creates a gateway. `client` must have connected with the certificate of `node`. Its memory
    /// pool gets a share of `request_bytes` for [`Key::reserve`].
    pub fn new(
        env: Env,
        node: Arc<dyn LocalNode>,
        client: Client,
        request_bytes: u64,
        bucket_directory: DfsPath,
    ) -> Gateway {
        let share = client.memory().add_share("request", request_bytes);
        Gateway(Arc::new(Shared {
            buckets: Buckets::new(env.clone(), client.clone(), bucket_directory),
            anonymous: client.anonymous(),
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

    /// Returns the buckets and their documents.
    pub fn buckets(&self) -> &Buckets {
        &self.0.buckets
    }

    /// Returns the local node.
    pub fn node(&self) -> &dyn LocalNode {
        &*self.0.node
    }

    /// Returns the node's own client, to which no rule applies. What it reads may reach a response only
    /// after a shard has allowed the caller's own request for it.
    pub fn node_client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the token that is cancelled when the node begins to stop. Responses that never end
    /// by themselves must end then.
    pub fn stopping(&self) -> &CancellationToken {
        &self.0.stopping
    }

    /// Checks that a load balancer should send requests here.
    ///
    /// # Errors
    /// `unavailable`, with the cause.
    pub fn ensure_ready(&self) -> Result<()> {
        if self.0.stopping.is_cancelled() {
            return Err(Error::unavailable("the node is stopping"));
        }
        self.0.node.ensure_ready()
    }

    /// Finds an access key, or a session by its reference. Its client may be used only after the request has proved knowledge of
    /// [`Key::secret`]. The node is asked each time, so the cache never prolongs a key's life.
    ///
    /// # Errors
    /// `denied` if the key is unknown, removed or expired; `unavailable` if the node cannot tell.
    pub async fn key(&self, id: &str) -> Result<Arc<Key>> {
        let (secret, caller) = self.0.node.open_key(id).await.map_err(error_for_caller)?;
        let is_current = |key: &Arc<Key>| key.caller == caller && key.has_secret(&secret);
        let cached = self.0.keys.get(id).filter(is_current);
        self.0.metrics.record_key_lookup(cached.is_some());
        if let Some(key) = cached {
            return Ok(key);
        }
        let info = caller.key.clone().ok_or_else(invalid_key)?;
        let key = Arc::new(Key {
            client: self.0.client.with_access_key(id, &caller),
            request_memory: self.0.request_memory.of_user(caller.uid.0),
            credential: Arc::new(Credential {
                node: self.0.node.clone(),
                id: id.to_owned(),
                secret,
            }),
            info,
            caller,
        });
        self.0.keys.insert(id.to_owned(), key.clone());
        Ok(key)
    }

    /// Like [`Key::client`], for a request without a signature.
    pub fn anonymous_client(&self, peer: &Peer) -> Client {
        self.0.anonymous.with_cancellation(peer.cancellation())
    }

    /// Finds an access key and compares its secret, in constant time.
    ///
    /// # Errors
    /// Those of [`Gateway::key`]. Whether a key exists is not told to a caller without its secret.
    pub async fn authenticate(&self, id: &str, secret: &str) -> Result<Arc<Key>> {
        match self.key(id).await {
            Ok(key) if key.has_secret(&SecretKey::new(secret)) => Ok(key),
            Err(error) if error.code != Code::Denied => Err(error),
            _ => Err(invalid_key()),
        }
    }
}

fn invalid_key() -> Error {
    let why = "the access key or its secret is not valid, or the key has expired";
    Error::new(Code::Denied, why).hint("`dfs key ls` lists the keys")
}
