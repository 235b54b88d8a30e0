//! `dfs snapshot rollback`: makes a directory like one of its snapshots.

use crate::args::lock_token::LockFlag;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::snapshot::shared::{JobsFlag, show_snapshot};
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::operands::past::warn_if_partial;
use crate::support::progress::Bar;
use crate::support::transfer::{show_sync, sync_outcome};
use dfs_core::types::{DfsPath, Name};
use dfs_json::RollbackJson;

const EXAMPLES: &str = "\
# See what a rollback would change, then do it
dfs snapshot rollback -n /projects before-cleanup
dfs snapshot rollback /projects before-cleanup";

/// Make a directory like one of its snapshots
///
/// The present state is first saved as the snapshot before-rollback-TIME, so a rollback can be undone.
/// Later snapshots stay. With -v, each change is printed.
/// Only data that survives fewer failures than the target's policy demands is stored again.
///
/// A rollback is not atomic. An entry that someone else changes meanwhile is reported as a conflict
/// and left alone, and the exit status is 10. To complete an interrupted rollback, run it again.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    jobs: JobsFlag,
    #[command(flatten)]
    lock: LockFlag,
    /// Remote directory
    #[arg(value_parser = paths::remote())]
    path: String,
    /// Name of its snapshot
    name: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let dir = DfsPath::parse(&args.path)?;
    let name = Name::parse(&args.name)?;
    warn_if_partial(&dir.snapshot(&name)?);
    let dry_run = args.confirm.dry_run;
    let client = cx.connect_to_change(&args.lock, [&dir]).await?;
    if !dry_run && args.confirm.shows_action() {
        client.snapshots().get(&dir, &name).await?;
        args.confirm
            .allow(cx, &format!("roll {dir} back to {name}"))
            .await?;
    }
    let options = args.jobs.options(cx, dry_run);
    let bar = Bar::for_changes(cx, dry_run);
    let report = client
        .snapshots()
        .rollback(&dir, &name, &options, &bar)
        .await;
    bar.finish_tree(dir.as_str())?;
    let report = report?;
    if cx.json() {
        cx.out.json(&RollbackJson::new(&report))?;
    } else {
        show_snapshot(
            cx,
            "saved the previous state as",
            &dir,
            report.saved_as.as_ref(),
        )?;
        show_sync(cx, dir.as_str(), &report.changes, dry_run)?;
    }
    sync_outcome(&report.changes)
}
