//! Builds the ring of the modelled cluster, to measure its balance and the data that moves when a
//! node joins or is lost.

use crate::cluster::{ScaleOptions, members};
use dfs_core::error::Result;
use dfs_core::limits::COPIES;
use dfs_json::admin::Figure;
use dfs_ring::{Epoch, Movement, Ring, compute_movement};
use std::time::Duration;

/// Repair bandwidth of one node in each direction, in bytes per second.
const REPAIR_RATE: f64 = 200e6;

/// Passes the figures of the ring to `done`.
pub(crate) fn run(options: &ScaleOptions, done: &mut dyn FnMut(Figure)) -> Result<()> {
    let epoch = Epoch::first(members(options.nodes, options.zones))?;
    let ring = Ring::build(&epoch)?;
    let memory = ring.memory_bytes() as f64 / f64::from(1 << 20);
    done(Figure::new("ring: memory on each node", memory, "MiB"));
    let shares = ring.shares(COPIES);
    let off = shares.iter().map(|share| share.share / share.fair - 1.0);
    let (least, most) = off.fold((0f64, 0f64), |(least, most), off| {
        (least.min(off), most.max(off))
    });
    done(Figure::new(
        "ring: fullest node above its fair share",
        100.0 * most,
        "%",
    ));
    done(Figure::new(
        "ring: emptiest node below its fair share",
        -100.0 * least,
        "%",
    ));

    let more = epoch.next(members(options.nodes + 1, options.zones))?;
    let joined = compute_movement(&ring, &Ring::build(&more)?, COPIES);
    let ideal = 1.0 / (options.nodes + 1) as f64;
    done(Figure::new(
        "ring: copies moved when a node joins, relative to the minimum",
        100.0 * joined.copied / ideal,
        "%",
    ));
    let mut fewer = epoch.members.clone();
    fewer.remove(options.nodes as usize / 2);
    let lost = compute_movement(&ring, &Ring::build(&epoch.next(fewer)?)?, COPIES);
    let took = repair_time(&lost, options);
    done(Figure::new(
        "ring: nodes that re-replicate a lost node's chunks",
        gains(&lost).count() as f64,
        "",
    ));
    done(Figure::new(
        "ring: time to re-replicate a lost node, at 200 MB/s per node",
        took.as_secs_f64(),
        "s",
    ));
    Ok(())
}

fn gains(movement: &Movement) -> impl Iterator<Item = f64> + '_ {
    let gained = movement.nodes.iter().map(|node| node.gained);
    gained.filter(|gained| *gained > 0.0)
}

/// Returns the repair time, which is set by the node that receives the most data.
fn repair_time(lost: &Movement, options: &ScaleOptions) -> Duration {
    let most = gains(lost).fold(0f64, f64::max);
    let all = options.node_bytes as f64 * options.nodes as f64;
    Duration::from_secs_f64(most * all / REPAIR_RATE)
}
