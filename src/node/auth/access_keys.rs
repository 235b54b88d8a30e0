//! Verifies and creates access keys. The keys arrive with the cluster view, so a node verifies a
//! known key without the root group, and rejects a removed one as soon as it hears of the removal.

use crate::auth::audit::event::Action;
use crate::auth::component::Auth;
use crate::caller::Caller;
use bytes::Bytes;
use dfs_core::config::cluster::Setting;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::{CaGeneration, GroupId, KeyAction, SecretKey, WallTime};
use dfs_identity::{AccessKeyCipher, access_key_id};
use dfs_net::Peer;
use dfs_proto::ca::CaState;
use dfs_proto::sign_in::IdentityId;
use dfs_proto::{
    AccessKey, ClusterView, ExportedKey, ImportedKey, KeyInfo, KeyScope, NewKey, call, key_id,
};
use dfs_root::{RootCommand, RootOutput};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The length of an imported secret. The minimum is MinIO's, and Garage's secrets have 64 bytes.
const SECRET_BYTES: RangeInclusive<usize> = 8..=128;

const NEW_KEY_HINT: &str = "give the application a new key from `dfs key create`";

/// Returns the error for an unknown key or a wrong secret, which look the same.
pub(crate) fn invalid_key() -> Error {
    Error::new(Code::Denied, "the access key or its secret is not valid")
        .hint("`dfs key ls` lists the keys")
}

impl Auth {
    /// Returns the secret of an access key or a session, and the caller that it stands for. A gateway
    /// calls this for every request.
    ///
    /// # Errors
    /// Those of [`Auth::identify_key`]; `unavailable` if this node cannot get the cipher.
    pub(crate) async fn open_access_key(&self, id: &str) -> Result<(SecretKey, Caller)> {
        let ca = self.cluster.view().cluster.ca.clone();
        let opened = self.open_access_key_under(&ca, id).await;
        if opened
            .as_ref()
            .is_err_and(|error| error.code != Code::Denied)
            && self.cluster.ca_state().rotation.is_some()
        {
            // The keys may have just been sealed again.
            Box::pin(self.cluster.catch_up_with_root()).await?;
            let ca = self.cluster.view().cluster.ca.clone();
            return Box::pin(self.open_access_key_under(&ca, id)).await;
        }
        opened
    }

    async fn open_access_key_under(&self, ca: &Bytes, id: &str) -> Result<(SecretKey, Caller)> {
        if key_id::session_token(id).is_some() {
            return Box::pin(self.open_session(id)).await;
        }
        let caller = self.identify_key(id).await?;
        let sealed = &caller.key.as_ref().ok_or_else(invalid_key)?.sealed_secret;
        let cipher = self.access_key_cipher(ca).await?;
        Ok((cipher.open(caller.uid, id, sealed)?, caller))
    }

    /// Returns the caller that an access key stands for. It may be used only for a request that has
    /// proved knowledge of the secret. All keys and connections of a user share the user's limits.
    ///
    /// # Errors
    /// `denied` if the key is unknown, removed or expired; `unavailable` if this node has been cut
    /// off from the root group for too long.
    async fn identify_key(&self, id: &str) -> Result<Caller> {
        self.ensure_keys_trusted()?;
        let mut found = self.key_index.find(&self.cluster.view().cluster, id);
        if found.is_none() && key_id::is_valid(id) {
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
        self.identify_holder(&name, key).await
    }

    /// Returns the caller who has a valid key of this user.
    pub(super) async fn identify_holder(&self, name: &str, key: Arc<AccessKey>) -> Result<Caller> {
        let user = Peer::user(name, key.scope.admin);
        let account = self.cluster.endpoint().and_then(|it| it.account(&user));
        let mut caller = self.cluster.identify(&user, account).await?;
        caller.key = Some(key);
        Ok(caller)
    }

    pub(super) fn ensure_keys_trusted(&self) -> Result<()> {
        if self.cluster.views().are_users_trusted(&self.env) {
            return Ok(());
        }
        let why = "this node has not been able to check for removed keys within the last hour";
        Err(Error::unavailable(why).hint("try another node"))
    }

    /// Like [`Auth::identify_key`], for the [reference](key_id::reference) in a gateway's request.
    /// The holder of a removed key must not continue as a later key with the same id.
    pub(crate) async fn identify_key_reference(&self, reference: &str) -> Result<Caller> {
        if key_id::session_token(reference).is_some() {
            return Ok(Box::pin(self.open_session(reference)).await?.1);
        }
        self.identify_lasting_key(reference).await
    }

    /// Like [`Auth::identify_key_reference`], for a reference that is not that of a session.
    pub(super) async fn identify_lasting_key(&self, reference: &str) -> Result<Caller> {
        let id = key_id::of_reference(reference);
        let is_meant = |caller: &Caller| {
            let key = caller.key.as_ref();
            key.is_some_and(|key| key_id::reference(id, key.created) == reference)
        };
        let caller = self.identify_key(id).await?;
        if is_meant(&caller) {
            return Ok(caller);
        }
        // This node may be the one that has the older key.
        Box::pin(self.cluster.catch_up_with_root()).await?;
        let caller = self.identify_key(id).await?;
        Some(caller).filter(is_meant).ok_or_else(invalid_key)
    }

    /// Adds the key that a request has claimed to its audit record, if the text is known to be an
    /// id. Any other may be a secret typed by mistake.
    pub(crate) fn name_claimed_key(&self, mut action: Action) -> Action {
        let Some(text) = action.claimed_key.take() else {
            return action;
        };
        // The reference of a session ends in its token.
        let id = key_id::of_reference(&text);
        let text = if key_id::is_session(id) {
            id.to_owned()
        } else {
            text
        };
        let view = self.cluster.view();
        let is_id = key_id::is_generated(&text)
            || key_id::is_session(&text)
            || self.key_index.find(&view.cluster, &text).is_some();
        action.with(serde_json::json!({"key": is_id.then_some(text)}))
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
        self.add_access_key(caller, access_key_id(&new.nonce), None, new)
            .await
    }

    /// Registers a key of another S3 store. A repeat with the same values succeeds.
    ///
    /// # Errors
    /// Those of [`Auth::create_access_key`]; `usage` for a malformed id or secret; `exists` if
    /// another key has the id.
    pub(crate) async fn import_access_key(
        &self,
        caller: &Caller,
        key: ImportedKey,
    ) -> Result<KeyInfo> {
        caller.ensure_admin("import an access key")?;
        ensure_importable(&key.id, &key.secret)?;
        self.cluster.catch_up_with_root().await?;
        let ImportedKey { id, secret, new } = key;
        let exists = |how: &str| key_exists(&id, how);
        let user = new.user.as_ref().unwrap_or(&caller.user);
        let known = self.key_index.find(&self.cluster.view().cluster, &id);
        match known {
            Some((owner, _)) if owner != *user => return Err(exists(&format!("for {owner}"))),
            Some((_, key)) if key.scope.has_expired(self.env.clock.wall()) => {
                return Err(exists("and has expired"));
            }
            _ => {}
        }
        let added = self.add_access_key(caller, id.clone(), Some(&secret), new.clone());
        let (stored, stored_secret) = added.await?;
        if stored_secret != secret {
            return Err(exists("with another secret"));
        }
        if stored.scope != scope_of(&new, stored.scope.admin, stored.created) {
            return Err(exists("with another prefix, access or lifetime"));
        }
        Ok(stored)
    }

    /// Returns the keys that have not expired, with their secrets.
    ///
    /// # Errors
    /// `denied` unless the caller is an administrator. No access key gets here.
    pub(crate) async fn export_access_keys(&self, caller: &Caller) -> Result<Vec<ExportedKey>> {
        caller.ensure_admin("back up access keys")?;
        caller.ensure_lasting("back up access keys")?;
        self.cluster.catch_up_with_root().await?;
        let view = self.cluster.view();
        let cipher = self.access_key_cipher(&view.cluster.ca).await?;
        let now = self.env.clock.wall();
        let mut exported = Vec::new();
        // The keys of a provider's users end with their sign-in.
        for user in (view.cluster.accounts.users.iter()).filter(|it| it.binding().is_none()) {
            for key in user.access_keys() {
                if !key.scope.has_expired(now) {
                    exported.push(ExportedKey {
                        info: KeyInfo::new(&user.name, &key),
                        secret: cipher.open(user.uid, &key.id, &key.sealed_secret)?,
                        parent: key.parent,
                    });
                }
            }
        }
        Ok(exported)
    }

    /// Adds a key of a backup. It gets no administrator's rights, because a repository may be hostile.
    /// A key that the user has already stays as it is.
    ///
    /// # Errors
    /// As [`Auth::export_access_keys`]; `usage` for a malformed key; `not_found` for an unknown user;
    /// `exists` if the id has another user or secret.
    pub(crate) async fn restore_access_key(
        &self,
        caller: &Caller,
        key: ExportedKey,
    ) -> Result<KeyInfo> {
        caller.ensure_admin("restore access keys")?;
        caller.ensure_lasting("restore access keys")?;
        let ExportedKey {
            mut info,
            secret,
            parent,
        } = key;
        ensure_well_formed(&info.id, &secret)?;
        if !parent.as_deref().is_none_or(key_id::is_valid) {
            return Err(Error::usage("the id of the key's parent is not valid"));
        }
        self.cluster.catch_up_with_root().await?;
        let id = info.id.clone();
        let known = self.key_index.find(&self.cluster.view().cluster, &id);
        if let Some((owner, _)) = known.filter(|(owner, _)| *owner != info.user) {
            return Err(key_exists(&id, &format!("for {owner}")));
        }
        info.scope.admin = false;
        info.created = info.created.min(self.env.clock.wall());
        let (stored, stored_secret) = self
            .store_access_key(info, Some(&secret), parent, None)
            .await?;
        if stored_secret != secret {
            return Err(key_exists(&id, "with another secret"));
        }
        Ok(stored)
    }

    /// Checks that an administrator may give a user a key or a login token. Both would outlive the
    /// caller's access key, so a caller with one needs the setting `http_enrollment`.
    ///
    /// # Errors
    /// `denied`; `not_found` for an unknown user.
    pub(crate) async fn ensure_may_enroll(&self, caller: &Caller, user: &str) -> Result<()> {
        let Some(key) = &caller.key else {
            return Ok(());
        };
        let deny = |why: &str, hint: &str| Err(Error::new(Code::Denied, why).hint(hint));
        let is_limited = !key.scope.prefix.is_root() || caller.session_policy.is_some();
        if is_limited || !key.scope.actions.contains(KeyAction::Settings) {
            let why = "a key with a prefix or without `settings` cannot give a user access";
            return deny(why, "use another key, or an identity");
        }
        self.cluster.catch_up_with_root().await?;
        if self.cluster.setting(Setting::HttpEnrollment) == 0 {
            let why = "this cluster does not let an access key give a user access";
            return deny(why, "allow it with `dfs config set http_enrollment yes`");
        }
        if self.cluster.active_user(user)?.admin {
            let why = "an access key cannot give an administrator access";
            return deny(why, "run `dfs key create` or `dfs token create`");
        }
        Ok(())
    }

    /// Like [`Auth::store_access_key`], for a key that the caller asks for.
    async fn add_access_key(
        &self,
        caller: &Caller,
        id: String,
        secret: Option<&SecretKey>,
        new: NewKey,
    ) -> Result<(KeyInfo, SecretKey)> {
        let name = new.user.as_ref().unwrap_or(&caller.user).clone();
        let mut parent = caller.key.as_ref().map(|key| key.id.clone());
        let mut identity = caller.identity;
        let limit = caller.short_lived_until;
        if parent.take_if(|id| key_id::is_session(id)).is_some() {
            // A key has no field for a policy, and a session has no record that could remove a key.
            if identity.is_none() || caller.session_policy.is_some() {
                let error = Error::new(Code::Denied, "this session cannot create an access key");
                return Err(error.hint("use the credential that it comes from"));
            }
        }
        let mut may_be_admin = caller.admin;
        if name != caller.user {
            caller.ensure_admin("create a key for another user")?;
            caller.ensure_lasting("create a key for another user")?;
            self.ensure_may_enroll(caller, &name).await?;
            parent = None;
            identity = None;
            // The user may become an administrator after that check.
            may_be_admin = caller.key.is_none();
        }
        if new.ttl_ms == Some(0) {
            let error = Error::usage("a key lasts at least one millisecond");
            return Err(error.hint("choose another --ttl"));
        }
        self.cluster.catch_up_with_root().await?;
        let user = self.cluster.active_user(&name)?;
        let created = self.env.clock.wall();
        let mut scope = scope_of(&new, may_be_admin && user.admin, created);
        if let Some(limit) = limit.filter(|limit| *scope.expires.get_or_insert(*limit) > *limit) {
            let seconds = (limit.0 - created.0) / 1_000;
            let why = format!("a key cannot outlive this sign-in, which ends in {seconds} s");
            return Err(Error::new(Code::Denied, why).hint("leave out --ttl"));
        }
        let info = KeyInfo {
            id,
            user: name,
            scope,
            created,
        };
        self.store_access_key(info, secret, parent, identity).await
    }

    /// Adds a key with this secret, or with a random one. Returns the key that the root group has
    /// stored, which is an earlier one if the user has one with this id.
    async fn store_access_key(
        &self,
        info: KeyInfo,
        secret: Option<&SecretKey>,
        parent: Option<String>,
        identity: Option<IdentityId>,
    ) -> Result<(KeyInfo, SecretKey)> {
        let KeyInfo {
            id,
            user: name,
            scope,
            created,
        } = info;
        if scope.prefix.exceeds_live_limits() {
            return Err(Error::usage("the prefix of the access key is too long"));
        }
        let user = self.cluster.active_user(&name)?;
        self.cluster.ca_state().ensure_contained()?;
        let ca = self.cluster.view().cluster.ca.clone();
        let cipher = self.access_key_cipher(&ca).await?;
        let sealed = match secret {
            Some(secret) => cipher.seal(&*self.env.rng, user.uid, &id, secret),
            None => cipher.seal_new_secret(&*self.env.rng, user.uid, &id),
        };
        let key = Box::new(AccessKey {
            sealed_secret: sealed.into(),
            id,
            scope,
            created,
            parent,
            identity,
        });
        let command = RootCommand::AddAccessKey {
            ca: CaGeneration::of_issuer(&ca)?,
            user: name,
            key,
        };
        let RootOutput::AccessKey(key) = self.cluster.root_command(command).await? else {
            return Err(Error::failed("unexpected reply to adding an access key"));
        };
        let secret = cipher.open(user.uid, &key.id, &key.sealed_secret)?;
        Ok((KeyInfo::new(&user.name, &key), secret))
    }

    /// Returns the cipher of the secrets while the CA with this certificate signs. A node without the
    /// key-encryption key fetches it once after each start, and keeps it only in memory.
    pub(super) async fn access_key_cipher(&self, ca: &Bytes) -> Result<AccessKeyCipher> {
        if let Some((_, cipher)) = self.key_cipher.read().as_ref().filter(|(of, _)| of == ca) {
            return Ok(cipher.clone());
        }
        let generation = CaGeneration::of_issuer(ca)?;
        let cipher = match self.derive_access_key_cipher(generation) {
            Ok(cipher) => cipher,
            // Boxed, because every request of a gateway would otherwise copy this future.
            Err(_) => Box::pin(self.fetch_access_key_cipher(generation)).await?,
        };
        *self.key_cipher.write() = Some((ca.clone(), cipher.clone()));
        Ok(cipher)
    }

    async fn fetch_access_key_cipher(&self, ca: CaGeneration) -> Result<AccessKeyCipher> {
        let fetched = self
            .cluster
            .call_leader(GroupId::ROOT, call::CipherOfCa(ca), REQUEST_TIMEOUT)
            .await;
        let key = fetched.map_err(|cause| {
            let why = "no node with the file `ca.seal` is available to decrypt access keys";
            Error::unavailable(format!("{why} ({})", cause.message)).hint("see `dfs status`")
        })?;
        Ok(AccessKeyCipher::from_key(&key))
    }

    /// Derives the cipher from this node's key-encryption key.
    ///
    /// # Errors
    /// `unavailable` unless `ca` signs, and this node can decrypt it.
    pub(crate) fn derive_access_key_cipher(&self, ca: CaGeneration) -> Result<AccessKeyCipher> {
        let (authority, kek) = self.signer()?;
        self.ensure_may_share_secrets()?;
        if authority.generation() != ca {
            return Err(Error::unavailable("the CA has been replaced meanwhile"));
        }
        Ok(AccessKeyCipher::derive(&kek))
    }
}

fn scope_of(new: &NewKey, admin: bool, created: WallTime) -> KeyScope {
    KeyScope {
        prefix: new.prefix.clone(),
        actions: new.actions,
        admin,
        expires: (new.ttl_ms).map(|ms| WallTime(created.0.saturating_add_unsigned(ms))),
    }
}

fn key_exists(id: &str, how: &str) -> Error {
    Error::new(Code::Exists, format!("access key {id} exists {how}"))
        .hint("remove it first with `dfs key rm`")
}

/// Like [`ensure_well_formed`], for a key of another store.
pub(crate) fn ensure_importable(id: &str, secret: &SecretKey) -> Result<()> {
    if key_id::is_generated(id) {
        let error = Error::usage("an access key that dfs has generated cannot be imported");
        return Err(error.hint(NEW_KEY_HINT));
    }
    ensure_well_formed(id, secret)
}

/// Checks the form of an id and a secret. The errors quote neither.
fn ensure_well_formed(id: &str, secret: &SecretKey) -> Result<()> {
    if key_id::is_session(id) {
        return Err(Error::usage("the id of a session cannot be that of a key").hint(NEW_KEY_HINT));
    }
    if !key_id::is_valid(id) {
        let (least, most) = key_id::BYTES.into_inner();
        let why = format!(
            "an access key has {least} to {most} ASCII characters, without spaces or any of `{}`",
            key_id::SEPARATORS
        );
        return Err(Error::usage(why).hint(NEW_KEY_HINT));
    }
    let secret = secret.expose();
    if !SECRET_BYTES.contains(&secret.len()) || secret.contains(char::is_control) {
        let (least, most) = SECRET_BYTES.into_inner();
        let why = format!("a secret key is one line of {least} to {most} bytes");
        return Err(Error::usage(why).hint("give a file that contains only the secret"));
    }
    Ok(())
}

/// Returns the cipher of a view's CA, followed by those that it has replaced.
pub(super) fn with_older_ciphers(
    cipher: AccessKeyCipher,
    view: &ClusterView,
) -> impl Iterator<Item = AccessKeyCipher> {
    let sealed = CaState::of(&view.extensions).older_ciphers;
    let older = Vec::from_iter(sealed.iter().filter_map(|it| cipher.open_older(it)));
    [cipher].into_iter().chain(older)
}
