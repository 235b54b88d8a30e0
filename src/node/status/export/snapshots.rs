//! Names the metrics of the snapshots, backups and mirrors of directories.

use crate::status::vitals::snapshots::{SnapshotVitals, age};
use dfs_core::types::{CopyKind, GroupId, WallTime};
use dfs_env::metrics::RegisterValues;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;

/// Registers the gauges of each directory. Without `with_paths`, only its shard identifies it, and
/// the oldest copy stands for all directories of a shard. The oldest also stands for all targets.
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
        let mut oldest = BTreeMap::new();
        for (shard, dir) in dirs {
            for (path, _, as_of) in dir.copies.iter().filter(|copy| copy.1 == kind) {
                let path = if with_paths { path.as_str() } else { "" };
                let time = oldest.entry((shard, path)).or_insert(*as_of);
                *time = (*time).min(*as_of);
            }
        }
        let series = oldest.into_iter().map(|((shard, path), as_of)| {
            let labels = [("shard", shard.to_string()), ("path", path.to_owned())];
            (labels, age(as_of, now).as_secs())
        });
        registry.gauges(name, help, series);
    }
    register_failures(registry, dirs, with_paths);
}

/// Counts the failing targets. One to which no run has ever completed has no age, and shows only here.
fn register_failures(
    registry: &mut Registry,
    dirs: &BTreeMap<GroupId, SnapshotVitals>,
    with_paths: bool,
) {
    for (kind, name) in [
        (CopyKind::Backup, "dfs_backup_failing_targets"),
        (CopyKind::Mirror, "dfs_mirror_failing_targets"),
    ] {
        let mut series = Vec::new();
        for (shard, dir) in dirs {
            let copied = dir.copies.iter().map(|it| (&it.0, it.1, 0_u64));
            let failed = dir.failures.iter().map(|it| (&it.0, it.1, 1_u64));
            for (path, _, count) in copied.chain(failed).filter(|it| it.1 == kind) {
                let path = if with_paths { path.as_str() } else { "" };
                let labels = [("shard", shard.to_string()), ("path", path.to_owned())];
                series.push((labels, count));
            }
        }
        let help = "Targets of a directory whose latest run has failed";
        registry.gauges(name, help, series);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;
    use dfs_core::types::CopyTarget;
    use dfs_proto::{CopyFailure, DirSnapshots};
    use prometheus_client::encoding::prometheus_text::encode;

    #[test]
    fn a_target_that_has_never_had_a_complete_copy_counts_as_failing() {
        let failure = CopyFailure {
            at: WallTime(1),
            code: Code::NotFound,
        };
        let listing = DirSnapshots {
            copies: vec![(CopyKind::Mirror, CopyTarget([1; 8]), WallTime(1))],
            failures: vec![(CopyKind::Backup, failure)],
            ..DirSnapshots::default()
        };
        let mut vitals = SnapshotVitals::default();
        vitals.update("/a", listing.clone());
        vitals.update("/a", listing);
        let dirs = BTreeMap::from([(GroupId(2), vitals)]);
        for (with_paths, path) in [(true, "/a"), (false, "")] {
            let mut registry = Registry::default();
            register(&mut registry, &dirs, WallTime(9), with_paths);
            let mut text = String::new();
            encode(&mut text, &registry).unwrap();
            let labels = format!(r#"{{shard="2",path="{path}"}}"#);
            for (kind, count) in [("backup", 1), ("mirror", 0)] {
                let line = format!("dfs_{kind}_failing_targets{labels} {count}\n");
                assert!(text.contains(&line), "{text}");
            }
        }
    }
}
