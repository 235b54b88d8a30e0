//! Pure: applies the root group's commands about the users who sign in through a provider (rule 13).

use super::users::{AccountEditor, ensure_enabled, ensure_few_groups};
use crate::batch::{CommandResult, RootBatch};
use crate::command::RootOutput;
use crate::records::UserRecord;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::Subject;
use dfs_proto::UserInfo;
use dfs_proto::sign_in::{Binding, ExternalAccount, OBJECT_LOCK_GROUP};

/// Names that mean something before a user or a group has them.
const RESERVED_NAMES: [&str; 4] = [OBJECT_LOCK_GROUP, "root", "anonymous", "lifecycle"];

impl RootBatch<'_> {
    /// Binds a user to an account of a provider.
    pub(crate) fn bind_user(&mut self, name: &str, binding: &Binding) -> CommandResult {
        let bound = self.edit_accounts()?.bind(name, binding);
        Ok(bound.map(RootOutput::User))
    }

    /// Creates or updates the user who is bound to an account of a provider.
    pub(crate) fn sign_in(&mut self, external: &ExternalAccount) -> CommandResult {
        let user = self.edit_accounts()?.sign_in(external);
        Ok(user.map(RootOutput::User))
    }
}

impl AccountEditor<'_, '_> {
    fn bind(&mut self, name: &str, binding: &Binding) -> Result<UserInfo> {
        let Some(mut user) = self.find(name)? else {
            let error = Error::not_found(format!("there is no user {name}"));
            return Err(error.hint("create it with `dfs user create`"));
        };
        if let Some(other) = self.find_bound(binding) {
            if other.account.name == name {
                return Ok(other.into_info(&self.names));
            }
            let why = format!("{} is bound to this account", other.account.name);
            return Err(Error::new(Code::Exists, why).hint("`dfs user ls --json` shows that"));
        }
        let account = &mut user.account;
        let is_used = user.certificates > 0 || account.admin || !account.access_keys().is_empty();
        if is_used || account.binding().is_some() {
            let why = format!("{name} has logged in, has a key, or is bound to another account");
            return Err(Error::new(Code::Conflict, why).hint("create another user"));
        }
        account.extensions.set(binding);
        Ok(self.store(user))
    }

    fn sign_in(&mut self, external: &ExternalAccount) -> Result<UserInfo> {
        let mut user = match self.find_bound(&external.binding) {
            Some(user) => user,
            None => self.create_bound(external)?,
        };
        let account = &mut user.account;
        // This rejects a removed user.
        self.find(&account.name)?;
        ensure_enabled(account)?;
        let groups = external.gids(&self.names.groups, account.gid);
        ensure_few_groups(groups.len())?;
        let claims_at = external.binding.claims_at;
        if claims_at >= user.confirmed_at && external.changes(account, &groups) {
            account.groups = groups;
            account.admin = external.admin;
            account.extensions.set(&external.binding);
        }
        user.confirmed_at = user.confirmed_at.max(claims_at);
        Ok(self.store(user))
    }

    /// A user may choose a name at the provider, so it must give no rights of an existing user or group.
    fn create_bound(&mut self, external: &ExternalAccount) -> Result<UserRecord> {
        let name = &external.name;
        Subject::user(name, name, false)?;
        let is_taken = self.users.iter().any(|user| user.account.name == *name);
        // `dfs chown` would take a number for this user's name.
        let is_reserved = RESERVED_NAMES.contains(&name.as_str()) || name.parse::<u32>().is_ok();
        if is_taken || is_reserved || self.find_group(name).is_some() {
            let why = format!("another user or a group has the name {name}, or it is reserved");
            let hint = format!(
                "an administrator can choose another with `dfs user bind NAME --subject {:?}`",
                external.binding.subject
            );
            return Err(Error::new(Code::Denied, why).hint(hint));
        }
        let gid = self.gid_of(name)?;
        self.create(name, None, gid)
    }

    fn find_bound(&self, binding: &Binding) -> Option<UserRecord> {
        let is_bound =
            |user: &&UserRecord| user.account.binding().is_some_and(|it| it.is_same(binding));
        self.users.iter().find(is_bound).cloned()
    }
}
