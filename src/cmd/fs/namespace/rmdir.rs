//! `dfs rmdir`: removes empty directories.

use crate::args::globals::OpFlag;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::support::context::Context;
use crate::support::operands::changes::Sender;
use crate::support::operands::items::parse_paths;
use dfs_core::types::Precondition;
use dfs_proto::{Op, Removal};

const EXAMPLES: &str = "\
# Remove a directory only if it is empty
dfs rmdir /projects/2026/drafts";

/// Remove empty directories
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    op: OpFlag,
    /// Remote directories
    #[arg(value_name = "PATH", required = true, value_parser = paths::remote())]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let paths = parse_paths(&args.paths)?;
    let client = cx.connect_to_change(&args.op.lock, &paths).await?;
    let changes = paths.into_iter().map(|path| Op::Remove {
        path,
        what: Removal::EmptyDir,
        precondition: Precondition::Any,
        purge: false,
        posix: None,
    });
    Sender::new(cx, &client, &args.op).send_all(changes).await
}
