//! Pure: applies the root group's commands about identities (rule 12). Only revocations are in the cluster
//! view: a certificate is valid without a record, because a node can sign one without a quorum.

use crate::accounts::attachments::remove_attachments;
use crate::accounts::keys::without;
use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use crate::limits::{USER_IDENTITIES_MAX, USER_REVOCATIONS_MAX};
use crate::read::{self, get_record, scan_prefix};
use crate::records::{IDENTITIES, IdentityRecord, encoded};
use bytes::Bytes;
use dfs_core::error::{Code, Result};
use dfs_core::types::WallTime;
use dfs_proto::sign_in::{IdentityId, RevokedIdentities};
use dfs_store::KeyspaceRead;

const DAY_MS: i64 = 24 * 3_600_000;
/// How long a local user's revocation is kept: the year of a certificate, and a month for wrong clocks.
const LOCAL_REVOCATION_MS: i64 = 396 * DAY_MS;
/// The same for a user of a provider, whose certificates last at most a week.
const BOUND_REVOCATION_MS: i64 = 37 * DAY_MS;

/// Returns the identities of one user, or of all, sorted by user and id. Some may have expired.
pub fn identities(view: &dyn KeyspaceRead, user: Option<&str>) -> Result<Vec<IdentityRecord>> {
    scan_prefix(view, &user.map_or(vec![IDENTITIES], prefix_of))
}

/// Returns one identity, unless it was revoked or is not listed.
pub fn identity(
    view: &dyn KeyspaceRead,
    user: &str,
    id: IdentityId,
) -> Result<Option<IdentityRecord>> {
    get_record(view, &key_of(user, id))
}

impl RootBatch<'_> {
    pub(crate) fn put_identity(&mut self, mut new: IdentityRecord, now: WallTime) -> CommandResult {
        let name = new.info.user.clone();
        let id = new.info.id;
        let user = read::user(self.view, &name)?.map(|user| user.account);
        if user.is_none_or(|it| it.revoked || it.is_disabled() || it.has_revoked(id)) {
            let why = format!("identity {id} of {name} was revoked, or its user is disabled");
            return reject(Code::Denied, why, "ask an administrator");
        }
        let mut others = 0;
        for old in identities(self.view, Some(&name))? {
            if old.info.id == id {
                new.info.created = old.info.created;
                new.info.device = old.info.device;
            } else if old.info.expires <= now {
                self.put(key_of(&name, old.info.id), None);
            } else {
                others += 1;
            }
        }
        if others >= USER_IDENTITIES_MAX {
            let why = format!("{name} has {USER_IDENTITIES_MAX} identities already");
            return reject(Code::Conflict, why, "revoke one with `dfs identity revoke`");
        }
        self.put(key_of(&name, id), encoded(&new));
        Ok(Ok(RootOutput::Nothing))
    }

    pub(crate) fn revoke_identity(
        &mut self,
        name: &str,
        id: IdentityId,
        now: WallTime,
    ) -> CommandResult {
        let Some(mut user) = read::user(self.view, name)? else {
            let hint = "`dfs user ls` lists them";
            return reject(Code::NotFound, format!("there is no user {name}"), hint);
        };
        let account = &mut user.account;
        if account.revoked || account.has_revoked(id) {
            return Ok(Ok(RootOutput::Nothing));
        }
        let RevokedIdentities(mut revoked) = account.extensions.get().unwrap_or_default();
        if revoked.len() >= USER_REVOCATIONS_MAX {
            // Only now, so that a wrong clock seldom undoes a revocation.
            revoked.retain(|(_, until)| *until > now);
        }
        if revoked.len() >= USER_REVOCATIONS_MAX {
            let why = format!("{name} has {USER_REVOCATIONS_MAX} revoked identities already");
            return reject(Code::Conflict, why, "use `dfs user disable` instead");
        }
        let kept_ms = (account.binding()).map_or(LOCAL_REVOCATION_MS, |_| BOUND_REVOCATION_MS);
        revoked.push((id, WallTime(now.0.saturating_add(kept_ms))));
        account.extensions.set(&RevokedIdentities(revoked));
        remove_attachments(account, |it| it.identity == Some(id));
        self.remove_unspent_tokens(account)?;
        self.put(key_of(name, id), None);
        let keys = without(account.access_keys(), |key| key.identity == Some(id));
        self.store_access_keys(user, keys);
        Ok(Ok(RootOutput::Nothing))
    }

    /// Drops the records of a user's identities, with their refresh tokens.
    pub(super) fn forget_identities(&mut self, name: &str) -> Result<()> {
        for old in identities(self.view, Some(name))? {
            self.put(key_of(name, old.info.id), None);
        }
        Ok(())
    }
}

fn prefix_of(user: &str) -> Vec<u8> {
    [&[IDENTITIES], user.as_bytes(), &[0]].concat()
}

fn key_of(user: &str, id: IdentityId) -> Bytes {
    [&prefix_of(user)[..], &id.0.to_be_bytes()].concat().into()
}
