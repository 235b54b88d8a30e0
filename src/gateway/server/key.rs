//! An access key, with the client that acts for it.

use crate::peer::Peer;
use crate::request_memory;
use crate::work::Credential;
use dfs_client::types::SecretKey;
use dfs_client::{CallerInfo, Client, KeyInfo, KeyScope, MemoryPermit, MemoryShare, Result};
use std::sync::Arc;

/// A valid access key.
pub struct Key {
    pub(crate) client: Client,
    pub(crate) credential: Arc<Credential>,
    pub(crate) info: KeyInfo,
    pub(crate) caller: CallerInfo,
    pub(crate) request_memory: MemoryShare,
}

impl Key {
    /// Returns the client that acts for this key in the request of `peer`. Its long work is cancelled
    /// once the peer or the key has gone.
    pub fn client(&self, peer: &Peer) -> Client {
        peer.work.credential.get_or_init(|| self.credential.clone());
        self.client.with_cancellation(peer.cancellation())
    }

    /// Returns the secret, which must never be logged.
    pub fn secret(&self) -> &str {
        self.credential.secret.expose()
    }

    /// Compares in constant time.
    pub(crate) fn has_secret(&self, secret: &SecretKey) -> bool {
        self.credential.secret == *secret
    }

    /// Returns the public id.
    pub fn id(&self) -> &str {
        &self.info.id
    }

    /// Returns the text by which [`Gateway::key`](crate::Gateway::key) finds it: the id, and for a session
    /// also the token.
    pub fn reference(&self) -> &str {
        &self.credential.id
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
