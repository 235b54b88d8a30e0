//! Pure: applies the root group's commands about access keys (rule 9). A user's keys are a field of
//! the user's record, so they reach every node with the cluster view.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use crate::limits::{ACCESS_KEYS_MAX, KEY_PREFIX_BYTES_MAX, USER_ACCESS_KEYS_MAX};
use crate::read;
use crate::records::{UserRecord, encoded, user_key};
use dfs_core::error::Code;
use dfs_core::types::CaGeneration;
use dfs_proto::{AccessKey, AccessKeys};

impl RootBatch<'_> {
    /// Gives a user another key. A retry gets the stored key, with the first attempt's secret.
    pub(crate) fn add_access_key(
        &mut self,
        sealed_under: CaGeneration,
        name: &str,
        key: AccessKey,
    ) -> CommandResult {
        if sealed_under != self.ca_state().signer {
            return reject(
                Code::Busy,
                "the CA has been replaced meanwhile",
                "try again",
            );
        }
        let Some(user) = read::user(self.view, name)?.filter(|user| !user.account.revoked) else {
            let hint = "`dfs user ls` lists them";
            return reject(Code::NotFound, format!("there is no user {name}"), hint);
        };
        if key.identity.is_some_and(|id| user.account.has_revoked(id)) {
            return reject(Code::Denied, "this identity was revoked", "log in again");
        }
        if user.account.binding().is_some() && key.identity.is_none() && key.parent.is_none() {
            let why = format!("{name} signs in through a provider, and can have no lasting key");
            return reject(Code::Denied, why, "give the application a local user");
        }
        let mut keys = user.account.access_keys();
        if let Some(known) = keys.iter().find(|known| known.id == key.id)
            && known.parent == key.parent
        {
            return Ok(Ok(RootOutput::AccessKey(Box::new(known.clone()))));
        }
        if key.scope.prefix.as_str().len() > KEY_PREFIX_BYTES_MAX {
            let why = format!("the prefix of a key has at most {KEY_PREFIX_BYTES_MAX} bytes");
            return reject(Code::Usage, why, "choose a shorter --prefix");
        }
        if let Some(id) = &key.parent {
            let Some(parent) = keys.iter().find(|known| known.id == *id) else {
                let why = format!("access key {id} is not a key of {name}");
                return reject(Code::Denied, why, "create the key with `dfs key create`");
            };
            if !key.scope.is_within(&parent.scope) {
                let why = format!("access key {id} cannot create a key with more rights");
                let hint = "keep within its prefix, its actions and its expiry";
                return reject(Code::Denied, why, hint);
            }
        }
        let users = read::users(self.view)?;
        let all = users.iter().flat_map(|user| user.account.access_keys());
        let all: Vec<AccessKey> = all.collect();
        if all.iter().any(|known| known.id == key.id) {
            return reject(Code::Conflict, "the key id is already in use", "try again");
        }
        let others = all.len() - keys.len();
        if keys.len() >= USER_ACCESS_KEYS_MAX || all.len() >= ACCESS_KEYS_MAX {
            // Only now, so that an expired key stays visible and a wrong clock seldom costs a key.
            keys.retain(|old| !old.scope.has_expired(key.created));
        }
        let hint = "remove one with `dfs key rm`";
        if keys.len() >= USER_ACCESS_KEYS_MAX {
            let why = format!("{name} has {USER_ACCESS_KEYS_MAX} access keys already");
            return reject(Code::Conflict, why, hint);
        }
        if others + keys.len() >= ACCESS_KEYS_MAX {
            let why = format!("the cluster has {ACCESS_KEYS_MAX} access keys already");
            return reject(Code::Conflict, why, hint);
        }
        keys.push(key.clone());
        self.store_access_keys(user, keys);
        Ok(Ok(RootOutput::AccessKey(Box::new(key))))
    }

    /// Removes a key and all keys that were created with it, provided that `owner` has it. `None`:
    /// any user.
    pub(crate) fn remove_access_key(&mut self, id: &str, owner: Option<&str>) -> CommandResult {
        for user in read::users(self.view)? {
            if owner.is_some_and(|name| name != user.account.name) {
                continue;
            }
            let keys = user.account.access_keys();
            if keys.iter().any(|key| key.id == id) {
                self.store_access_keys(user, without(keys, |key| key.id == id));
            }
        }
        Ok(Ok(RootOutput::Nothing))
    }

    pub(crate) fn store_access_keys(&mut self, mut user: UserRecord, keys: Vec<AccessKey>) {
        user.account.extensions.set_or_remove(&AccessKeys(keys));
        self.put_and_bump_view(user_key(&user.account.name), encoded(&user));
    }
}

/// Returns a user's keys without those that match, and without all that were created with them.
pub(super) fn without(
    keys: Vec<AccessKey>,
    matches: impl Fn(&AccessKey) -> bool,
) -> Vec<AccessKey> {
    let mut kept = Vec::new();
    let mut removed = Vec::new();
    // A key comes after its parent.
    for key in keys {
        if matches(&key) || key.parent.as_ref().is_some_and(|it| removed.contains(it)) {
            removed.push(key.id)
        } else {
            kept.push(key)
        }
    }
    kept
}
