//! `dfs backup rm`: removes backups.

use crate::backup::repository::KeyFlag;
use crate::output::error::{Failure, Outcome, report};
use crate::output::text::Count;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_backup::format::ObjectId;
use dfs_backup::repository::Repository;
use dfs_core::error::Code;
use dfs_json::backup::RemovedBackupsJson;

const EXAMPLES: &str = "\
# Remove a backup, and free its space
dfs backup rm /mnt/backups 4f1c09ab
dfs backup prune /mnt/backups";

/// Remove backups; `dfs backup prune` then frees their space
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    key: KeyFlag,
    #[command(flatten)]
    confirm: ConfirmFlags,
    /// A local directory or s3://BUCKET/PREFIX
    repo: String,
    /// A backup's id, a unique prefix of it, or `latest`
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let repository = args.key.repository(cx, &args.repo, None).await?;
    let list = repository.backups().await?;
    let mut ids = Vec::new();
    let mut absent = Vec::new();
    for text in &args.ids {
        let is_id = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match list.resolve(text).map_err(|error| error.at(&args.repo)) {
            Ok(id) if ids.contains(&id) => {}
            Ok(id) => ids.push(id),
            // An interrupted run may have removed it, which must not keep the others.
            Err(error) if error.code == Code::NotFound && is_id => absent.push(error),
            Err(error) => return Err(error.into()),
        }
    }
    for error in &absent {
        report(error, cx.json());
    }
    if !ids.is_empty() {
        remove(&repository, &ids, &args, cx).await?;
    }
    absent
        .first()
        .map_or(Ok(()), |error| Err(Failure::Reported(error.code)))
}

async fn remove(repository: &Repository, ids: &[ObjectId], args: &Args, cx: &Context) -> Outcome {
    let removed: Vec<String> = ids.iter().map(ToString::to_string).collect();
    let backups = format!(
        "{} ({})",
        Count(ids.len() as u64, "backup", "backups"),
        removed.join(", ")
    );
    let dry_run = args.confirm.dry_run;
    let document = RemovedBackupsJson {
        dry_run,
        removed,
        freed_bytes: 0,
    };
    if dry_run {
        return cx.show(&document, format_args!("dry run: would remove {backups}"));
    }
    args.confirm.allow(cx, &format!("remove {backups}")).await?;
    repository.remove_backups(ids).await?;
    cx.show(
        &document,
        format_args!("removed {backups}; `dfs backup prune` frees the space"),
    )
}
