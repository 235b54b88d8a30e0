//! The metrics of the conversion of cold files.

use dfs_env::metrics::RegisterValues;
use dfs_proto::{ColdDir, ConversionCounts};
use prometheus_client::registry::Registry;

/// Adds to a scrape what this node has done since its start, and the state of its directories.
pub(super) fn register(registry: &mut Registry, counts: ConversionCounts, dirs: &[ColdDir]) {
    let registry = registry.sub_registry_with_prefix("dfs_conversion");
    let files = [
        ("converted", counts.converted),
        ("locked", counts.locked),
        ("in_snapshots", counts.in_snapshots),
        ("conflicts", counts.conflicts),
        ("failed", counts.failed),
    ];
    let series = files.map(|(result, count)| ([("result", result.to_string())], count));
    registry.counters("files", "Cold files that runs have visited", series);
    registry.counter("bytes", "Bytes of cold files converted", counts.bytes);
    let records = dirs.iter().filter_map(|dir| dir.record.as_ref());
    let paused = records.filter(|record| record.pause.is_some()).count();
    registry.gauge("paused", "Directories whose run waits", paused as u64);
}
