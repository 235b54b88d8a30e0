//! The steps of the [`LifecycleRecord`], by which gateways share the runs of a bucket.

use dfs_client::types::{DfsPath, WallTime};
use dfs_client::{AdminStep, Client, Effect, Error, LifecycleRecord, Op, OpIds, Result};
use std::time::Duration;

/// Characters that a record stores of an error's path, and of its message.
const FAILURE_CHARS_MAX: usize = 200;

/// Returns whether a gateway may start or take over a run. A time far ahead is that of a clock that was
/// wrong.
pub(super) fn is_free(
    record: &LifecycleRecord,
    now: WallTime,
    interval: Duration,
    lease: Duration,
) -> bool {
    let age = Duration::from_millis(now.0.abs_diff(record.at.0));
    age >= if record.holder == 0 { interval } else { lease }
}

/// Returns the record after a run has got to `position`, with this first error; `None`: it is complete.
pub(super) fn advanced(
    old: &LifecycleRecord,
    at: WallTime,
    holder: u64,
    position: Option<&[u8]>,
    error: Option<&Error>,
) -> LifecycleRecord {
    let is_failing = old.is_failing || error.is_some();
    let failure = error.map(describe).or_else(|| old.failure.clone());
    match position {
        Some(position) => LifecycleRecord {
            at,
            holder,
            position: position.to_vec(),
            failure,
            is_failing,
        },
        None => LifecycleRecord {
            at,
            failure: failure.filter(|_| is_failing),
            ..LifecycleRecord::default()
        },
    }
}

/// Replaces the record of a bucket. Returns false if another run or new rules have replaced `old`.
pub(super) async fn save(
    admin: &Client,
    bucket: &DfsPath,
    old: Option<LifecycleRecord>,
    new: LifecycleRecord,
) -> Result<bool> {
    let op = Op::Administer {
        path: bucket.clone(),
        step: Box::new(AdminStep::RecordRun { old, new }),
    };
    let report = admin.fs().change(op, &OpIds::Automatic).await?;
    Ok(report.done.effect != Effect::Unchanged)
}

/// Returns an error as a record stores it. Any writer chooses its path, and terminals show it.
pub(super) fn describe(error: &Error) -> String {
    let parts = error.path.as_deref().into_iter().chain([&*error.message]);
    let shorten = |text: &str| {
        String::from_iter(
            text.chars()
                .filter(|it| !it.is_control())
                .take(FAILURE_CHARS_MAX),
        )
    };
    Vec::from_iter(parts.map(shorten)).join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(
        old: &LifecycleRecord,
        position: Option<&[u8]>,
        error: Option<&Error>,
    ) -> LifecycleRecord {
        advanced(old, WallTime(100), 7, position, error)
    }

    #[test]
    fn a_claim_ends_sooner_than_a_wait() {
        let [interval, lease] = [60, 5].map(Duration::from_millis);
        let free = |position| {
            let record = after(&LifecycleRecord::default(), position, None);
            [0, 104, 105, 160].map(|now| is_free(&record, WallTime(now), interval, lease))
        };
        assert_eq!(free(Some(b"a")), [true, false, true, true]);
        assert_eq!(free(None), [true, false, false, true]);
    }

    #[test]
    fn only_a_complete_run_without_errors_clears_a_failure() {
        let error = Error::failed("why").at("/b/k");
        let interrupted = after(&LifecycleRecord::default(), Some(b"k"), Some(&error));
        let taken_over = after(&interrupted, None, None);
        let next = after(&taken_over, Some(b""), None);
        assert_eq!(next.failure.as_deref(), Some("/b/k: why"));
        assert_eq!(after(&next, None, None).failure, None);
    }
}
