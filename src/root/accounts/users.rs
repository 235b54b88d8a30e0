//! Pure: applies the root group's commands about users and their groups (rule 8). A user's record
//! is never deleted, which is what keeps a name or a uid from being used twice.

use crate::accounts::attachments::remove_attachments;
use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use crate::limits::{SUPPLEMENTARY_GROUPS_MAX, USER_GROUPS_MAX, USERS_MAX};
use crate::read;
use crate::records::{USER_GROUPS, UserRecord, encoded, key, user_key};
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::AUTOMATIC_ID_MIN;
use dfs_core::types::{Extensions, Gid, QuotaChange, Uid, WallTime};
use dfs_proto::sign_in::{Disabled, SessionGeneration};
use dfs_proto::{
    AccessKeys, AccountTable, GroupAccount, HighestRemovedGid, NewUser, RateLimits, UserAccount,
    UserChange, UserInfo,
};
use std::collections::BTreeSet;

/// `chown(2)` takes this uid to mean "no change".
const UID_NONE: Uid = Uid(u32::MAX);

impl RootBatch<'_> {
    /// Creates a user who has no certificate yet.
    pub(crate) fn add_user(&mut self, new: &NewUser) -> CommandResult {
        let added = self.edit_accounts()?.add(new);
        Ok(added.map(RootOutput::User))
    }

    /// Changes a user's groups or rate limits.
    pub(crate) fn set_user(&mut self, change: &UserChange) -> CommandResult {
        let changed = self.edit_accounts()?.change(change);
        Ok(changed.map(RootOutput::User))
    }

    /// Changes a user's quota. That of a removed user still limits the files that the user owns.
    pub(crate) fn set_user_quota(&mut self, name: &str, change: QuotaChange) -> CommandResult {
        let Some(mut user) = read::user(self.view, name)? else {
            let hint = "`dfs user ls` lists them";
            return reject(Code::NotFound, format!("there is no user {name}"), hint);
        };
        let old = user.account.extensions.get().unwrap_or_default();
        if change.apply(old) != old {
            user.account.extensions.set_or_remove(&change.apply(old));
            self.put_and_bump_view(user_key(name), encoded(&user));
        }
        Ok(Ok(RootOutput::Nothing))
    }

    /// Creates a group without members.
    pub(crate) fn add_group(&mut self, name: &str, gid: Option<Gid>) -> CommandResult {
        let added = self.edit_accounts()?.add_group(name, gid);
        Ok(added.map(RootOutput::Group))
    }

    /// Removes a group and its memberships, unless it is a user's primary group.
    pub(crate) fn remove_group(&mut self, gid: Gid) -> CommandResult {
        let groups = read::user_groups(self.view)?;
        let Some(group) = groups.iter().find(|group| group.gid == gid) else {
            return Ok(Ok(RootOutput::Nothing));
        };
        for mut user in read::users(self.view)? {
            let account = &mut user.account;
            if account.gid == gid && !account.revoked {
                let why = format!("{} is the primary group of {}", group.name, account.name);
                let hint = "give the user another with `dfs user set NAME --group GROUP`";
                return reject(Code::Conflict, why, hint);
            }
            if account.groups.contains(&gid) {
                account.groups.retain(|other| *other != gid);
                self.put(user_key(&user.account.name), encoded(&user));
            }
        }
        let highest = self.cluster.extensions.get::<HighestRemovedGid>();
        if gid.0 >= AUTOMATIC_ID_MIN && highest.is_none_or(|it| it.0 < gid) {
            self.cluster.extensions.set(&HighestRemovedGid(gid));
        }
        self.put_and_bump_view(key(USER_GROUPS, gid.0.into()), None);
        Ok(Ok(RootOutput::Nothing))
    }

    /// Counts a new certificate of a user, and creates the user if necessary.
    pub(crate) fn admit_user(
        &mut self,
        name: &str,
        group: Option<&str>,
        admin: bool,
    ) -> CommandResult {
        let admitted = self.edit_accounts()?.admit(name, group, admin);
        self.set_user_issuer(name, self.ca_state().signer)?;
        Ok(admitted.map(|user| RootOutput::User(UserInfo { admin, ..user })))
    }

    /// Answers a retry of [`Self::admit_user`].
    pub(crate) fn readmit_user(&mut self, name: &str, admin: bool) -> CommandResult {
        let accounts = self.edit_accounts()?;
        let user = match accounts.find(name) {
            Ok(Some(user)) => user.into_info(&accounts.names),
            Ok(None) => return Err(Error::corrupt("a spent token names no user")),
            Err(rejection) => return Ok(Err(rejection)),
        };
        Ok(Ok(RootOutput::User(UserInfo { admin, ..user })))
    }

    /// Revokes a user's certificates and keys, unless the user is the only administrator.
    pub(crate) fn remove_user(&mut self, name: &str) -> CommandResult {
        let Some(mut user) = read::user(self.view, name)? else {
            let hint = "`dfs user ls` lists them";
            return reject(Code::NotFound, format!("there is no user {name}"), hint);
        };
        if let Err(rejection) = self.ensure_other_admin(&user.account)? {
            return Ok(Err(rejection));
        }
        if !user.account.revoked {
            self.forget_identities(name)?;
            user.account.revoked = true;
            remove_attachments(&mut user.account, |_| true);
            (user.account.extensions).set_or_remove(&AccessKeys::default());
            self.put_and_bump_view(user_key(name), encoded(&user));
        }
        Ok(Ok(RootOutput::Nothing))
    }

    /// Suspends or resumes a user's credentials, unless the user is the only administrator. Sessions are not
    /// resumed, because no administrator could find and revoke a stolen one.
    pub(crate) fn set_user_disabled(&mut self, name: &str, is_disabled: bool) -> CommandResult {
        let Some(mut user) = read::user(self.view, name)?.filter(|it| !it.account.revoked) else {
            let hint = "`dfs user ls` lists them";
            return reject(Code::NotFound, format!("there is no user {name}"), hint);
        };
        if !is_disabled {
            let fields = &mut user.account.extensions;
            if fields.take::<Disabled>().is_some() {
                let SessionGeneration(ended) = fields.get().unwrap_or_default();
                fields.set(&SessionGeneration(ended.saturating_add(1)));
            }
        } else if let Err(rejection) = self.ensure_other_admin(&user.account)? {
            return Ok(Err(rejection));
        } else {
            self.remove_unspent_tokens(&user.account)?;
            user.account.extensions.set(&Disabled);
        }
        self.put_and_bump_view(user_key(name), encoded(&user));
        Ok(Ok(RootOutput::Nothing))
    }

    /// The administrators of a provider do not count, because it may be down (rule 13).
    fn ensure_other_admin(&self, user: &UserAccount) -> Result<Result<()>> {
        let mut others = read::users(self.view)?.into_iter().map(|it| it.account);
        if !user.is_local_admin() || others.any(|it| it.is_local_admin() && it.name != user.name) {
            return Ok(Ok(()));
        }
        let why = format!("{} is the only administrator", user.name);
        let error = Error::new(Code::Conflict, why);
        Ok(Err(error.hint("add another administrator first")))
    }
}

impl<'a> RootBatch<'a> {
    pub(super) fn edit_accounts(&mut self) -> Result<AccountEditor<'_, 'a>> {
        Ok(AccountEditor {
            users: read::users(self.view)?,
            names: AccountTable {
                users: Vec::new(),
                groups: read::user_groups(self.view)?,
            },
            batch: self,
        })
    }
}

/// Changes one user. It has read all that it needs, so each of its errors is a rejection.
pub(super) struct AccountEditor<'b, 'a> {
    batch: &'b mut RootBatch<'a>,
    /// All users before the change.
    pub(super) users: Vec<UserRecord>,
    /// All groups, including those that the change creates.
    pub(super) names: AccountTable,
}

impl AccountEditor<'_, '_> {
    fn add(&mut self, new: &NewUser) -> Result<UserInfo> {
        let known = self.find(&new.name)?;
        if let Some(user) = known.clone().filter(|it| it.account.binding().is_some())
            && new.uid == Some(user.account.uid)
            && new.groups.is_empty()
        {
            return Ok(user.into_info(&self.names));
        }
        ensure_not_chosen(&self.users, &new.name)?;
        let (gid, groups) = self.memberships(new)?;
        let Some(known) = known else {
            let mut user = self.create(&new.name, new.uid, gid)?;
            user.account.groups = groups;
            return Ok(self.store(user));
        };
        let user = &known.account;
        if new.uid.is_some_and(|uid| uid != user.uid) || (gid, &groups) != (user.gid, &user.groups)
        {
            let why = format!("user {} exists, with another uid or other groups", new.name);
            return Err(Error::new(Code::Exists, why).hint("`dfs user ls` shows them"));
        }
        Ok(known.into_info(&self.names))
    }

    fn change(&mut self, change: &UserChange) -> Result<UserInfo> {
        let name = &change.name;
        let is_named = |user: &&UserRecord| user.account.name == *name && !user.account.revoked;
        let Some(mut user) = self.users.iter().find(is_named).cloned() else {
            let error = Error::not_found(format!("there is no user {name}"));
            return Err(error.hint("`dfs user ls` lists them"));
        };
        let account = &mut user.account;
        let changes_others = change.groups.len() > 1
            || !change.add_groups.is_empty()
            || !change.remove_groups.is_empty();
        if changes_others && account.binding().is_some() {
            let why = format!("the supplementary groups of {name} come from a provider");
            let hint = "change them there, or map them with `dfs sso set`";
            return Err(Error::new(Code::Conflict, why).hint(hint));
        }
        if let Some((primary, others)) = self.existing_gids(&change.groups)?.split_first() {
            account.gid = *primary;
            account.groups = others.to_vec();
        }
        let left = self.existing_gids(&change.remove_groups)?;
        if left.contains(&account.gid) {
            let group = self.names.group_name(account.gid);
            let why = format!("{group} is the primary group of {name}");
            return Err(Error::new(Code::Conflict, why).hint("choose another with --group"));
        }
        let groups = &mut account.groups;
        groups.extend(self.existing_gids(&change.add_groups)?);
        groups.retain(|gid| *gid != account.gid && !left.contains(gid));
        groups.sort_unstable();
        groups.dedup();
        ensure_few_groups(groups.len())?;
        let old = account.limits();
        account.extensions.set_or_remove(&RateLimits {
            requests_per_second: (change.requests_per_second).unwrap_or(old.requests_per_second),
            bytes_per_second: change.bytes_per_second.unwrap_or(old.bytes_per_second),
        });
        Ok(self.store(user))
    }

    fn add_group(&mut self, name: &str, gid: Option<Gid>) -> Result<Gid> {
        let Some(gid) = gid else {
            return self.gid_of(name);
        };
        let mut groups = self.names.groups.iter();
        match groups.find(|group| group.name == name || group.gid == gid) {
            Some(known) if known.name == name && known.gid == gid => Ok(gid),
            Some(known) => {
                let why = format!("group {} exists, with gid {}", known.name, known.gid);
                Err(Error::new(Code::Exists, why).hint("`dfs group ls` lists them"))
            }
            None if gid.0 >= AUTOMATIC_ID_MIN => {
                let why = format!("gids from {AUTOMATIC_ID_MIN} on are assigned automatically");
                Err(Error::usage(why).hint("choose a lower --gid"))
            }
            None => self.create_group(name, gid),
        }
    }

    fn admit(&mut self, name: &str, group: Option<&str>, admin: bool) -> Result<UserInfo> {
        let known = self.find(name)?;
        if let Some(UserRecord { account, .. }) = &known {
            if account.binding().is_some() {
                let why = format!("{name} signs in through a provider");
                return Err(Error::new(Code::Denied, why).hint("use `dfs login --sso`"));
            }
            ensure_enabled(account)?;
        }
        let gid = match (group, &known) {
            (None, Some(user)) => user.account.gid,
            _ => self.gid_of(group.unwrap_or(name))?,
        };
        let mut user = match known {
            Some(user) => user,
            None => self.create(name, None, gid)?,
        };
        user.account.gid = gid;
        // A new certificate with fewer rights does not revoke the rights of an earlier one.
        user.account.admin |= admin;
        user.certificates += 1;
        Ok(self.store(user))
    }

    /// Returns the user of this name. Rejects the name of a removed user.
    pub(super) fn find(&self, name: &str) -> Result<Option<UserRecord>> {
        match self.users.iter().find(|user| user.account.name == name) {
            Some(user) if user.account.revoked => {
                let error = Error::new(Code::Denied, format!("user {name} was removed"));
                Err(error.hint("use another name"))
            }
            found => Ok(found.cloned()),
        }
    }

    /// Returns the primary group and the supplementary groups of a new user.
    fn memberships(&mut self, new: &NewUser) -> Result<(Gid, Vec<Gid>)> {
        let (primary, others) = new.groups.split_first().unwrap_or((&new.name, &[]));
        ensure_few_groups(others.len())?;
        let primary = self.gid_of(primary)?;
        let others = others.iter().map(|name| self.gid_of(name));
        let mut others: BTreeSet<Gid> = others.collect::<Result<_>>()?;
        others.remove(&primary);
        Ok((primary, others.into_iter().collect()))
    }

    /// Returns the gid of a group, and creates the group if necessary.
    pub(super) fn gid_of(&mut self, name: &str) -> Result<Gid> {
        ensure_not_chosen(&self.users, name)?;
        if let Some(gid) = self.find_group(name) {
            return Ok(gid);
        }
        let gid = self.batch.cluster.next_gid;
        self.batch.cluster.next_gid = gid.next();
        self.create_group(name, gid)
    }

    pub(super) fn find_group(&self, name: &str) -> Option<Gid> {
        let group = self.names.groups.iter().find(|group| group.name == name);
        group.map(|group| group.gid)
    }

    /// Returns the gids of groups that must exist.
    fn existing_gids(&self, names: &[String]) -> Result<Vec<Gid>> {
        let gids = names.iter().map(|name| {
            self.find_group(name).ok_or_else(|| {
                Error::not_found(format!("there is no group {name}"))
                    .hint("create it with `dfs group create`")
            })
        });
        gids.collect()
    }

    fn create_group(&mut self, name: &str, gid: Gid) -> Result<Gid> {
        let groups = &mut self.names.groups;
        if groups.len() >= USER_GROUPS_MAX {
            return Err(Error::failed(format!(
                "there are {USER_GROUPS_MAX} groups already"
            )));
        }
        let group = GroupAccount {
            name: name.to_owned(),
            gid,
            extensions: Extensions::default(),
        };
        self.batch
            .put_and_bump_view(key(USER_GROUPS, gid.0.into()), encoded(&group));
        groups.push(group);
        Ok(gid)
    }

    /// Returns the record of a new user, with the given uid or else an automatic one.
    pub(super) fn create(&mut self, name: &str, uid: Option<Uid>, gid: Gid) -> Result<UserRecord> {
        if self.users.len() >= USERS_MAX {
            let error = Error::failed(format!("there are {USERS_MAX} users already"));
            return Err(error.hint("removed users count too, because uids are never reused"));
        }
        let account = UserAccount {
            name: name.to_owned(),
            uid: match uid {
                Some(uid) => self.ensure_free(uid).map(|()| uid)?,
                None => self.automatic_uid(),
            },
            gid,
            groups: Vec::new(),
            admin: false,
            revoked: false,
            extensions: Extensions::default(),
        };
        Ok(UserRecord {
            account,
            certificates: 0,
            confirmed_at: WallTime(0),
        })
    }

    fn ensure_free(&self, uid: Uid) -> Result<()> {
        let reserved = [UID_NONE, Uid::ANONYMOUS, Uid::LIFECYCLE, Uid::VOLUME];
        if reserved.contains(&uid) || uid.is_attachment() {
            return Err(Error::usage(format!("uid {uid} is reserved")).hint("use another uid"));
        }
        let Some(owner) = self.users.iter().find(|user| user.account.uid == uid) else {
            return Ok(());
        };
        let why = format!("uid {uid} was given to {}", owner.account.name);
        Err(Error::new(Code::Exists, why).hint("use another uid; none is ever reused"))
    }

    /// Allocates the next uid that no administrator has chosen for a user.
    fn automatic_uid(&mut self) -> Uid {
        let taken: BTreeSet<Uid> = self.users.iter().map(|user| user.account.uid).collect();
        let mut uid = self.batch.cluster.next_uid;
        while taken.contains(&uid) {
            uid = uid.next();
        }
        self.batch.cluster.next_uid = uid.next();
        uid
    }

    /// Stages a user's record. A further certificate alone does not change the cluster view.
    pub(super) fn store(&mut self, user: UserRecord) -> UserInfo {
        let key = user_key(&user.account.name);
        let value = encoded(&user);
        if self.users.iter().any(|old| old.account == user.account) {
            self.batch.put(key, value)
        } else {
            self.batch.put_and_bump_view(key, value)
        }
        user.into_info(&self.names)
    }
}

/// Rejects the name of a provider's user, and so of that user's own group. The user may have chosen it in
/// order to get what an administrator means for another user.
pub(super) fn ensure_not_chosen(users: &[UserRecord], name: &str) -> Result<()> {
    let mut accounts = users.iter().map(|user| &user.account);
    let user = accounts.find(|user| user.name == name);
    let Some((user, binding)) = user.and_then(|user| Some((user, user.binding()?))) else {
        return Ok(());
    };
    let why = format!(
        "{name} is the user and the group of the account {:?} at {}",
        binding.subject, binding.issuer
    );
    let hint = format!(
        "choose another name; to create that user's home, add --uid {}",
        user.uid
    );
    Err(Error::new(Code::Exists, why).hint(hint))
}

pub(super) fn ensure_enabled(user: &UserAccount) -> Result<()> {
    if user.is_disabled() {
        let error = Error::new(Code::Denied, format!("user {} is disabled", user.name));
        return Err(error.hint("ask an administrator"));
    }
    Ok(())
}

pub(super) fn ensure_few_groups(supplementary: usize) -> Result<()> {
    if supplementary > SUPPLEMENTARY_GROUPS_MAX {
        let why = format!("a user has at most {SUPPLEMENTARY_GROUPS_MAX} supplementary groups");
        return Err(Error::usage(why));
    }
    Ok(())
}
