//! Pure: the health checks of a directory's snapshots and schedules.

use dfs_core::config::units::{exact_duration, human_duration};
use dfs_core::limits::SCHEDULE_OVERDUE_MS;
use dfs_core::types::{CopyKind, GroupId, Name, SnapshotId, WallTime};
use dfs_proto::{DirSnapshots, HealthCheck, ScheduleInfo, Severity};
use std::time::Duration;

const OVERDUE_AFTER: Duration = Duration::from_millis(SCHEDULE_OVERDUE_MS);

/// What the leader of a shard reports about the snapshots of its root directory, and about the
/// recorded copies of all its directories.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotVitals {
    pub path: String,
    /// When the newest snapshot that is not temporary was created.
    pub newest: Option<WallTime>,
    /// Shortest interval first.
    pub schedules: Vec<ScheduleInfo>,
    /// The path, the kind, and the time of the newest state that was copied, for each target.
    pub copies: Vec<(String, CopyKind, WallTime)>,
    /// The path and the kind, for each target whose latest run has failed.
    pub failures: Vec<(String, CopyKind)>,
    /// The snapshots that lack one of their shards.
    pub corrupt: Vec<(Name, SnapshotId)>,
}

impl SnapshotVitals {
    /// Takes over a new listing. A corrupt snapshot stays corrupt until it is removed.
    pub fn update(&mut self, path: &str, listing: DirSnapshots) {
        let all = || listing.snapshots.iter().map(|snapshot| snapshot.attrs);
        self.path = if path.is_empty() { "/" } else { path }.to_owned();
        self.newest = all().rfind(|it| !it.temporary).map(|it| it.created);
        self.corrupt.retain(|(_, id)| all().any(|it| it.id == *id));
        self.copies.clear();
        self.failures.clear();
        self.add_copies(&self.path.clone(), &listing);
        self.schedules = listing.schedules;
    }

    /// Adds the recorded copies of one directory.
    pub fn add_copies(&mut self, path: &str, listing: &DirSnapshots) {
        let with_path = |&(kind, _, as_of)| (path.to_owned(), kind, as_of);
        self.copies.extend(listing.copies.iter().map(with_path));
        let failures = listing.failures.iter().map(|it| (path.to_owned(), it.0));
        self.failures.extend(failures);
    }

    /// Returns at most one check of each code.
    pub fn checks(&self, shard: GroupId, now: WallTime) -> Vec<HealthCheck> {
        let subject = format!("shard {shard}");
        let path = &self.path;
        let check = |code: &str, severity, message, hint: &str| HealthCheck {
            code: code.into(),
            subject: subject.clone(),
            severity,
            message,
            hint: hint.into(),
        };
        let mut checks = Vec::new();
        if let Some((name, _)) = self.corrupt.first() {
            let count = self.corrupt.len();
            let what =
                format!("{subject}: the snapshot {name} of {path} is corrupt ({count} in all)");
            let hint = "`dfs fsck` names them; copy out what you need, and run `dfs snapshot rm`";
            checks.push(check("snapshot_corrupt", Severity::Critical, what, hint));
        }
        let latest = self.schedules.iter().min_by_key(|it| it.next);
        if let Some(schedule) = latest.filter(|it| age(it.next, now) > OVERDUE_AFTER) {
            let every = exact_duration(Duration::from_millis(schedule.every_ms));
            let late = human_duration(age(schedule.next, now));
            let mut what = format!("{subject}: the {every} snapshot of {path} is {late} overdue");
            what.extend(schedule.error.iter().map(|error| format!(" ({error})")));
            let hint = "every shard below the directory needs a quorum, and no recovery may be open; \
                        set or remove a schedule that its author may no longer run";
            checks.push(check("snapshot_overdue", Severity::Warning, what, hint));
        }
        checks
    }
}

/// Returns how long ago `time` was; zero if it is in the future.
pub(crate) fn age(time: WallTime, now: WallTime) -> Duration {
    Duration::from_millis(now.0.saturating_sub(time.0).max(0).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{SnapshotOrigin, Uid};
    use dfs_proto::{SnapshotAttrs, SnapshotInfo};

    fn snapshot(number: u8, temporary: bool) -> SnapshotInfo {
        SnapshotInfo {
            name: Name::parse("s").unwrap(),
            attrs: SnapshotAttrs {
                id: SnapshotId(number.into()),
                created: WallTime(number.into()),
                author: Uid(0),
                entries: 0,
                bytes: 0,
                origin: SnapshotOrigin::Manual,
                temporary,
            },
        }
    }

    #[test]
    fn a_schedule_is_overdue_a_minute_after_its_time() {
        let schedule = ScheduleInfo {
            every_ms: 3_600_000,
            keep: 1,
            author: Uid(0),
            last: None,
            next: WallTime(1_000),
            error: Some("no quorum".into()),
        };
        let mut vitals = SnapshotVitals::default();
        vitals.update(
            "",
            DirSnapshots {
                schedules: vec![schedule],
                ..DirSnapshots::default()
            },
        );
        assert_eq!(vitals.checks(GroupId(1), WallTime(61_000)), []);
        let check = vitals.checks(GroupId(1), WallTime(62_000)).remove(0);
        assert_eq!(check.severity, Severity::Warning);
        assert_eq!(
            check.message,
            "shard 1: the 1h snapshot of / is 1m1s overdue (no quorum)"
        );
    }

    #[test]
    fn corruption_ends_with_its_snapshot_and_a_temporary_one_is_not_the_newest() {
        let listing = |snapshots| DirSnapshots {
            snapshots,
            ..DirSnapshots::default()
        };
        let mut vitals = SnapshotVitals::default();
        vitals
            .corrupt
            .push((Name::parse("s").unwrap(), SnapshotId(1)));
        vitals.update("/a", listing(vec![snapshot(1, false), snapshot(2, true)]));
        assert_eq!(vitals.newest, Some(WallTime(1)));
        assert_eq!(
            vitals.checks(GroupId(2), WallTime(9))[0].severity,
            Severity::Critical
        );
        vitals.update("/a", listing(vec![snapshot(3, false)]));
        assert_eq!(vitals.checks(GroupId(2), WallTime(9)), []);
    }
}
