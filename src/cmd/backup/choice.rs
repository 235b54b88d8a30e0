//! Chooses the backup that a restore reads, and tells the user what that backup lacks.

use crate::output::error::{Outcome, print_note};
use crate::output::text::Count;
use crate::support::context::Context;
use dfs_backup::repository::{Backup, Repository};
use dfs_core::error::Error;
use dfs_json::Time;
use dfs_json::backup::ChosenBackupJson;
use dfs_json::values::parse_past_time;

/// Returns the backup for an ID and `--at`. Names it in the JSON of the result, and with `--at` on
/// standard error. Its gaps are warnings, which `--quiet` does not hide.
pub async fn choose(
    cx: &Context,
    repository: &Repository,
    id: &str,
    at: Option<&str>,
) -> Outcome<Backup> {
    let at = at
        .map(|text| parse_past_time(text, cx.env.clock.wall()))
        .transpose()?;
    let backup = match (id, at) {
        ("latest", _) => repository.find_latest_to_restore(at).await?,
        (_, None) => repository.find_backup(id).await?,
        (_, Some(_)) => {
            let error = Error::usage("--at cannot be combined with the id of a backup");
            return Err(error.hint("give `latest` as ID").into());
        }
    };
    let manifest = &backup.manifest;
    let as_of = manifest.as_of();
    cx.out.add_fields(&ChosenBackupJson {
        backup: backup.id.to_string(),
        as_of,
    })?;
    if at.is_some() {
        cx.advise(format_args!(
            "reading the backup {} of {}",
            backup.id,
            Time::human(as_of)
        ))?;
    }
    if !manifest.excludes.is_empty() {
        let patterns = manifest.excludes.join("`, `");
        print_note(format_args!("warning: the backup excludes `{patterns}`"));
    }
    if let Some(first) = manifest.failures.first() {
        let count = Count(manifest.failed, "entry", "entries");
        let path = &first.path;
        print_note(format_args!(
            "warning: the backup lacks {count} that it could not read, such as {path}"
        ));
    }
    Ok(backup)
}
