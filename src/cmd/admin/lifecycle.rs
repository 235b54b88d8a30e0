//! `dfs lifecycle`: applies the lifecycle rules of a bucket now.

use crate::args::bucket::BucketOperand;
use crate::output::error::{Denials, Outcome, print_note};
use crate::support::context::Context;
use dfs_gateway_server::expiry::{Report, Run};
use dfs_json::LifecycleRunJson;

const EXAMPLES: &str = "\
# Count what the rules of the bucket /s3/logs would delete now
dfs lifecycle run -n logs

# Delete it
dfs lifecycle run logs";

/// Apply the lifecycle rules of an S3 bucket now
///
/// The rules are set with `dfs bucket set`, through S3 or in the console. The gateways apply them
/// about hourly.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Delete the objects, old versions, delete markers and uploads that are due
    ///
    /// You must own the bucket or be an administrator. The run deletes only what both you and
    /// the author of the rules may delete. Ages follow the cluster's clock.
    #[command(after_help = EXAMPLES)]
    Run {
        #[command(flatten)]
        bucket: BucketOperand,
        /// Only count what is due; -v also names each key and version
        #[arg(short = 'n', long)]
        dry_run: bool,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let Verb::Run { bucket, dry_run } = args.verb;
    let path = bucket.path(&cx.config)?;
    let bucket = bucket.text()?.to_owned();
    let client = cx.connect().await?;
    let mut run = Run::start(&client, &path, dry_run).await?;
    if cx.verbose() {
        run.describe_to(|line| print_note(line));
    }
    let mut has_more = Ok(true);
    while has_more == Ok(true) {
        has_more = run.step().await;
    }
    // A run that fails may have deleted something.
    show(cx, bucket, dry_run, run.report())?;
    cx.out.flush()?;
    let mut failures = Denials::new(cx.json());
    for error in &run.report().errors {
        failures.report(error);
    }
    has_more?;
    run.clear_failure().await?;
    failures.finish()
}

fn show(cx: &Context, bucket: String, dry_run: bool, report: &Report) -> Outcome {
    let note = if dry_run { " (dry run)" } else { "" };
    let counts = report
        .counts()
        .map(|(name, count)| format!("{name:<17}{count}"));
    let text = format!("{:<17}{bucket}{note}\n{}", "bucket", counts.join("\n"));
    let json = LifecycleRunJson {
        bucket,
        dry_run,
        expired: report.expired,
        erased_versions: report.erased_versions,
        erased_markers: report.erased_markers,
        aborted_uploads: report.aborted_uploads,
        retained: report.retained,
        failed: report.failed,
    };
    if cx.json() {
        return cx.out.json(&json);
    }
    cx.out.write(|out| writeln!(out, "{text}"))
}
