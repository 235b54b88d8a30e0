//! Which access keys `dfs backup restore --accounts` restores, and what it says about them.

use crate::output::error::print_note;
use dfs_backup::format::Manifest;
use dfs_backup::repository::Repository;
use dfs_backup::{KeyReport, RestoredKey, leave_out_revoked};
use dfs_client::Client;
use dfs_core::error::Result;

/// Reduces a manifest to the access that a restore may give back, and says what it has left out. Keys
/// need `with_keys`, because a repeated restore cannot know of those that were removed after the first.
pub(super) async fn select(
    client: &Client,
    repository: &Repository,
    manifest: &mut Manifest,
    with_keys: bool,
) -> Result<()> {
    if let Some(accounts) = &mut manifest.accounts {
        if with_keys && accounts.keys.is_empty() {
            print_note(
                "the backup has no access keys, which only `dfs backup create --keys` saves; give each \
                 application a new one from `dfs key create`",
            );
        } else if !with_keys && !accounts.keys.is_empty() {
            accounts.keys.clear();
            print_note("the backup has access keys, which only --keys restores");
        }
    }
    for note in leave_out_revoked(client, repository, manifest).await? {
        print_note(note);
    }
    Ok(())
}

/// Lists the restored keys, also with `--quiet` and `--json`: some may have been removed for a reason.
pub(super) fn print_restored(report: &KeyReport) {
    for key in &report.restored {
        print_note(format_args!("restored {}", describe(key)));
    }
    if !report.restored.is_empty() {
        print_note(
            "these keys work again, even if they were removed after the last backup; remove such a key \
             with `dfs key rm`",
        );
    }
    if report.restored.iter().any(|key| key.has_lost_admin) {
        print_note(
            "an application with an administrator's key now gets AccessDenied wherever its user \
             needed those rights, as for the files of other users; give that user access, or the \
             application a new key from `dfs key create`",
        );
    }
}

/// Returns the lines of a dry run.
pub(super) fn planned(report: &KeyReport) -> impl Iterator<Item = String> {
    let keys = report.restored.iter();
    keys.map(|key| format!("restore {}", describe(key)))
}

fn describe(key: &RestoredKey) -> String {
    let info = &key.info;
    let mut text = format!("access key {} of {}", info.id, info.user);
    if !info.scope.prefix.is_root() {
        text += &format!(" for {}", info.scope.prefix);
    }
    if key.has_lost_admin {
        text += ", without its administrator's rights";
    }
    text
}
