//! `dfs append`: adds a local file or standard input to the end of a file.

use crate::args::globals::OpFlag;
use crate::args::paths;
use crate::args::transfer::{AckFlag, RateFlag};
use crate::output::error::Outcome;
use crate::support::context::Context;
use crate::support::progress::Bar;
use crate::support::transfer::show_put;
use dfs_client::{Input, PutOptions};
use dfs_core::error::Error;
use dfs_core::types::DfsPath;
use std::path::{Path, PathBuf};

const EXAMPLES: &str = "\
# Add today's log to the end of a file
dfs append today.log /logs/all.log

# Add one line, under an id that makes a retry safe
echo 'job 42 done' | dfs append --op-id job-42 - /logs/jobs.log";

/// Add to the end of a file
///
/// The new bytes appear together, as one new version, and only they are transferred. Concurrent
/// appends never conflict or interleave. REMOTE is created if it is missing.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    ack: AckFlag,
    #[command(flatten)]
    rate: RateFlag,
    #[command(flatten)]
    op: OpFlag,
    /// Local file, or `-` for standard input
    #[arg(value_name = "LOCAL", value_parser = paths::local())]
    local: PathBuf,
    /// Remote file
    #[arg(value_name = "REMOTE", value_parser = paths::remote())]
    remote: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let to = DfsPath::parse(&args.remote)?;
    if args.local.is_dir() {
        let error = Error::usage("it is a directory").hint("name a file");
        return Err(error.at(args.local.display()).into());
    }
    let options = PutOptions {
        op: args.op.single(),
        ack: args.ack.ack,
        window_bytes: cx.window_bytes(),
        bytes_per_second: args.rate.bwlimit,
        ..PutOptions::default()
    };
    let client = cx.connect_to_change(&args.op.lock, [&to]).await?;
    let bar = Bar::new(cx, false);
    let mut stdin = tokio::io::stdin();
    let input = if args.local == Path::new("-") {
        Input::Reader(&mut stdin)
    } else {
        Input::File(&args.local)
    };
    let file = client.files().append(input, &to, &options, &bar).await;
    bar.finish()?;
    show_put(cx, &file?, !cx.quiet())
}
