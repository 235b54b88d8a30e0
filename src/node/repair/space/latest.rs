//! Serves the latest count, and starts a new one when it is due. Only the root leader counts, one
//! count at a time and only on request, so any number of callers costs the cluster the same.

use crate::repair::component::{FinishedCount, Repair};
use crate::repair::space::count::{not_counted, unexpected_answer};
use dfs_core::error::{Error, Result};
use dfs_proto::call;
use dfs_proto::space::{SpaceAnswer, SpaceCount, SpaceQuery, SpaceReport};
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for a new count. Then it gets the previous one.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Timeout of the request to the root leader.
const FORWARD_TIMEOUT: Duration = WAIT_MAX.saturating_add(Duration::from_secs(2));
/// A count is reused for this multiple of its duration, so polling takes 1% of the time. One that
/// has failed is repeated sooner.
const REUSE_FACTOR: u32 = 100;
const REUSE_FAILED_FACTOR: u32 = 4;
/// Bounds for that time.
const REUSE_MIN: Duration = Duration::from_secs(5);
const REUSE_MAX: Duration = Duration::from_secs(6 * 3_600);

impl FinishedCount {
    /// Returns whether a new count can be expected to end while a request waits. The duration of one
    /// that has failed is mostly timeouts.
    fn is_quick(&self) -> bool {
        self.took < WAIT_MAX || !self.count.problems.is_empty()
    }

    /// Returns whether a request that arrived at `asked` needs a newer count.
    fn is_outdated(&self, asked: Duration, fresh: bool) -> bool {
        let factor = if self.count.problems.is_empty() {
            REUSE_FACTOR
        } else {
            REUSE_FAILED_FACTOR
        };
        let reuse = (self.took.saturating_mul(factor)).clamp(REUSE_MIN, REUSE_MAX);
        if fresh && self.is_quick() {
            self.started < asked
        } else {
            self.started + self.took + reuse <= asked
        }
    }
}

impl Repair {
    /// Answers another node's query about space.
    pub(crate) async fn answer_space_query(
        self: &Arc<Self>,
        query: SpaceQuery,
    ) -> Result<SpaceAnswer> {
        match query {
            SpaceQuery::Count { fresh } => {
                self.replicas.ensure_root_leader()?;
                Ok(self.latest_count_as_leader(fresh).await)
            }
            query => self.answer_locally(query).await,
        }
    }

    /// Returns a report that has only the latest count, or else why that is unknown.
    /// With `fresh`, it has started after this call unless counting takes seconds.
    pub(crate) async fn latest_count(self: &Arc<Self>, fresh: bool) -> Result<SpaceReport, String> {
        let answer = if self.replicas.ensure_root_leader().is_ok() {
            Ok(self.latest_count_as_leader(fresh).await)
        } else {
            let query = SpaceQuery::Count { fresh };
            let sent = (self.cluster).call_root_leader(call::Space { query }, FORWARD_TIMEOUT);
            let sent = tokio::time::timeout(FORWARD_TIMEOUT, sent).await;
            sent.unwrap_or_else(|_| Err(Error::unavailable("the root leader did not respond")))
        };
        let failed = |error| not_counted("the cluster", &error);
        match answer.map_err(failed)? {
            SpaceAnswer::Count {
                latest,
                is_counting,
            } => Ok(SpaceReport {
                count: latest.map(|count| *count),
                is_counting,
                ..SpaceReport::default()
            }),
            _ => Err(failed(unexpected_answer())),
        }
    }

    async fn latest_count_as_leader(self: &Arc<Self>, fresh: bool) -> SpaceAnswer {
        let asked = self.env.clock.now();
        let wait = async {
            loop {
                // Register before checking, so that a count which ends in between wakes this task.
                let ended = self.space.ended.notified();
                if !self.start_count_if_due(asked, fresh) {
                    break;
                }
                ended.await;
            }
        };
        // After the timeout, the count goes on for a later request.
        let _ = tokio::time::timeout(WAIT_MAX, wait).await;
        let now = self.env.clock.now();
        let state = self.space.state.lock();
        let with_age = |it: &FinishedCount| SpaceCount {
            age_ms: now.saturating_sub(it.started).as_millis() as u64,
            ..it.count.clone()
        };
        let latest = state.latest.as_ref().map(with_age).map(Box::new);
        SpaceAnswer::Count {
            latest,
            is_counting: state.is_counting,
        }
    }

    /// Starts a count if one is due and none is running. Returns whether to wait for its end.
    fn start_count_if_due(self: &Arc<Self>, asked: Duration, fresh: bool) -> bool {
        let mut state = self.space.state.lock();
        let latest = state.latest.as_ref();
        if latest.is_some_and(|it| !it.is_outdated(asked, fresh)) {
            return false;
        }
        let is_quick = latest.is_none_or(FinishedCount::is_quick);
        if !std::mem::replace(&mut state.is_counting, true) {
            let task = Box::pin(self.clone().run_count());
            self.env.spawn.spawn("space count", task);
        }
        is_quick
    }

    async fn run_count(self: Arc<Self>) {
        let started = self.env.clock.now();
        let count = self.count_space().await;
        let took = self.env.clock.now().saturating_sub(started);
        let mut state = self.space.state.lock();
        state.is_counting = false;
        state.latest = Some(FinishedCount {
            count,
            started,
            took,
        });
        self.space.ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longer_a_count_takes_the_longer_it_is_reused() {
        for (took_ms, has_failed, fresh, asked_ms, is_outdated) in [
            (10, false, true, 0, false),
            (10, false, true, 11, true),
            (10, false, false, 5_000, false),
            (10, false, false, 5_010, true),
            (1_000, false, false, 100_000, false),
            (60_000, false, true, 6_000_000, false),
            (60_000, false, true, 6_060_000, true),
            (6_000, true, true, 6_001, true),
            (6_000, true, false, 29_000, false),
            (6_000, true, false, 30_000, true),
        ] {
            let count = SpaceCount {
                problems: vec![String::new(); usize::from(has_failed)],
                ..SpaceCount::default()
            };
            let latest = FinishedCount {
                count,
                started: Duration::ZERO,
                took: Duration::from_millis(took_ms),
            };
            let found = latest.is_outdated(Duration::from_millis(asked_ms), fresh);
            assert_eq!(found, is_outdated, "{took_ms} {fresh} {asked_ms}");
        }
    }
}
