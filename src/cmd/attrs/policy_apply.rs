//! `dfs policy apply`: converts stored files to the policies of their directories.

use crate::args::paths;
use crate::args::transfer::RateFlag;
use crate::output::error::{Failure, Outcome};
use crate::output::text::{Count, Escaped};
use crate::snapshot::shared::JobsFlag;
use crate::support::context::Context;
use crate::support::progress::Bar;
use dfs_client::{Client, RewriteOptions, RewriteReport};
use dfs_core::config::units::{human_size, parse_duration};
use dfs_core::error::Code;
use dfs_core::types::DfsPath;
use dfs_json::admin::policy::PolicyApplyJson;
use std::time::Duration;

const EXAMPLES: &str = "\
# Convert the files that have not been modified for 30 days
dfs policy apply --older 30d --bwlimit 100MiB /archive

# Compress the files that were stored before `dfs policy set --compress`
dfs policy apply --compress /logs";

/// Convert stored files to the redundancy of their directories
///
/// Rewrites the current version of each file that has another redundancy. The data passes through
/// this command, and the files stay in use. A file gets a new ETag, and keeps its content, attributes
/// and times. Snapshots, old versions and the trash keep their chunks. Locked files are skipped, and
/// so are those of other users unless you are an administrator. To resume, run it again.
/// Under `policy set --after`, only the cold files get the erasure code, and coded ones keep it.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Skip the files that were modified within this time
    #[arg(long, value_name = "DUR", value_parser = parse_duration)]
    older: Option<Duration>,
    /// Also rewrite each file once whose policy compresses, even if it is compressed already
    #[arg(long)]
    compress: bool,
    /// Print the files to rewrite, but change nothing
    #[arg(short = 'n', long)]
    dry_run: bool,
    #[command(flatten)]
    jobs: JobsFlag,
    #[command(flatten)]
    rate: RateFlag,
    /// Remote directory or file
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let client = cx.connect().await?;
    let mut options = RewriteOptions {
        older: args.older,
        compress: args.compress,
        apply: args.jobs.options(cx, args.dry_run),
    };
    options.apply.bytes_per_second = args.rate.bwlimit;
    let bar = Bar::for_changes(cx, args.dry_run);
    let report = client.files().apply_policy(&path, &options, &bar).await;
    bar.finish()?;
    let report = report?;
    let snapshots = if report.rewritten > 0 {
        count_snapshots(&client, &path).await
    } else {
        0
    };
    if cx.json() {
        cx.out.json(&PolicyApplyJson(&path, &report, &snapshots))?;
    } else if !cx.quiet() {
        let path = Escaped::new(path.as_str(), cx.out.terminal);
        let dry_run = if args.dry_run { " (dry run)" } else { "" };
        cx.out
            .line(format_args!("{path}: {}{dry_run}", summary(&report)))?;
        let holders = nonzero(vec![
            Count(snapshots, "snapshot", "snapshots"),
            Count(report.old_versions, "old version", "old versions"),
        ]);
        if !holders.is_empty() {
            let holders = holders.join(" and ");
            cx.out.line(format_args!(
                "the chunks of {holders} stay as they are; `dfs df` shows their space"
            ))?;
        }
    }
    if report.conflicts + report.failed > 0 {
        return Err(Failure::Reported(Code::Partial));
    }
    Ok(())
}

/// Counts the snapshots of the directories above, at and below `path` that the user may list.
async fn count_snapshots(client: &Client, path: &DfsPath) -> u64 {
    let below = client.snapshots().list_tree(path).await.unwrap_or_default();
    let mut listings = Vec::from_iter(below.into_values());
    for dir in Vec::from_iter(std::iter::successors(path.parent(), DfsPath::parent)) {
        listings.extend(client.snapshots().list(&dir).await);
    }
    listings.iter().map(|it| it.snapshots.len() as u64).sum()
}

fn summary(report: &RewriteReport) -> String {
    let mut parts = vec![
        format!(
            "{} rewritten ({})",
            report.rewritten,
            human_size(report.bytes)
        ),
        format!("{} unchanged", report.unchanged),
    ];
    parts.extend(nonzero(vec![
        Count(report.skipped, "skipped", "skipped"),
        Count(report.conflicts, "conflict", "conflicts"),
        Count(report.failed, "failed", "failed"),
    ]));
    parts.join(", ")
}

fn nonzero(counts: Vec<Count>) -> Vec<String> {
    let counts = counts.into_iter().filter(|count| count.0 > 0);
    counts.map(|count| count.to_string()).collect()
}
