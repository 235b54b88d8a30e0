//! `dfs repair`: prints the backfill state of every node, or puts lost chunks back.

use crate::backup::repair::{self, FromFlags};
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::context::Context;
use crate::support::operands::items::report_unresponsive;
use dfs_client::admin;
use dfs_core::config::units::{human_duration, human_size};
use dfs_json::admin::RepairJson;
use dfs_proto::RepairInfo;
use std::time::Duration;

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
    show(cx, nodes.responses, nodes.unresponsive.is_empty())?;
    report_unresponsive(cx, nodes.unresponsive)
}

fn show(cx: &Context, nodes: Vec<RepairInfo>, is_complete: bool) -> Outcome {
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
        "TO COPY",
        "RATE",
        "REMAINING",
    ]);
    for node in &nodes {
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
            node.missing_bytes.map_or("-".into(), human_size),
            node.bytes_per_second.map_or("-".into(), rate),
            node.remaining_seconds().map_or("-".into(), time),
        ]);
    }
    cx.out.text(table)?;
    summary(&nodes, is_complete).map_or(Ok(()), |line| cx.out.line(format_args!("{line}")))
}

/// Describes the repair of the cluster, while there is one. It ends when the slowest node does.
fn summary(nodes: &[RepairInfo], is_complete: bool) -> Option<String> {
    let rates = nodes.iter().filter_map(|node| node.bytes_per_second);
    let mut line = format!("repairing at {}", rate(rates.reduce(|a, b| a + b)?));
    let is_idle = |node: &&RepairInfo| node.missing == node.lost && node.counted_ms_ago.is_some();
    let busy = || nodes.iter().filter(|node| !is_idle(node));
    let bytes: Option<u64> = busy().map(|node| node.missing_bytes).sum();
    if let Some(bytes) = bytes.filter(|bytes| *bytes > 0) {
        let scope = if is_complete {
            ""
        } else {
            " to the nodes that responded"
        };
        line += &format!("; {} to copy{scope}", human_size(bytes));
        let unfinished = busy().filter(|node| node.missing_bytes != Some(0));
        let times: Option<Vec<u64>> = unfinished.map(RepairInfo::remaining_seconds).collect();
        if let Some(seconds) = times.into_iter().flatten().max() {
            line += &format!("; about {} remaining", time(seconds));
        }
    }
    Some(line)
}

fn rate(bytes_per_second: u64) -> String {
    format!("{}/s", human_size(bytes_per_second))
}

fn time(seconds: u64) -> String {
    human_duration(Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(missing_bytes: Option<u64>, bytes_per_second: Option<u64>) -> RepairInfo {
        RepairInfo {
            node: dfs_core::types::NodeId(1),
            wanted: 9,
            missing: u64::from(missing_bytes != Some(0)),
            misplaced: 0,
            lost: 0,
            excess: 0,
            copied: 0,
            copied_bytes: 0,
            counted_ms_ago: Some(1),
            running: true,
            missing_bytes,
            bytes_per_second,
        }
    }

    #[test]
    fn the_slowest_node_decides_and_nothing_unknown_is_shown() {
        let with = |other| summary(&[node(Some(600), Some(10)), other], true).unwrap();
        assert!(with(node(Some(0), None)).ends_with("about 1m remaining"));
        assert!(with(node(Some(120), Some(1))).ends_with("about 2m remaining"));
        assert!(with(node(Some(120), None)).ends_with("to copy"));
        assert!(with(node(None, Some(1))).ends_with("/s"));
        assert_eq!(summary(&[node(Some(600), None)], true), None);
    }
}
