//! `dfs backup prune`: removes old backups and unused data.

use crate::args::transfer::RateFlag;
use crate::backup::repository::KeyFlag;
use crate::output::error::Outcome;
use crate::output::text::Count;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::progress::Bar;
use dfs_backup::repository::{PruneReport, Retention};
use dfs_client::NoProgress;
use dfs_core::config::units::{human_size, parse_duration};
use dfs_json::backup::RemovedBackupsJson;
use std::time::Duration;

const EXAMPLES: &str = "\
# Keep the backups of the last 30 days, and at least seven
dfs backup prune --keep-for 30d --keep-last 7 /mnt/backups

# Only free the space of removed and interrupted backups
dfs backup prune s3://backups/dfs";

/// Remove old backups and unused data
///
/// Of each source (a cluster and a path), it removes the backups that neither option keeps, but never
/// the newest, nor the newest without unreadable entries. Backups by another user or with other
/// exclusions count separately. Without options it removes only unused data.
/// It cannot run during a backup, and it may be interrupted at any time.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    key: KeyFlag,
    /// Keep this many of the newest backups of each source
    #[arg(long, value_name = "N")]
    keep_last: Option<u64>,
    /// Keep the backups that are younger than this
    #[arg(long, value_name = "DUR", value_parser = parse_duration)]
    keep_for: Option<Duration>,
    #[command(flatten)]
    rate: RateFlag,
    #[command(flatten)]
    confirm: ConfirmFlags,
    /// A local directory or s3://BUCKET/PREFIX
    repo: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let repository = args
        .key
        .repository(cx, &args.repo, args.rate.bwlimit)
        .await?;
    let retention = Retention {
        keep_last: args.keep_last,
        keep_for: args.keep_for,
    };
    if args.confirm.shows_action() {
        let preview = repository.preview_prune(retention, &NoProgress).await?;
        let action = format!(
            "remove {} and free about {}",
            count(&preview),
            human_size(preview.freed_bytes)
        );
        if args.confirm.dry_run {
            return print_report(&preview, &format!("dry run: would {action}"), &args, cx);
        }
        args.confirm.allow(cx, &action).await?;
    }
    let bar = Bar::new(cx, false);
    let report = repository.prune(retention, &bar).await;
    bar.finish()?;
    let report = report?;
    let summary = format!(
        "removed {} and freed {}",
        count(&report),
        human_size(report.freed_bytes)
    );
    print_report(&report, &summary, &args, cx)
}

fn count(report: &PruneReport) -> Count {
    Count(report.removed.len() as u64, "backup", "backups")
}

fn print_report(report: &PruneReport, summary: &str, args: &Args, cx: &Context) -> Outcome {
    let document = RemovedBackupsJson {
        dry_run: args.confirm.dry_run,
        removed: report.removed.iter().map(ToString::to_string).collect(),
        freed_bytes: report.freed_bytes,
    };
    if !cx.json() {
        document.removed.iter().try_for_each(|id| cx.out.line(id))?;
    }
    cx.show(&document, summary)?;
    if report.has_lost_data {
        cx.advise("a remaining backup has lost data; `dfs backup verify` lists the paths")?;
    }
    Ok(())
}
