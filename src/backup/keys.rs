//! Reads the access keys of a cluster with their secrets, and restores them.

use crate::format::{BackupKey, Manifest};
use crate::repository::Repository;
use dfs_client::access::KeyActions;
use dfs_client::{Client, ExportedKey, KeyInfo, KeyScope, admin};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::DfsPath;
use futures::future::BoxFuture;

/// What [`restore_keys`] has done, or would do.
#[derive(Debug, Default)]
pub struct KeyReport {
    /// The keys of the backup that work now. Some may have been removed since it was made.
    pub restored: Vec<RestoredKey>,
    /// One error for each key that the cluster has rejected.
    pub failures: Vec<Error>,
}

/// A key of a backup that the cluster has.
#[derive(Debug)]
pub struct RestoredKey {
    pub info: KeyInfo,
    /// It had an administrator's rights, and has none now.
    pub has_lost_admin: bool,
}

/// Checks that a backup of the live directory `path` may hold the keys.
pub(crate) fn ensure_may_hold_keys(repository: &Repository, path: &DfsPath) -> Result<()> {
    if repository.key().is_none() {
        let error = Error::usage("access keys are backed up only into an encrypted repository");
        return Err(error.hint("use a new repository with --key-file, or leave out --keys"));
    }
    if !path.is_root() {
        let error =
            Error::usage("access keys are backed up only with their users, in a backup of /");
        return Err(error.hint("back up /, or leave out --keys"));
    }
    Ok(())
}

/// Returns the keys that have not expired. Only an administrator's certificate may read them.
pub(crate) async fn read_keys(client: &Client) -> Result<Vec<BackupKey>> {
    let keys = client.admin().call(admin::ExportKeys).await?;
    let encode = |ExportedKey {
                      info,
                      secret,
                      parent,
                  }| BackupKey {
        id: info.id,
        secret,
        user: info.user,
        prefix: info.scope.prefix,
        actions: info
            .scope
            .actions
            .names()
            .into_iter()
            .map(String::from)
            .collect(),
        admin: info.scope.admin,
        created: info.created,
        expires: info.scope.expires,
        parent,
    };
    Ok(keys.into_iter().map(encode).collect())
}

/// Adds the access keys of a backup that have not expired, without an administrator's rights. Call it once
/// the users and the files are restored, because applications can use a key at once. Safe to repeat.
///
/// # Errors
/// `denied` unless the caller has an administrator's certificate; `corrupt` for keys in a repository that
/// is not encrypted, which anyone could have put there.
pub fn restore_keys<'a>(
    client: &'a Client,
    repository: &'a Repository,
    manifest: &'a Manifest,
    dry_run: bool,
) -> BoxFuture<'a, Result<KeyReport>> {
    Box::pin(async move {
        let keys = manifest.accounts.as_ref().map_or(&[][..], |it| &it.keys);
        if !keys.is_empty() && repository.key().is_none() {
            let why = "the backup has access keys, which dfs never writes without encryption";
            return Err(Error::corrupt(why).hint("no key was restored; check who can write to it"));
        }
        let now = repository.env().clock.wall();
        let mut report = KeyReport::default();
        for key in keys
            .iter()
            .filter(|it| it.expires.is_none_or(|end| end > now))
        {
            let restored = match decode(key) {
                Ok(exported) if dry_run => Ok(exported.info),
                Ok(exported) => {
                    client
                        .admin()
                        .call(admin::RestoreKey(Box::new(exported)))
                        .await
                }
                Err(error) => Err(error),
            };
            match restored {
                Ok(info) => report.restored.push(RestoredKey {
                    has_lost_admin: key.admin && !info.scope.admin,
                    info,
                }),
                Err(error) if error.code == Code::Unavailable => return Err(error),
                Err(mut error) => {
                    error.path = Some(format!("access key {:.128}", key.id));
                    report.failures.push(error);
                }
            }
        }
        Ok(report)
    })
}

fn decode(key: &BackupKey) -> Result<ExportedKey> {
    let scope = KeyScope {
        prefix: key.prefix.clone(),
        actions: KeyActions::parse(&key.actions, KeyActions::default())?,
        admin: false,
        expires: key.expires,
    };
    Ok(ExportedKey {
        info: KeyInfo {
            id: key.id.clone(),
            user: key.user.clone(),
            scope,
            created: key.created,
        },
        secret: key.secret.clone(),
        parent: key.parent.clone(),
    })
}
