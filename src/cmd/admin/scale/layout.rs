//! The flags of `dfs scale` that describe hardware, and the text of the estimate for it.

use crate::attrs::policy::{parse_code, parse_replicas};
use dfs_core::config::units::{human_duration, human_size, parse_duration, parse_size};
use dfs_core::error::{Error, Result};
use dfs_core::types::Redundancy;
use dfs_json::admin::{LayoutEstimate, RepairEstimate};
use dfs_scale::Layout;
use std::time::Duration;

#[derive(clap::Args)]
#[group(requires = "nodes")]
#[group(conflicts_with_all = ["zones", "entries", "split_entries", "join", "node_size", "seed"])]
pub(super) struct LayoutFlags {
    /// Layout: chunk disks in each node
    #[arg(long, value_name = "N", default_value = "12")]
    disks: u64,
    /// Layout: size of each disk
    #[arg(long, value_name = "SIZE", default_value = "16TiB", value_parser = parse_size)]
    disk_size: u64,
    /// Layout: how full the disks are
    #[arg(long, value_name = "PERCENT", default_value = "70", value_parser = parse_percent)]
    fill: f64,
    /// Layout: copies of each chunk; three without this and --ec
    #[arg(long, value_name = "N", value_parser = parse_replicas, conflicts_with = "ec")]
    replicas: Option<Redundancy>,
    /// Layout: the erasure code
    #[arg(long, value_name = "K+M", value_parser = parse_code)]
    ec: Option<Redundancy>,
    /// Layout: average size of a chunk, which is that of a file if it is small
    #[arg(long, value_name = "SIZE", default_value = "16MiB", value_parser = parse_size)]
    chunk_size: u64,
    /// Layout: what a disk reads or writes sequentially in a second
    #[arg(long, value_name = "SIZE", default_value = "200MiB", value_parser = parse_size)]
    disk_rate: u64,
    /// Layout: what the link of a node carries in a second
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = parse_size)]
    network_rate: u64,
    /// Layout: disks that fail in a year
    #[arg(long, value_name = "PERCENT", default_value = "2", value_parser = parse_percent)]
    disk_failures: f64,
    /// Layout: nodes that are lost with all their disks in a year
    #[arg(long, value_name = "PERCENT", default_value = "2", value_parser = parse_percent)]
    node_failures: f64,
    /// Layout: what a disk reads for each unreadable sector, or 0 for none
    #[arg(long, value_name = "SIZE", default_value = "100TiB", value_parser = parse_size)]
    read_error_every: u64,
    /// Layout: time from a failure until its repair starts
    #[arg(long, value_name = "DUR", default_value = "10m", value_parser = parse_duration)]
    detection_time: Duration,
    /// Layout: time until a failed disk or node is replaced
    #[arg(long, value_name = "DUR", default_value = "3d", value_parser = parse_duration)]
    replacement_time: Duration,
}

impl LayoutFlags {
    pub(super) fn with_nodes(&self, nodes: u64) -> Layout {
        Layout {
            nodes,
            disks: self.disks,
            disk_bytes: self.disk_size,
            fill: self.fill,
            redundancy: self.replicas.or(self.ec).unwrap_or_default(),
            chunk_bytes: self.chunk_size,
            disk_rate: self.disk_rate,
            network_rate: self.network_rate,
            disk_failures: self.disk_failures,
            node_failures: self.node_failures,
            bytes_per_read_error: self.read_error_every,
            detection: self.detection_time,
            replacement: self.replacement_time,
        }
    }
}

/// Parses `1.5` or `1.5%` as a share of 1.
fn parse_percent(text: &str) -> Result<f64> {
    let percent = text.strip_suffix('%').unwrap_or(text).parse::<f64>();
    let percent = percent.map_err(|_| Error::usage("expected a percentage, such as 1.5"))?;
    Ok(percent / 100.0)
}

/// Renders the figures of an estimate.
pub(super) fn render_figures(estimate: &LayoutEstimate) -> String {
    let repair = |it: RepairEstimate| {
        let time = human_duration(Duration::from_millis(it.time_ms));
        if it.needs_replacement {
            return format!("{time}, with the wait for new hardware");
        }
        time
    };
    let usable = human_size(estimate.usable_bytes);
    let rows = [
        ("raw capacity", human_size(estimate.raw_bytes)),
        (
            "usable capacity",
            format!("{usable} with {}", estimate.redundancy),
        ),
        ("repair of a disk", repair(estimate.disk_repair)),
        ("repair of a node", repair(estimate.node_repair)),
        (
            "yearly chance of a loss",
            format!("{:.1e}", estimate.yearly_loss_probability),
        ),
    ];
    rows.map(|(what, value)| format!("{what:<25}{value}\n"))
        .concat()
}

/// Renders the figures of an estimate, and then its assumptions.
pub(super) fn render(estimate: &LayoutEstimate) -> String {
    let mut text = render_figures(estimate) + "\nThis is a model, not a measurement. It assumes:\n";
    for assumption in &estimate.assumptions {
        text += &format!("- {assumption}\n");
    }
    text
}
