//! `dfs shard`: lists, splits and merges shards, and moves their replicas and leadership.

use crate::admin::node::show_done;
use crate::output::error::{Failure, Outcome};
use crate::output::table::Table;
use crate::support::context::Context;
use dfs_client::Client;
use dfs_core::config::units::human_size;
use dfs_core::types::{DfsPath, GroupId, NodeId};
use dfs_proto::{AdminRequest, AdminResponse, GroupInfo};
use serde::Serialize;
use std::time::Duration;

/// Interval between checks of whether a replica move has completed.
const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(300);

const LS_EXAMPLES: &str = "\
# List the shards with their ids and leaders
dfs shard ls";

const SPLIT_EXAMPLES: &str = "\
# Give a busy directory its own shard
dfs shard split /photos";

const MERGE_EXAMPLES: &str = "\
# Merge the shard at /photos back into its parent
dfs shard merge /photos";

const TRANSFER_EXAMPLES: &str = "\
# Make node 3 the leader of shard 2
dfs shard transfer 2 --to 3";

const MOVE_EXAMPLES: &str = "\
# Move two replicas of shard 2 to nodes 4 and 5
dfs shard move 2 --to 4,5";

/// List, split, merge and move metadata shards
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// List the shards with their root directory, leader and size
    #[command(after_help = LS_EXAMPLES)]
    Ls,
    /// Make a directory and its contents a separate shard; no data is copied
    #[command(after_help = SPLIT_EXAMPLES)]
    Split {
        /// Directory that becomes the root of the new shard
        #[arg(value_name = "PATH")]
        path: String,
    },
    /// Merge a shard back into its parent shard
    ///
    /// The shard must have at most 100,000 entries, no child shards and no uploads in progress. All
    /// of its metadata is rewritten, and requests to it wait meanwhile, for a few seconds at most.
    /// A shard that more than 100,000 commands and clients have used within an hour can be merged
    /// only after two hours.
    #[command(after_help = MERGE_EXAMPLES)]
    Merge {
        /// Root directory of the shard
        #[arg(value_name = "PATH")]
        path: String,
    },
    /// Transfer the leadership of a shard to another of its replicas
    #[command(after_help = TRANSFER_EXAMPLES)]
    Transfer {
        /// Shard id, as shown by `dfs shard ls`
        shard: u64,
        /// Id of the node that becomes the leader
        #[arg(long, value_name = "NODE")]
        to: u64,
    },
    /// Move replicas of a shard to other nodes; each new replica replaces an existing one
    ///
    /// Returns when the move is complete. If you interrupt the command, the move is either
    /// abandoned or completes on its own. The shard stays intact and available throughout.
    #[command(after_help = MOVE_EXAMPLES)]
    #[command(override_usage = "dfs shard move [OPTIONS] <SHARD> --to <NODE>...")]
    Move {
        /// Shard id, as shown by `dfs shard ls`
        shard: u64,
        /// Ids of the destination nodes, which must not already have a replica of the shard
        #[arg(long, value_name = "NODE", required = true, num_args = 1.., value_delimiter = ',')]
        to: Vec<u64>,
    },
}

#[derive(Serialize)]
struct SplitJson<'a> {
    path: &'a DfsPath,
    shard: GroupId,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let request = match args.verb {
        Verb::Ls => return show(cx, &client.shards().await?),
        Verb::Split { path } => AdminRequest::SplitShard(DfsPath::parse(&path)?),
        Verb::Merge { path } => AdminRequest::MergeShard(DfsPath::parse(&path)?),
        Verb::Transfer { shard, to } => AdminRequest::TransferShard {
            shard: GroupId(shard),
            to: NodeId(to),
        },
        Verb::Move { shard, to } => {
            let to = to.into_iter().map(NodeId).collect();
            return move_replicas(cx, &client, GroupId(shard), to).await;
        }
    };
    match (client.admin(request.clone()).await?, request) {
        (AdminResponse::SplitOff(shard), AdminRequest::SplitShard(path)) => match cx.json() {
            true => cx.out.json(&SplitJson { path: &path, shard }),
            false => cx.out.line(format_args!("{path} is now shard {shard}")),
        },
        (AdminResponse::Done(text), _) => show_done(cx, &text),
        _ => Err(Failure::unexpected_response("shard")),
    }
}

/// Starts a replica move and polls until it completes.
async fn move_replicas(cx: &Context, client: &Client, shard: GroupId, to: Vec<NodeId>) -> Outcome {
    let mut request = AdminRequest::MoveShard {
        shard,
        to: to.clone(),
        first: true,
    };
    loop {
        match client.admin(request).await? {
            AdminResponse::Moving => {}
            AdminResponse::Done(text) => return show_done(cx, &text),
            _ => return Err(Failure::unexpected_response("shard")),
        }
        tokio::time::sleep(MOVE_POLL_INTERVAL).await;
        request = AdminRequest::MoveShard {
            shard,
            to: to.clone(),
            first: false,
        };
    }
}

fn show(cx: &Context, groups: &[GroupInfo]) -> Outcome {
    let mut shards: Vec<&GroupInfo> = groups.iter().collect();
    shards.retain(|group| group.group != GroupId::ROOT);
    shards.sort_by(|a, b| a.prefix.cmp(&b.prefix));
    if cx.json() {
        return cx.out.json(&shards);
    }
    let mut table = Table::new(&[
        "SHARD", "PREFIX", "LEADER", "REPLICAS", "ENTRIES", "BYTES", "OPS/S",
    ]);
    for shard in shards {
        let replicas: Vec<String> = shard.replicas.iter().map(ToString::to_string).collect();
        table.row(vec![
            shard.group.to_string(),
            shard.prefix.clone(),
            shard.leader.map_or("none".into(), |node| node.to_string()),
            replicas.join(","),
            shard.entries.to_string(),
            human_size(shard.bytes),
            shard.rate.to_string(),
        ]);
    }
    cx.out.write(|out| write!(out, "{table}"))
}
