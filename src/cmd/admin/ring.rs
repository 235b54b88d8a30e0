//! `dfs ring`: shows the consistent-hash ring, chunk locations and rebalancing estimates.

use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::context::Context;
use dfs_client::admin;
use dfs_core::config::units::parse_size;
use dfs_core::types::{DfsPath, NodeId};
use dfs_json::admin::{LocatedChunkJson, RingJson, RingPlanJson};
use dfs_proto::{ChunkLocation, PlanInfo, RingInfo, ShareInfo};
use dfs_ring::weight_of;

const GET_EXAMPLES: &str = "\
# Compare each node's share of the chunks with its fair share
dfs ring get";

const LOCATE_EXAMPLES: &str = "\
# Show which nodes should hold each chunk of a file, and which do
dfs ring locate /backups/db.dump";

const PLAN_EXAMPLES: &str = "\
# Estimate the effect of adding two nodes of 4 TiB each
dfs ring plan --add 4TiB 4TiB";

/// Show how chunks are distributed over the nodes
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Show each node's share of all chunks
    #[command(after_help = GET_EXAMPLES, alias = "show")]
    Get,
    /// Show which nodes hold a file's chunks (first page of extents only)
    ///
    /// For an erasure code, nodes are listed in the order of the fragments: `-` stands for none,
    /// and `/` separates the holders of one fragment.
    #[command(after_help = LOCATE_EXAMPLES)]
    Locate {
        /// Remote file
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
    },
    /// Estimate how much data would move if nodes were added
    ///
    /// The estimate is for three replicas. Erasure-coded chunks move about twice as much.
    #[command(after_help = PLAN_EXAMPLES)]
    Plan {
        /// Capacity of each new node, such as 4TiB
        #[arg(long, value_name = "CAPACITY", required = true, num_args = 1..)]
        #[arg(value_parser = parse_size)]
        add: Vec<u64>,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        Verb::Get => show(cx, &cx.connect().await?.admin().call(admin::Ring).await?),
        Verb::Locate { path } => {
            let path = DfsPath::parse(&path)?;
            show_chunk_locations(cx, &cx.connect().await?.admin().locate_chunks(&path).await?)
        }
        Verb::Plan { add } => {
            let request = admin::Plan(add.into_iter().map(weight_of).collect());
            show_plan(cx, &cx.connect().await?.admin().call(request).await?)
        }
    }
}

fn percent(millionths: u32) -> String {
    format!("{:.2} %", f64::from(millionths) / 10_000.0)
}

fn shares_table(shares: &[ShareInfo]) -> Table {
    let mut table = Table::new(&["NODE", "WEIGHT", "SHARE", "FAIR SHARE"]);
    for share in shares {
        table.row(vec![
            share.node.to_string(),
            share.weight.to_string(),
            percent(share.share),
            percent(share.fair),
        ]);
    }
    table
}

fn show(cx: &Context, ring: &RingInfo) -> Outcome {
    if cx.json() {
        return cx.out.json(&RingJson(ring));
    }
    let epochs: Vec<String> = ring.epochs.iter().map(u64::to_string).collect();
    cx.out
        .line(format_args!("open epochs: {}", epochs.join(", ")))?;
    if !ring.vacancies.is_empty() {
        let nodes = join_nodes(&ring.vacancies, ", ");
        cx.out
            .line(format_args!("vacancies, left by nodes: {nodes}"))?;
    }
    cx.out.text(shares_table(&ring.shares))
}

/// Prints each chunk with its owners and the nodes that currently hold it.
pub(crate) fn show_chunk_locations(cx: &Context, chunks: &[ChunkLocation]) -> Outcome {
    if cx.json() {
        let chunks = Vec::from_iter(chunks.iter().map(LocatedChunkJson));
        return cx.out.json(&chunks);
    }
    let mut table = Table::new(&["CHUNK", "BYTES", "OWNERS", "PRESENT ON", "REDUNDANCY"]);
    for chunk in chunks {
        let mut owners = join_nodes(&chunk.owners(), ",");
        let mut holders = join_nodes(&chunk.present(), ",");
        if chunk.redundancy.is_erasure_coded() {
            let fragments = || chunk.fragments.iter();
            owners =
                Vec::from_iter(fragments().map(|it| join_nodes(it.owner.as_slice(), ""))).join(",");
            holders = Vec::from_iter(fragments().map(|it| join_nodes(&it.holders, "/"))).join(",");
        }
        let remark = if chunk.is_readable() {
            ""
        } else {
            " (too few found)"
        };
        table.row(vec![
            chunk.hash.to_string().chars().take(16).collect(),
            chunk.len.to_string(),
            owners,
            holders,
            format!("{}{remark}", chunk.redundancy),
        ]);
    }
    cx.out.text(table)
}

fn join_nodes(nodes: &[NodeId], separator: &str) -> String {
    if nodes.is_empty() {
        return "-".into();
    }
    Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(separator)
}

fn show_plan(cx: &Context, plan: &PlanInfo) -> Outcome {
    if cx.json() {
        return cx.out.json(&RingPlanJson(plan));
    }
    let moved = percent(plan.moved);
    cx.out
        .line(format_args!("{moved} of all chunk copies would move"))?;
    cx.out.text(shares_table(&plan.shares))
}
