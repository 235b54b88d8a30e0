//! Verifies and creates access keys. The keys arrive with the cluster view, so a node verifies a
//! known key without the root group, and rejects a removed one as soon as it hears of the removal.

use crate::auth::audit::request::key_id;
use crate::auth::component::Auth;
use crate::caller::Caller;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::{GroupId, SecretKey, WallTime};
use dfs_identity::{AccessKeyCipher, access_key_id};
use dfs_net::Peer;
use dfs_proto::{AccessKey, KeyInfo, KeyScope, NewKey, call};
use dfs_root::{RootCommand, RootOutput};

/// Returns the error for an unknown key or a wrong secret, which look the same.
pub(crate) fn invalid_key() -> Error {
    Error::new(Code::Denied, "the access key or its secret is not valid")
        .hint("`dfs key ls` lists the keys")
}

impl Auth {
    /// Returns the secret of an access key, and the caller that the key stands for. A gateway calls
    /// this for every request.
    ///
    /// # Errors
    /// Those of [`Auth::identify_key`]; `unavailable` if this node cannot get the cipher.
    pub(crate) async fn open_access_key(&self, id: &str) -> Result<(SecretKey, Caller)> {
        let caller = self.identify_key(id).await?;
        let sealed = &caller.key.as_ref().ok_or_else(invalid_key)?.sealed_secret;
        let cipher = self.access_key_cipher().await?;
        Ok((cipher.open(caller.uid, id, sealed)?, caller))
    }

    /// Returns the caller that an access key stands for. It may be used only for a request that has
    /// proved knowledge of the secret. All keys and connections of a user share the user's limits.
    ///
    /// # Errors
    /// `denied` if the key is unknown, removed or expired; `unavailable` if this node has been cut
    /// off from the root group for too long.
    pub(crate) async fn identify_key(&self, id: &str) -> Result<Caller> {
        if !self.cluster.views().are_users_trusted(&self.env) {
            let why = "this node has not been able to check for removed keys within the last hour";
            return Err(Error::unavailable(why).hint("try another node"));
        }
        let mut found = self.key_index.find(&self.cluster.view().cluster, id);
        if found.is_none() && key_id(id).is_some() {
            // The key may have just been created through another node. The rare case is boxed to
            // keep the future of every request small.
            Box::pin(self.cluster.catch_up_with_root()).await?;
            found = self.key_index.find(&self.cluster.view().cluster, id);
        }
        let (name, key) = found.ok_or_else(invalid_key)?;
        if key.scope.has_expired(self.env.clock.wall()) {
            let error = Error::new(Code::Denied, format!("access key {id} has expired"));
            return Err(error.hint("create another with `dfs key create`"));
        }
        let user = Peer::User {
            group: name.clone(),
            name,
            admin: key.scope.admin,
            serial: 0,
        };
        let account = self.cluster.endpoint().and_then(|it| it.account(&user));
        let mut caller = self.cluster.identify(&user, account).await?;
        caller.key = Some(key);
        Ok(caller)
    }

    /// Creates an access key. It has an administrator's rights only if both its creator and its
    /// user have them.
    ///
    /// # Errors
    /// `denied` if the caller may not create such a key; `not_found` for an unknown user; `usage`
    /// for a lifetime of zero; the root group's rejection.
    pub(crate) async fn create_access_key(
        &self,
        caller: &Caller,
        new: NewKey,
    ) -> Result<(KeyInfo, SecretKey)> {
        let name = new.user.unwrap_or_else(|| caller.user.clone());
        if name != caller.user {
            caller.ensure_admin("create a key for another user")?;
        }
        if new.ttl_ms == Some(0) {
            let error = Error::usage("a key lasts at least one millisecond");
            return Err(error.hint("choose another --ttl"));
        }
        self.cluster.catch_up_with_root().await?;
        let user = self.cluster.active_user(&name)?;
        let id = access_key_id(&new.nonce);
        let created = self.env.clock.wall();
        let cipher = self.access_key_cipher().await?;
        let key = Box::new(AccessKey {
            sealed_secret: cipher.seal_new_secret(&*self.env.rng, user.uid, &id).into(),
            id,
            scope: KeyScope {
                prefix: new.prefix,
                read_only: new.read_only,
                admin: caller.admin && user.admin,
                expires: (new.ttl_ms).map(|ms| WallTime(created.0.saturating_add_unsigned(ms))),
            },
            created,
            parent: caller.key.as_ref().map(|key| key.id.clone()),
        });
        let command = RootCommand::AddAccessKey { user: name, key };
        let RootOutput::AccessKey(key) = self.cluster.root_command(command).await? else {
            return Err(Error::failed("unexpected reply to adding an access key"));
        };
        let secret = cipher.open(user.uid, &key.id, &key.sealed_secret)?;
        Ok((KeyInfo::new(&user.name, &key), secret))
    }

    /// Returns the cipher of the secrets. A node without the key-encryption key fetches it once
    /// after each start, and keeps it only in memory.
    async fn access_key_cipher(&self) -> Result<AccessKeyCipher> {
        if let Some(cipher) = self.key_cipher.get() {
            return Ok(cipher.clone());
        }
        let cipher = match self.derive_access_key_cipher() {
            Ok(cipher) => cipher,
            Err(_) => {
                let call = call::AccessKeyCipher;
                let fetched = self
                    .cluster
                    .call_leader(GroupId::ROOT, call, REQUEST_TIMEOUT);
                // Boxed, because every request of a gateway would otherwise copy this future.
                let key = Box::pin(fetched).await.map_err(|cause| {
                    let why = "no node with the file `ca.seal` is available to decrypt access keys";
                    Error::unavailable(format!("{why} ({})", cause.message))
                        .hint("see `dfs status`")
                })?;
                AccessKeyCipher::from_key(&key)
            }
        };
        Ok(self.key_cipher.get_or_init(|| cipher).clone())
    }

    /// Derives the cipher from this node's key-encryption key.
    ///
    /// # Errors
    /// `unavailable` unless this node has one that decrypts the CA.
    pub(crate) fn derive_access_key_cipher(&self) -> Result<AccessKeyCipher> {
        let is_intact = self.authority().is_ok();
        let kek = self.identity.kek.lock();
        let cipher = kek.as_ref().filter(|_| is_intact);
        let cipher = cipher.map(AccessKeyCipher::derive);
        cipher.ok_or_else(|| Error::unavailable("this node lacks the file `ca.seal`"))
    }
}
