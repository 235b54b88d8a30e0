//! `dfs scale`: estimates how a cluster too large to build would behave. It runs the real ring,
//! split point search and balancing planner on modelled nodes, shards and entries. Called by `cmd`.
//!
//! `cluster` describes the input. `ring`, `tree` and `balance` are the
//! three models. `layout` is a separate one: the capacity, repair times and risk of given hardware.

mod balance;
mod cluster;
mod layout;
mod ring;
mod tree;

pub use cluster::ScaleOptions;
pub use layout::Layout;

use dfs_core::error::{Error, Result};
use dfs_core::limits::COPIES;
use dfs_env::Clock;
use dfs_json::admin::Figure;

/// Computes all figures and passes each to `done` as it is ready. Takes minutes and several GiB for
/// 10,000 nodes and 1,000,000 shards.
///
/// # Errors
/// `usage` for an invalid cluster.
pub fn run(options: &ScaleOptions, clock: &dyn Clock, done: &mut dyn FnMut(Figure)) -> Result<()> {
    if options.nodes <= COPIES as u64 {
        let error = Error::usage("the model of a large cluster needs at least 4 nodes");
        return Err(error.hint("add --disks to estimate the capacity and the risk of a small one"));
    }
    ring::run(options, done)?;
    let shards = tree::Splitter::split(options.seed, options.entries, options.shard_entries)?;
    let mut sizes = shards.clone();
    sizes.sort_unstable();
    let large = sizes.iter().filter(|size| **size > options.shard_entries);
    let large = large.count();
    done(Figure::new("shards", sizes.len() as f64, ""));
    done(Figure::new(
        "entries of a shard, median",
        sizes[sizes.len() / 2] as f64,
        "",
    ));
    done(Figure::new("shards that cannot be split", large as f64, ""));
    balance::run(options, &shards, clock, done);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_cluster_ends_up_balanced() {
        let options = ScaleOptions {
            nodes: 30,
            zones: 3,
            entries: 3_000_000,
            shard_entries: 20_000,
            joining: 3,
            node_bytes: 1 << 40,
            seed: 1,
        };
        let mut figures = Vec::new();
        let clock = dfs_env::real::RealClock::new();
        run(&options, &clock, &mut |figure| figures.push(figure)).unwrap();
        let value = |what: &str| {
            let found = figures.iter().find(|figure| figure.what.contains(what));
            found.unwrap_or_else(|| panic!("{what}: {figures:?}")).value
        };
        assert!(value("fullest node above") < 10.0, "{figures:?}");
        assert!(value("when a node joins") < 130.0, "{figures:?}");
        assert!(
            value("fullest node, relative to the mean") < 125.0,
            "{figures:?}"
        );
        assert!(value("rounds until") > 1.0, "{figures:?}");
    }
}
