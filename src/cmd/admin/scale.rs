//! `dfs scale`: runs the scale model and prints its figures. Needs no cluster.

use crate::output::error::Outcome;
use crate::support::context::Context;
use dfs_core::config::units::parse_size;
use dfs_core::limits::SPLIT_ENTRIES_DEFAULT;
use dfs_json::admin::Figure;
use dfs_scale::ScaleOptions;

const EXAMPLES: &str = "\
# Model 100 nodes in 3 zones with 50 million entries
dfs scale --nodes 100 --zones 3 --entries 50000000";

/// Estimate the balance and data movement of a large cluster
///
/// Uses the same ring, shard splitting and balancing code as a real cluster, but only counts
/// nodes and files instead of creating them. Needs no cluster.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Accepts the earlier spelling, `dfs sim scale`
    #[arg(hide = true, value_parser = ["scale"])]
    _subcommand: Option<String>,
    /// Number of nodes
    #[arg(long, value_name = "N", default_value = "1000")]
    #[arg(value_parser = clap::value_parser!(u64).range(4..=15_000))]
    nodes: u64,
    /// Number of zones that the nodes are spread over
    #[arg(long, value_name = "N", default_value = "10")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    zones: u64,
    /// Total number of files and directories
    #[arg(long, value_name = "N", default_value = "1000000000")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    entries: u64,
    /// Number of entries at which a shard is split
    #[arg(long, value_name = "N", default_value_t = SPLIT_ENTRIES_DEFAULT)]
    #[arg(value_parser = clap::value_parser!(u64).range(10_000..))]
    split_entries: u64,
    /// Number of nodes that join at the same time
    #[arg(long, value_name = "N", default_value = "10")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000))]
    join: u64,
    /// Amount of chunk data on each node
    #[arg(long, value_name = "SIZE", default_value = "100TiB", value_parser = parse_size)]
    node_size: u64,
    /// Random seed for the generated directory tree
    #[arg(long, value_name = "N", default_value = "1")]
    seed: u64,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let options = ScaleOptions {
        nodes: args.nodes,
        zones: args.zones,
        entries: args.entries,
        shard_entries: args.split_entries,
        joining: args.join,
        node_bytes: args.node_size,
        seed: args.seed,
    };
    let (send, mut figures) = tokio::sync::mpsc::channel(1);
    let clock = cx.env.clock.clone();
    let computing = cx.env.run_blocking(move || {
        // The receiver is dropped if the output is closed.
        let mut done = |figure| drop(send.blocking_send(figure));
        dfs_scale::run(&options, clock.as_ref(), &mut done)
    });
    let showing = async {
        let mut all = Vec::new();
        while let Some(figure) = figures.recv().await {
            if !cx.json() {
                show(cx, &figure)?;
            }
            all.push(figure);
        }
        Outcome::Ok(all)
    };
    let computing = async { Outcome::Ok(computing.await?) };
    let ((), all) = tokio::try_join!(computing, showing)?;
    if cx.json() { cx.out.json(&all) } else { Ok(()) }
}

fn show(cx: &Context, figure: &Figure) -> Outcome {
    let Figure { what, value, unit } = figure;
    let value = if value.fract() == 0.0 || *value >= 1_000.0 {
        format!("{value:.0}")
    } else {
        format!("{value:.2}")
    };
    cx.out.line(format_args!("{what:<66} {value:>10} {unit}"))
}
