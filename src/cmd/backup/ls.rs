//! `dfs backup ls`: lists the backups of a repository, or a directory of one.

use crate::args::paths;
use crate::backup::repository::{KeyFlag, backup_json};
use crate::output::error::{Failure, Outcome, report};
use crate::output::table::Table;
use crate::output::text::{Escaped, ModeString};
use crate::support::context::Context;
use dfs_backup::format::{BackupEntry, BackupFailure};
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
    /// Also show each entry's mode, owner, group, size and modification time; without ID, the entries that
    /// each backup could not read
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
    match &args.id {
        Some(id) => list_entries(&repository, id, &args, cx).await,
        None => list_backups(&repository, args.long, cx).await,
    }
}

/// Reports what is unreadable after the output so far, and returns the outcome of the command.
fn report_loss(error: &Error, cx: &Context) -> Outcome<Outcome> {
    cx.out.flush()?;
    report(error, cx.json());
    Ok(Err(Failure::Reported(error.code)))
}

/// Prints the readable backups, and reports the others.
async fn list_backups(repository: &Repository, is_long: bool, cx: &Context) -> Outcome {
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
            "ID", "AS OF", "FILES", "SIZE", "FAILED", "USER", "CLUSTER", "PATH", "EXCLUDES",
        ]);
        for backup in backups {
            table.row(vec![
                format!("{:.12}", backup.id),
                Time::human(backup.as_of).to_string(),
                backup.files.to_string(),
                human_size(backup.bytes),
                backup.failed.to_string(),
                backup.user,
                format!("{:.8}", backup.cluster),
                backup.path.to_string(),
                backup.excludes.join(" "),
            ]);
        }
        cx.out.text(table)?;
        for backup in list.backups.iter().filter(|_| is_long) {
            for BackupFailure { path, message } in &backup.manifest.failures {
                let text = format!(
                    "backup {:.12} lacks {path}: {message}",
                    backup.id.to_string()
                );
                cx.out.line(Escaped::always(&text))?;
            }
        }
    }
    let mut outcome = Ok(());
    for (_, error) in &list.unreadable {
        outcome = report_loss(error, cx)?;
    }
    outcome
}

/// Prints a file, or the readable entries of a directory, one part at a time. Reports the lost parts.
async fn list_entries(repository: &Repository, id: &str, args: &Args, cx: &Context) -> Outcome {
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
    if cx.json() {
        let head = BackupListingJson {
            backup: backup.id.to_string(),
            path: &path,
        };
        cx.out.add_fields(&head)?;
        cx.out.text("{\"entries\":[")?;
    }
    let mut outcome = Ok(());
    let mut separator = "";
    while let Some(part) = parts.next().await {
        let entries = match part {
            Err(error) if error.code == Code::Corrupt => {
                outcome = report_loss(&error.at(&path), cx)?;
                continue;
            }
            part => part?,
        };
        let shown = entries.iter().filter(|it| !it.is_removed());
        for entry in shown.map(|entry| entry_json(&dir, entry)) {
            if cx.json() {
                cx.out.text(std::mem::replace(&mut separator, ","))?;
                cx.out
                    .write(|out| Ok(serde_json::to_writer(out, &entry)?))?;
            } else {
                print_entry(&entry, args.long, cx)?;
            }
        }
    }
    if cx.json() {
        cx.out.json_text("]}")?;
    }
    outcome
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
