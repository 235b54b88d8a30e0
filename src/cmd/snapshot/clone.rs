//! `dfs snapshot clone`: makes a writable copy of a snapshot.

use crate::args::lock_token::LockFlag;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::snapshot::shared::JobsFlag;
use crate::support::context::Context;
use crate::support::operands::past::warn_if_partial;
use crate::support::progress::Bar;
use crate::support::transfer::{show_dry_run, show_tree, tree_outcome};
use dfs_core::types::{DfsPath, Name};

const EXAMPLES: &str = "\
# Experiment on a copy of yesterday's data
dfs snapshot clone /datasets yesterday /scratch/trial";

/// Make a writable copy of a snapshot, without copying its data
///
/// The copy keeps what `dfs cp -a` keeps. DST must not exist, and appears only when it is complete.
/// Until then it is called `.dfs-clone-ID`. To complete an interrupted clone, run it again.
/// Only data that survives fewer failures than the target's policy demands is stored again.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Print the changes, but make none
    #[arg(short = 'n', long)]
    dry_run: bool,
    #[command(flatten)]
    jobs: JobsFlag,
    #[command(flatten)]
    lock: LockFlag,
    /// Remote directory
    #[arg(value_parser = paths::remote())]
    path: String,
    /// Name of its snapshot
    name: String,
    /// Remote path of the copy
    #[arg(value_name = "DST", value_parser = paths::remote())]
    target: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let dir = DfsPath::parse(&args.path)?;
    let name = Name::parse(&args.name)?;
    warn_if_partial(&dir.snapshot(&name)?);
    let target = DfsPath::parse(&args.target)?;
    let options = args.jobs.options(cx, args.dry_run);
    let client = cx.connect_to_change(&args.lock, [&target]).await?;
    let bar = Bar::for_changes(cx, args.dry_run);
    let report = client
        .snapshots()
        .clone_to(&dir, &name, &target, &options, &bar)
        .await;
    bar.finish_tree(target.as_str())?;
    let report = report?;
    if args.dry_run {
        return show_dry_run(cx, target.as_str(), &report);
    }
    show_tree(cx, target.as_str(), &report)?;
    tree_outcome(&report)
}
