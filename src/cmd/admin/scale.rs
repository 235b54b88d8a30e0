//! `dfs scale`: runs the scale model and prints its figures. Needs no cluster.

mod layout;

use crate::admin::scale::layout::LayoutFlags;
use crate::output::error::Outcome;
use crate::support::context::Context;
use dfs_core::config::units::parse_size;
use dfs_core::limits::SPLIT_ENTRIES_DEFAULT;
use dfs_json::admin::Figure;
use dfs_scale::ScaleOptions;

const EXAMPLES: &str = "\
# The capacity, repair times and risk of ten nodes with the erasure code 6+3
dfs scale --nodes 10 --disks 12 --disk-size 16TiB --ec 6+3
# Model 100 nodes in 3 zones with 50 million entries
dfs scale --nodes 100 --zones 3 --entries 50000000";

/// Estimate the capacity, risk and balance of a cluster
///
/// With --nodes and any option of a layout, prints its usable capacity, the time to repair a disk
/// and a node, and the yearly chance of losing a chunk, with the assumptions behind them.
///
/// Otherwise estimates the balance and data movement of a large cluster. That uses the same ring,
/// shard splitting and balancing code as a real cluster, but only counts nodes and files instead of
/// creating them. Needs no cluster.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Accepts the earlier spelling, `dfs sim scale`
    #[arg(hide = true, value_parser = ["scale"])]
    _subcommand: Option<String>,
    /// Number of nodes
    #[arg(long, value_name = "N", default_value = "1000")]
    #[arg(value_parser = clap::value_parser!(u64).range(2..=15_000))]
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
    #[command(flatten)]
    layout: Option<LayoutFlags>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    if let Some(flags) = &args.layout {
        let estimate = flags.with_nodes(args.nodes).estimate()?;
        if cx.json() {
            return cx.out.json(&estimate);
        }
        return cx.out.text(layout::render(&estimate));
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    const GUIDE: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/guide/operate/sizing.md"
    );

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn parse(line: &str) -> Option<Args> {
        Line::try_parse_from(line.split(' ')).ok().map(|it| it.args)
    }

    #[test]
    fn any_flag_of_a_layout_selects_that_model_and_excludes_the_other() {
        let has_layout = |line| parse(line).map(|args| args.layout.is_some());
        assert_eq!(has_layout("scale"), Some(false));
        assert_eq!(has_layout("scale --nodes 9 --zones 3"), Some(false));
        assert_eq!(has_layout("scale --nodes 9 --ec 6+3"), Some(true));
        assert_eq!(has_layout("scale --nodes 9 --fill 80%"), Some(true));
        assert_eq!(has_layout("scale --ec 6+3"), None);
        assert_eq!(has_layout("scale --nodes 9 --disks 8 --zones 3"), None);
    }

    /// `DFS_BLESS=1` rewrites the figures.
    #[test]
    fn the_sizing_guide_has_the_current_figures() {
        const PROMPT: &str = "$ dfs ";
        let stored = std::fs::read_to_string(GUIDE).unwrap();
        let mut parts = stored.split(PROMPT);
        let mut current = parts.next().unwrap().to_owned();
        for part in parts {
            let (line, rest) = part.split_once('\n').unwrap();
            let args = parse(line).expect(line);
            let estimate = args.layout.unwrap().with_nodes(args.nodes).estimate();
            let figures = layout::render_figures(&estimate.unwrap());
            let after = &rest[rest.find("```").unwrap()..];
            current += &format!("{PROMPT}{line}\n{figures}{after}");
        }
        if std::env::var_os("DFS_BLESS").is_some() {
            return std::fs::write(GUIDE, current).unwrap();
        }
        assert!(
            stored == current,
            "{GUIDE} is out of date; DFS_BLESS=1 rewrites it"
        );
    }
}
