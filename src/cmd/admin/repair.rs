//! `dfs repair`: prints the backfill state of every node, or puts lost chunks back.

use crate::backup::repair::{self, FromFlags};
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::context::Context;
use crate::support::operands::items::report_unresponsive;
use dfs_client::admin;
use dfs_core::config::units::human_size;
use dfs_json::admin::RepairJson;
use dfs_proto::RepairInfo;

const EXAMPLES: &str = "\
# Follow the recovery after the loss of a node
dfs repair --status

# Find corrupt chunks, and put the lost ones back from a backup
dfs fsck
dfs repair --from /mnt/backups";

/// Show missing and lost chunks, or put lost ones back from a backup
///
/// Each node compares the chunks that it should hold with those that it has. Those for which it has
/// no space are copied to other nodes, and are then misplaced instead of missing. Exits with status 10
/// if a node did not respond.
///
/// With --from, an administrator stores every lost or offline chunk again whose bytes any backup in
/// REPO has. That heals all files, old versions and snapshots that share it, and changes no metadata.
/// Those that stay unreadable are listed, with exit status 10. It may be interrupted and run again.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Show the repair status (the default; repair itself runs automatically)
    #[arg(long, conflicts_with = "from")]
    status: bool,
    #[command(flatten)]
    backup: FromFlags,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    // The flag has no effect. It only makes scripts more readable.
    let Args { status: _, backup } = args;
    if let Some(repo) = &backup.from {
        return repair::run(repo, &backup, cx).await;
    }
    let nodes = cx.connect().await?.admin().call(admin::Repair).await?;
    show(cx, nodes.responses)?;
    report_unresponsive(cx, nodes.unresponsive)
}

fn show(cx: &Context, nodes: Vec<RepairInfo>) -> Outcome {
    if cx.json() {
        return cx.out.json(&Vec::from_iter(nodes.iter().map(RepairJson)));
    }
    let mut table = Table::new(&[
        "NODE",
        "EXPECTED",
        "MISSING",
        "MISPLACED",
        "LOST",
        "EXCESS",
        "COPIED",
        "BYTES",
        "LAST SCAN",
    ]);
    for node in nodes {
        let last_scan = match (node.running, node.counted_ms_ago) {
            (true, _) => "running".to_owned(),
            (false, None) => "not yet".to_owned(),
            (false, Some(ms)) => format!("{} s ago", ms / 1_000),
        };
        // Without a complete scan, only the chunks that it has found missing so far are known.
        let counted = |count: u64| match node.counted_ms_ago {
            Some(_) => count.to_string(),
            None => "-".to_owned(),
        };
        table.row(vec![
            node.node.to_string(),
            counted(node.wanted),
            match node.missing {
                0 => counted(0),
                missing => missing.to_string(),
            },
            match node.misplaced {
                0 => counted(0),
                misplaced => misplaced.to_string(),
            },
            counted(node.lost),
            counted(node.excess),
            node.copied.to_string(),
            human_size(node.copied_bytes),
            last_scan,
        ]);
    }
    cx.out.text(table)
}
