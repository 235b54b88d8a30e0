//! Pure: decides when a directory's next run is due, and whether the cluster can take it.

use dfs_core::config::units::human_size;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{Redundancy, WallTime};
use dfs_proto::ColdDir;
use dfs_proto::space::SpaceReport;

/// Runs in the time after which a file is cold. So its conversion is at most a tenth late.
const RUNS_PER_AFTER: u64 = 10;
const INTERVAL_MS_MIN: u64 = 1_000;
/// A skipped file is tried again, and one that arrives with an old time is found, after this at most.
const INTERVAL_MS_MAX: u64 = 6 * 3_600_000;
/// A run is followed by a rest of at least this for each entry that it has read: a day for 86 million.
const REST_MS_PER_ENTRY: u64 = 1;
/// A run that waits is tried again after this time, or after its interval if that is shorter.
const RETRY_MS_MAX: u64 = 15_000;
/// A conversion leaves one part in this many of the space free. It needs space until GC has deleted the
/// replicas, and must not take the last of it from writers.
const FREE_SPACE_DIVISOR: u64 = 20;

/// Returns whether a run is to be started or continued. A time far ahead is that of a clock that was
/// wrong.
pub(super) fn is_due(dir: &ColdDir, now: WallTime) -> bool {
    let Some(record) = &dir.record else {
        return true;
    };
    let interval_ms =
        (dir.policy.after_ms / RUNS_PER_AFTER).clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX);
    let wait_ms = match (&record.position, &record.pause) {
        (None, _) => interval_ms.max(record.counts.scanned.saturating_mul(REST_MS_PER_ENTRY)),
        (Some(_), Some(_)) => interval_ms.min(RETRY_MS_MAX),
        (Some(_), None) => 0,
    };
    now.0.abs_diff(record.at.0) >= wait_ms
}

/// Returns how many bytes may still be converted to `code`.
///
/// # Errors
/// `unavailable` unless chunks with the code survive as many failures as it is made for: a conversion
/// would weaken files, and compete with the repair. `no_space` if the cluster is nearly full.
pub(super) fn usable_bytes(report: &SpaceReport, code: Redundancy) -> Result<u64> {
    let tolerated = report.tolerated_by_redundancy.0.get(&code);
    if tolerated.is_some_and(|failures| (*failures as usize) < code.tolerance()) {
        return Err(Error::unavailable(format!(
            "{code} lacks its full tolerance (nodes are down, or their chunks are being repaired)"
        )));
    }
    let Some(space) = tolerated.and(report.usable_by_redundancy.0.get(&code)) else {
        let why = report
            .problems
            .first()
            .map_or("it is not in use", String::as_str);
        return Err(Error::unavailable(format!(
            "the space for {code} is unknown ({why})"
        )));
    };
    match space
        .available
        .saturating_sub(space.total / FREE_SPACE_DIVISOR)
    {
        0 => {
            let free = human_size(space.available);
            let why = format!("the cluster is nearly full ({free} are available for {code})");
            Err(Error::new(Code::NoSpace, why))
        }
        bytes => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{ColdPolicy, DfsPath};
    use dfs_proto::ConversionRecord;
    use dfs_proto::space::Size;

    const CODE: Redundancy = Redundancy { data: 4, parity: 2 };
    const DAY_MS: u64 = 86_400_000;

    fn assert_waits(after_ms: u64, record: &ConversionRecord, wait_ms: u64) {
        let dir = ColdDir {
            path: DfsPath::root(),
            policy: ColdPolicy {
                code: CODE,
                coded_bytes_min: CODE.coded_bytes_min(),
                after_ms,
            },
            record: Some(record.clone()),
        };
        assert!(is_due(&dir, WallTime(wait_ms as i64)));
        assert!(wait_ms == 0 || !is_due(&dir, WallTime(wait_ms as i64 - 1)));
    }

    #[test]
    fn the_interval_follows_the_policy_and_the_size_of_the_tree() {
        let mut record = ConversionRecord::default();
        assert_waits(2_000, &record, 1_000);
        assert_waits(DAY_MS, &record, DAY_MS / 10);
        assert_waits(30 * DAY_MS, &record, DAY_MS / 4);
        record.counts.scanned = DAY_MS;
        assert_waits(2_000, &record, DAY_MS);
        record.position = Some("d/f".into());
        assert_waits(30 * DAY_MS, &record, 0);
        record.pause = Some("why".into());
        assert_waits(30 * DAY_MS, &record, RETRY_MS_MAX);
    }

    #[test]
    fn a_degraded_or_nearly_full_cluster_takes_no_conversion() {
        let usable = |failures: u32, available: u64| {
            let mut report = SpaceReport::default();
            let total = 1_000;
            report
                .usable_by_redundancy
                .0
                .insert(CODE, Size { total, available });
            report.tolerated_by_redundancy.0.insert(CODE, failures);
            usable_bytes(&report, CODE).map_err(|error| error.code)
        };
        assert_eq!(usable(2, 60), Ok(10));
        assert_eq!(usable(2, 50), Err(Code::NoSpace));
        assert_eq!(usable(1, 900), Err(Code::Unavailable));
        assert!(usable_bytes(&SpaceReport::default(), CODE).is_err());
    }
}
