//! `dfs scrub`: shows the scrub progress of every node, or starts a scrub.

use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::context::Context;
use crate::support::operands::items::report_unresponsive;
use dfs_client::admin;
use dfs_json::admin::ScrubJson;
use dfs_proto::ScrubInfo;

const EXAMPLES: &str = "\
# Show the progress on each node
dfs scrub

# Verify all chunks now, for example after a disk error
dfs scrub --now";

/// Show or start the verification of stored chunks
///
/// Each node verifies its chunks in the background. Exits with status 10 if a node did not
/// respond.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Start verifying all chunks now
    #[arg(long)]
    now: bool,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let request = admin::Scrub { now: args.now };
    let nodes = cx.connect().await?.admin().call(request).await?;
    show(cx, nodes.responses)?;
    report_unresponsive(cx, nodes.unresponsive)
}

fn show(cx: &Context, nodes: Vec<ScrubInfo>) -> Outcome {
    if cx.json() {
        return cx.out.json(&Vec::from_iter(nodes.iter().map(ScrubJson)));
    }
    let mut table = Table::new(&["NODE", "STATE", "VERIFIED", "TOTAL", "CORRUPT"]);
    for node in nodes {
        let state = if node.running { "running" } else { "idle" };
        table.row(vec![
            node.node.to_string(),
            state.into(),
            node.verified.to_string(),
            node.chunks.to_string(),
            node.corrupt.to_string(),
        ]);
    }
    cx.out.text(table)
}
