//! `dfs backup ls`: lists the backups of a repository, or a directory of one.

use crate::args::paths;
use crate::backup::repository::{KeyFlag, backup_json};
use crate::output::error::{Failure, Outcome, report};
use crate::output::table::Table;
use crate::output::text::{Escaped, ModeString};
use crate::support::context::Context;
use dfs_backup::format::BackupEntry;
use dfs_backup::repository::Repository;
use dfs_core::config::units::human_size;
use dfs_core::error::{Code, Error};
use dfs_core::types::{DfsPath, Kind};
use dfs_json::Time;
use dfs_json::backup::{BackupEntryJson, BackupListingJson, BackupsJson};
use futures::{StreamExt, stream};

const EXAMPLES: &str = "\
# List the backups, oldest first
dfs backup ls /mnt/backups

# List a directory of the newest one
dfs backup ls -l s3://backups/dfs latest projects/2027";

/// List the backups of a repository, or a directory of one
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    key: KeyFlag,
    /// Also show each entry's mode, owner, group, size and modification time
    #[arg(short, long)]
    long: bool,
    /// A local directory or s3://BUCKET/PREFIX
    repo: String,
    /// A backup's id, a unique prefix of it, or `latest`
    id: Option<String>,
    /// A path relative to the directory that was backed up
    #[arg(value_parser = paths::remote())]
    subpath: Option<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let repository = args.key.repository(cx, &args.repo, None).await?;
    let errors = match &args.id {
        Some(id) => list_entries(&repository, id, &args, cx).await?,
        None => list_backups(&repository, cx).await?,
    };
    cx.out.flush()?;
    for error in &errors {
        report(error, cx.json());
    }
    errors
        .first()
        .map_or(Ok(()), |error| Err(Failure::Reported(error.code)))
}

/// Prints the readable backups, and returns the errors of the others.
async fn list_backups(repository: &Repository, cx: &Context) -> Outcome<Vec<Error>> {
    let list = repository.backups().await?;
    let backups = list.backups.iter().map(backup_json);
    if cx.json() {
        cx.out.json(&BackupsJson {
            repository: repository.location(),
            encrypted: repository.key().is_some(),
            backups: backups.collect(),
        })?;
    } else {
        let mut table = Table::new(&[
            "ID", "CREATED", "FILES", "SIZE", "FAILED", "CLUSTER", "PATH",
        ]);
        for backup in backups {
            table.row(vec![
                format!("{:.12}", backup.id),
                Time::human(backup.created).to_string(),
                backup.files.to_string(),
                human_size(backup.bytes),
                backup.failed.to_string(),
                format!("{:.8}", backup.cluster),
                backup.path.to_string(),
            ]);
        }
        cx.out.text(table)?;
    }
    Ok(list
        .unreadable
        .into_iter()
        .map(|(_, error)| error)
        .collect())
}

/// Prints a file, or the readable entries of a directory. Returns the errors of the lost parts.
async fn list_entries(
    repository: &Repository,
    id: &str,
    args: &Args,
    cx: &Context,
) -> Outcome<Vec<Error>> {
    let path = DfsPath::parse(&format!("/{}", args.subpath.as_deref().unwrap_or_default()))?;
    let backup = repository.find_backup(id).await?;
    let reader = repository.reader().await?;
    let entry = reader.lookup(&backup.manifest, &path).await?;
    let (dir, mut parts) = match path.parent() {
        Some(parent) if entry.kind != Kind::Dir => {
            (parent, stream::iter([Ok(vec![entry])]).boxed())
        }
        _ => (path.clone(), reader.entries(&entry)),
    };
    let mut entries = Vec::new();
    let mut errors = Vec::new();
    while let Some(part) = parts.next().await {
        match part {
            Err(error) if error.code == Code::Corrupt => errors.push(error.at(&path)),
            part => entries.extend(part?.iter().map(|entry| entry_json(&dir, entry))),
        }
        if !cx.json() {
            entries
                .drain(..)
                .try_for_each(|entry| print_entry(&entry, args.long, cx))?;
        }
    }
    if cx.json() {
        cx.out.json(&BackupListingJson {
            backup: backup.id.to_string(),
            path,
            entries,
        })?;
    }
    Ok(errors)
}

fn entry_json(dir: &DfsPath, entry: &BackupEntry) -> BackupEntryJson {
    BackupEntryJson {
        path: format!("{}/{}", dir.as_str().trim_end_matches('/'), entry.name),
        name: entry.name.to_string(),
        kind: entry.kind,
        size: entry.size,
        modified: entry.mtime.wall_time(),
        uid: entry.uid.0,
        gid: entry.gid.0,
        mode: entry.mode,
        target: entry
            .target
            .as_ref()
            .map(|it| String::from_utf8_lossy(&it.0).into_owned()),
    }
}

fn print_entry(entry: &BackupEntryJson, is_long: bool, cx: &Context) -> Outcome {
    let name = Escaped::new(&entry.name, cx.out.terminal);
    let slash = if entry.kind == Kind::Dir { "/" } else { "" };
    if !is_long {
        return cx.out.line(format_args!("{name}{slash}"));
    }
    let BackupEntryJson { uid, gid, size, .. } = entry;
    let mode = ModeString(entry.kind, entry.mode);
    let time = Time::human(entry.modified);
    let target = entry
        .target
        .as_ref()
        .map(|it| format!(" -> {}", Escaped::new(it, cx.out.terminal)));
    let target = target.unwrap_or_default();
    cx.out.line(format_args!(
        "{mode} {uid:>5} {gid:>5} {size:>12} {time} {name}{slash}{target}"
    ))
}
