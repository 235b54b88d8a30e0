//! Names the metrics of the snapshots, backups and mirrors of directories.

use crate::status::vitals::snapshots::{SnapshotVitals, age};
use dfs_core::types::{CopyKind, GroupId, WallTime};
use dfs_env::metrics::RegisterValues;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;

/// Registers the gauges of each directory. Without `with_paths`, only its shard identifies it.
pub(super) fn register(
    registry: &mut Registry,
    dirs: &BTreeMap<GroupId, SnapshotVitals>,
    now: WallTime,
    with_paths: bool,
) {
    let mut gauges = |name: &str, help: &str, value: &dyn Fn(&SnapshotVitals) -> Option<u64>| {
        let series = dirs.iter().filter_map(|(shard, dir)| {
            let path = if with_paths { dir.path.as_str() } else { "" };
            let labels = [("shard", shard.to_string()), ("path", path.to_owned())];
            Some((labels, value(dir)?))
        });
        registry.gauges(name, help, series);
    };
    let help = "Age of the newest snapshot of a directory";
    gauges("dfs_snapshot_age_seconds", help, &|dir| {
        Some(age(dir.newest?, now).as_secs())
    });
    let help = "Shortest interval of the snapshot schedules of a directory";
    gauges("dfs_snapshot_interval_seconds", help, &|dir| {
        Some(dir.schedules.first()?.every_ms / 1_000)
    });
    for (kind, name) in [
        (CopyKind::Backup, "dfs_backup_age_seconds"),
        (CopyKind::Mirror, "dfs_mirror_age_seconds"),
    ] {
        let help = "Age of the newest state of a directory that was copied completely";
        gauges(name, help, &|dir| {
            let (_, as_of) = dir.copies.iter().find(|copy| copy.0 == kind)?;
            Some(age(*as_of, now).as_secs())
        });
    }
}
