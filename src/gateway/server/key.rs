//! An access key, with the client that acts for it.

use crate::request_memory;
use dfs_client::types::SecretKey;
use dfs_client::{CallerInfo, Client, KeyInfo, KeyScope, MemoryPermit, MemoryShare, Result};

/// A valid access key.
pub struct Key {
    pub(crate) client: Client,
    pub(crate) secret: SecretKey,
    pub(crate) info: KeyInfo,
    pub(crate) caller: CallerInfo,
    pub(crate) request_memory: MemoryShare,
    pub(crate) is_grant: bool,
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

    /// Returns whether it has the permissions of a bucket's owner, which a policy has lent it.
    pub fn is_grant(&self) -> bool {
        self.is_grant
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
