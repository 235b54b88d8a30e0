//! Reads the users, groups and settings of a cluster, and restores them with their numeric ids.
//! Entries store only those ids, so they decide who owns the restored files.

use crate::format::{BackupAccounts, BackupGroup, BackupUser, Manifest};
use dfs_client::admin::{self, NewUser, UserChange};
use dfs_client::sign_in::Binding;
use dfs_client::{Client, OpIds, QuotaSubject};
use dfs_core::config::cluster::Setting;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::AUTOMATIC_ID_MIN;
use dfs_core::types::{DfsPath, Gid, QuotaChange, ReadLevel, WallTime};
use futures::future::BoxFuture;
use std::collections::BTreeMap;

/// The group that briefly holds an automatic gid that has to be skipped.
const PLACEHOLDER_GROUP: &str = "dfs-restore-placeholder";
/// The most automatic gids that a restore skips in a row. Each takes two requests.
const SKIPPED_GIDS_MAX: u32 = 100_000;

/// Returns the accounts and settings of the cluster. Only an administrator may read them.
pub(crate) async fn read_accounts(client: &Client) -> Result<BackupAccounts> {
    let mut accounts = BackupAccounts {
        highest_removed_gid: client.admin().call(admin::HighestRemovedGid).await?,
        ..BackupAccounts::default()
    };
    let limits = BTreeMap::from_iter(client.admin().call(admin::RateLimits).await?);
    for user in client.admin().call(admin::Users).await? {
        let limits = limits.get(&user.uid).copied().unwrap_or_default();
        accounts.users.push(BackupUser {
            name: user.name,
            uid: user.uid,
            group: user.group,
            groups: user.groups,
            admin: user.admin,
            removed: user.revoked,
            requests_per_second: limits.requests_per_second,
            bytes_per_second: limits.bytes_per_second,
            disabled: user.disabled,
            account: user.binding.map(|it| (it.issuer, it.subject)),
        });
    }
    for quota in client.fs().user_quotas(None).await? {
        if let QuotaSubject::User(name) = quota.subject {
            accounts.quotas.insert(name, quota.limits);
        }
    }
    for group in client.admin().call(admin::Groups).await? {
        accounts.groups.push(BackupGroup {
            name: group.name,
            gid: group.gid,
        });
    }
    let values = client.admin().call(admin::Settings).await?.cluster;
    let policies = client
        .fs()
        .policies(&DfsPath::root(), ReadLevel::Linearizable)
        .await?;
    let policy = policies
        .first()
        .map(|(_, policy)| *policy)
        .unwrap_or_default();
    // The cluster into which a backup is restored has other disks, and its objects must not expire early.
    let is_portable =
        |setting: &Setting| !matches!(setting, Setting::EncryptedDisks | Setting::LifecycleDay);
    for setting in Setting::ALL.into_iter().filter(is_portable) {
        if let Some(value) = values.get(setting).or(setting.value_in(&policy)) {
            accounts
                .settings
                .insert(setting.name().into(), setting.format(value));
        }
    }
    Ok(accounts)
}

/// Adds the users and groups of a backup to the cluster, and applies its settings. Users get their
/// groups, rate limits and accounts of providers, but no credentials and no administrator's rights. A
/// user who is disabled in the backup or in the cluster stays so. Safe to repeat.
///
/// Returns the errors of the settings that the cluster has rejected.
///
/// # Errors
/// `denied` unless the caller is an administrator; `conflict` if the cluster has given a name or an
/// id to another account; `usage` if the backup has none.
pub fn restore_accounts<'a>(
    client: &'a Client,
    manifest: &'a Manifest,
) -> BoxFuture<'a, Result<Vec<Error>>> {
    Box::pin(async move {
        let wanted = accounts_of(manifest)?;
        let present = read_accounts(client).await?;
        ensure_compatible(wanted, &present)?;
        restore_groups(client, wanted, &present).await?;
        for user in &wanted.users {
            restore_user(client, user, wanted, &present).await?;
        }
        // These come last, because the group of a bound user takes no new users.
        for user in &wanted.users {
            restore_binding(client, user, &present).await?;
        }
        let mut rejected = Vec::new();
        for (name, value) in &wanted.settings {
            if restore_setting(client, name, value).await.is_err() {
                rejected.push((name, value));
            }
        }
        // A value may be valid only after another is set, as `merge_entries` after `split_entries`.
        let mut errors = Vec::new();
        for (name, value) in rejected {
            errors.extend(restore_setting(client, name, value).await.err());
        }
        Ok(errors)
    })
}

/// Gives the users of a backup their quotas. Call it once their files are restored, which may have
/// been above the limits.
///
/// # Errors
/// Those of [`Fs::set_quota`](dfs_client::Fs::set_quota).
pub async fn restore_user_quotas(client: &Client, manifest: &Manifest) -> Result<()> {
    let Some(accounts) = &manifest.accounts else {
        return Ok(());
    };
    for (name, quota) in &accounts.quotas {
        let user = QuotaSubject::User(name.clone());
        client
            .fs()
            .set_quota(user, QuotaChange::to(*quota), &OpIds::Automatic)
            .await?;
    }
    Ok(())
}

/// Returns what [`restore_accounts`] and [`restore_user_quotas`] would change, such as "create user
/// ann". Fails like the former, but cannot tell which automatic gids removed groups have used up.
pub fn planned_account_changes<'a>(
    client: &'a Client,
    manifest: &'a Manifest,
) -> BoxFuture<'a, Result<Vec<String>>> {
    Box::pin(async move {
        let wanted = accounts_of(manifest)?;
        let present = read_accounts(client).await?;
        ensure_compatible(wanted, &present)?;
        Ok(describe_changes(wanted, &present))
    })
}

fn accounts_of(manifest: &Manifest) -> Result<&BackupAccounts> {
    manifest.accounts.as_ref().ok_or_else(|| {
        Error::usage("the backup has no accounts (only an administrator's backup of / has)")
            .hint("leave out --accounts")
    })
}

fn describe_changes(wanted: &BackupAccounts, present: &BackupAccounts) -> Vec<String> {
    let mut changes = Vec::new();
    for group in missing_groups(wanted, present) {
        changes.push(format!("create group {}", group.name));
    }
    for user in &wanted.users {
        let action = match present.users.iter().find(|other| other.uid == user.uid) {
            None if user.removed => "reserve the id of removed",
            None => "create",
            Some(other) if other.removed || *other == merged(user, other) => continue,
            Some(_) if !user.removed => "update",
            Some(other) if other.admin => continue,
            Some(_) => "remove",
        };
        changes.push(format!("{action} user {}", user.name));
    }
    for (name, value) in &wanted.settings {
        if present.settings.get(name) != Some(value) {
            changes.push(format!("set {name} to {value}"));
        }
    }
    for (name, quota) in &wanted.quotas {
        if present.quotas.get(name) != Some(quota) {
            changes.push(format!("set the quota of user {name}"));
        }
    }
    changes
}

/// Returns what a restore makes of a user that the cluster has. It gives no access that was taken away
/// since, and leaves administrators and the groups from a provider as they are.
fn merged(wanted: &BackupUser, present: &BackupUser) -> BackupUser {
    let groups_of = if present.account.is_some() {
        present
    } else {
        wanted
    };
    BackupUser {
        admin: present.admin,
        disabled: present.disabled || wanted.disabled && !present.admin,
        account: present.account.clone().or(wanted.account.clone()),
        group: groups_of.group.clone(),
        groups: groups_of.groups.clone(),
        ..wanted.clone()
    }
}

/// Returns the groups to create, in the order of their ids.
fn missing_groups(wanted: &BackupAccounts, present: &BackupAccounts) -> Vec<BackupGroup> {
    let mut missing = wanted.groups.clone();
    missing.retain(|group| !present.groups.contains(group) && group.name != PLACEHOLDER_GROUP);
    missing.sort_by_key(|group| group.gid);
    missing
}

/// Checks that each name and id of the backup is either unused, or used for the same account.
fn ensure_compatible(wanted: &BackupAccounts, present: &BackupAccounts) -> Result<()> {
    fn ids(accounts: &BackupAccounts) -> impl Iterator<Item = (&'static str, &str, u32)> {
        let users = accounts
            .users
            .iter()
            .map(|user| ("user", user.name.as_str(), user.uid.0));
        let groups = accounts
            .groups
            .iter()
            .filter(|group| group.name != PLACEHOLDER_GROUP);
        users.chain(groups.map(|group| ("group", group.name.as_str(), group.gid.0)))
    }
    for (kind, name, id) in ids(wanted) {
        for (other_kind, other_name, other_id) in ids(present) {
            if kind == other_kind && (name == other_name) != (id == other_id) {
                return Err(conflict(format!(
                    "the backup has the {kind} {name} with id {id}, but the cluster has {other_name} \
                     with id {other_id}"
                )));
            }
        }
    }
    Ok(())
}

/// Creates the missing groups. A client cannot choose an automatic gid, but the cluster assigns them
/// in sequence. So those groups are created in order, and a placeholder uses up the gids between them,
/// and those of the removed groups after them, whose files a new group would otherwise get.
async fn restore_groups(
    client: &Client,
    wanted: &BackupAccounts,
    present: &BackupAccounts,
) -> Result<()> {
    let mut last_gid = (present.highest_removed_gid).map_or(AUTOMATIC_ID_MIN - 1, |gid| gid.0);
    // It stays until the next gid is taken, so that a repeated run finds the end of the sequence.
    let mut placeholder = None;
    for group in &present.groups {
        last_gid = last_gid.max(group.gid.0);
        if group.name == PLACEHOLDER_GROUP {
            placeholder = Some(group.gid);
        }
    }
    for BackupGroup { name, gid } in missing_groups(wanted, present) {
        if gid.0 < AUTOMATIC_ID_MIN {
            add_group(client, &name, Some(gid)).await?;
            continue;
        }
        skip_gids_before(client, gid, last_gid, &mut placeholder).await?;
        let assigned = add_group(client, &name, None).await?;
        if assigned != gid {
            remove_group(client, Some(assigned)).await?;
            remove_group(client, placeholder).await?;
            return Err(conflict(format!(
                "the cluster can no longer give the id {gid} to the group {name}"
            )));
        }
        last_gid = gid.0;
    }
    if let Some(removed) = wanted.highest_removed_gid {
        let next = Gid(removed.0.saturating_add(1));
        skip_gids_before(client, next, last_gid, &mut placeholder).await?;
    }
    remove_group(client, placeholder).await
}

/// Uses up the automatic gids between `last_gid` and `next`, unless they are too many.
async fn skip_gids_before(
    client: &Client,
    next: Gid,
    mut last_gid: u32,
    placeholder: &mut Option<Gid>,
) -> Result<()> {
    while (2..=SKIPPED_GIDS_MAX).contains(&next.0.saturating_sub(last_gid)) {
        remove_group(client, *placeholder).await?;
        let skipped = add_group(client, PLACEHOLDER_GROUP, None).await?;
        *placeholder = Some(skipped);
        last_gid = skipped.0;
    }
    Ok(())
}

async fn add_group(client: &Client, name: &str, gid: Option<Gid>) -> Result<Gid> {
    let name = name.to_owned();
    client.admin().call(admin::AddGroup { name, gid }).await
}

async fn remove_group(client: &Client, gid: Option<Gid>) -> Result<()> {
    if let Some(gid) = gid {
        client.admin().call(admin::RemoveGroup(gid)).await?;
    }
    Ok(())
}

/// Creates a user, or updates an existing one. A removed user is created and removed again, so that
/// no later user gets that uid and its files.
async fn restore_user(
    client: &Client,
    user: &BackupUser,
    wanted: &BackupAccounts,
    present: &BackupAccounts,
) -> Result<()> {
    let existing = present.users.iter().find(|other| other.uid == user.uid);
    let user = &existing.map_or(user.clone(), |other| merged(user, other));
    if existing.is_some_and(|other| other.removed || other == user) {
        return Ok(());
    }
    let name = user.name.clone();
    let mut groups = [std::slice::from_ref(&user.group), &user.groups[..]].concat();
    // The primary group of a removed user may have been removed too.
    groups.retain(|name| wanted.groups.iter().any(|group| group.name == *name));
    if groups.is_empty() && user.removed {
        groups.push(client.who_am_i().group.1);
    }
    if existing.is_none() {
        let new_user = NewUser {
            name: name.clone(),
            uid: Some(user.uid),
            groups: groups.clone(),
        };
        client.admin().call(admin::AddUser(new_user)).await?;
    }
    if user.removed {
        if existing.is_none_or(|other| !other.admin) {
            client.admin().call(admin::RemoveUser(name)).await?;
        }
        return Ok(());
    }
    if user.disabled {
        let disable = admin::SetUserDisabled {
            name: name.clone(),
            is_disabled: true,
        };
        client.admin().call(disable).await?;
    }
    if existing.is_some_and(|other| other.account.is_some()) {
        groups.clear();
    }
    let change = UserChange {
        name: name.clone(),
        groups,
        requests_per_second: Some(user.requests_per_second),
        bytes_per_second: Some(user.bytes_per_second),
        ..UserChange::default()
    };
    client.admin().call(admin::SetUser(change)).await?;
    Ok(())
}

/// Binds a restored user to the account of a provider, unless the cluster has removed or bound that user.
async fn restore_binding(
    client: &Client,
    user: &BackupUser,
    present: &BackupAccounts,
) -> Result<()> {
    let existing = present.users.iter().find(|other| other.uid == user.uid);
    let is_settled = user.removed || existing.is_some_and(|it| it.removed || it.account.is_some());
    if let Some((issuer, subject)) = user.account.clone().filter(|_| !is_settled) {
        let name = user.name.clone();
        let binding = Binding {
            issuer,
            subject,
            claims_at: WallTime(0),
        };
        client
            .admin()
            .call(admin::BindUser { name, binding })
            .await?;
    }
    Ok(())
}

async fn restore_setting(client: &Client, name: &str, value: &str) -> Result<()> {
    let setting = Setting::named(name)?;
    let value = setting.parse(value)?;
    client.set_setting(setting, Some(value)).await
}

fn conflict(message: String) -> Error {
    let hint =
        "restore into a cluster that has never had other users or groups, or leave out --accounts";
    Error::new(Code::Conflict, message).hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_group(name: &str, gid: u32) -> BackupAccounts {
        BackupAccounts {
            groups: vec![BackupGroup {
                name: name.into(),
                gid: Gid(gid),
            }],
            ..BackupAccounts::default()
        }
    }

    #[test]
    fn a_name_or_an_id_of_another_account_is_a_conflict() {
        let check = |name, gid| ensure_compatible(&with_group("dev", 7), &with_group(name, gid));
        assert_eq!(check("dev", 7), Ok(()));
        assert_eq!(check("ops", 8), Ok(()));
        assert_eq!(check("dev", 8).unwrap_err().code, Code::Conflict);
        assert_eq!(check("ops", 7).unwrap_err().code, Code::Conflict);
    }
}
