//! `dfs backup unlock`: removes the locks of processes that have died.

use crate::backup::repository::KeyFlag;
use crate::output::error::Outcome;
use crate::output::text::Count;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_backup::repository::{Liveness, RepositoryLock};
use dfs_json::Time;
use dfs_json::backup::{RepositoryLockJson, UnlockedRepositoryJson};

const EXAMPLES: &str = "\
# Show the locks, then remove them
dfs backup unlock -n s3://backups/dfs
dfs backup unlock s3://backups/dfs";

/// Remove the locks of processes that have died
///
/// Backups and prunes do that themselves for processes of their own machine. This verb also removes
/// the locks of other machines and containers, which it cannot check: first make sure that those
/// processes have ended. The lock of a process that runs on this machine stays.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    key: KeyFlag,
    #[command(flatten)]
    confirm: ConfirmFlags,
    /// A local directory or s3://BUCKET/PREFIX
    repo: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let repository = args.key.repository(cx, &args.repo, None).await?;
    let locks = repository.locks().await?.into_iter();
    let (kept, removed): (Vec<_>, Vec<_>) =
        locks.partition(|lock| lock.liveness() == Liveness::Running);
    if !cx.json() {
        for lock in kept.iter().chain(&removed) {
            let state = match lock.liveness() {
                Liveness::Running => "is running, and keeps its lock",
                Liveness::Ended => "has died",
                Liveness::Unknown => "cannot be checked from here",
            };
            cx.out.line(format_args!(
                "{}: {lock} {state}",
                Time::human(lock.created)
            ))?;
        }
    }
    let count = Count(removed.len() as u64, "lock", "locks");
    let dry_run = args.confirm.dry_run;
    if !dry_run && !removed.is_empty() {
        args.confirm.allow(cx, &format!("remove {count}")).await?;
        for lock in &removed {
            repository.remove_lock(lock).await?;
        }
    }
    let document = UnlockedRepositoryJson {
        dry_run,
        removed: removed.iter().map(lock_json).collect(),
        kept: kept.iter().map(lock_json).collect(),
    };
    let done = if dry_run {
        "dry run: would remove"
    } else {
        "removed"
    };
    cx.show(&document, format_args!("{done} {count}"))
}

fn lock_json(lock: &RepositoryLock) -> RepositoryLockJson {
    RepositoryLockJson {
        exclusive: lock.is_exclusive,
        host: lock.host.clone(),
        pid: lock.pid(),
        created: lock.created,
    }
}
