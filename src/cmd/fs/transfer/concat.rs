//! `dfs concat`: joins files by reference.

use crate::args::globals::OpFlag;
use crate::args::operands;
use crate::args::paths;
use crate::args::transfer::ConditionFlags;
use crate::output::error::Outcome;
use crate::support::context::Context;
use crate::support::operands::expand::expand_all;
use crate::support::operands::items::parse_paths;
use crate::support::transfer::show_put;
use dfs_client::PutOptions;
use dfs_core::types::{DfsPath, ReadLevel};

const EXAMPLES: &str = "\
# Join the parts of a backup, in the order of their names
dfs concat '/parts/home.tar.*' /backups/home.tar

# Add one remote file to the end of another
dfs concat --overwrite /logs/all.log /logs/today.log /logs/all.log";

/// Join files within the cluster into one
///
/// DST appears atomically, with the contents of up to 10,000 sources in the given order. It shares
/// their data, so only very small files are transferred. If a source is missing, nothing changes.
#[derive(clap::Args)]
#[command(override_usage = "dfs concat [OPTIONS] <SRC>... <DST>", after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    condition: ConditionFlags,
    #[command(flatten)]
    op: OpFlag,
    /// Remote source files or quoted patterns, followed by the file to write
    #[arg(value_name = "SRC… DST", required = true, value_parser = paths::remote())]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let (sources, typed) = operands::split(args.paths, "DST")?;
    let sources = parse_paths(&sources)?;
    let to = DfsPath::parse(&typed)?;
    let options = PutOptions {
        overwrite: args.condition.overwrite(1)?,
        op: args.op.single(),
        ..PutOptions::default()
    };
    let client = cx.connect_to_change(&args.op.lock, [&to]).await?;
    let sources = expand_all(cx, &client, &sources, ReadLevel::Linearizable).await?;
    let file = client.files().concat(&sources, &to, &options).await?;
    show_put(cx, &file, !cx.quiet())
}
