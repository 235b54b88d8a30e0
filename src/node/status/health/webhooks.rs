//! Pure: the checks of the deliveries to webhooks. They name no bucket, because every user sees them.

use crate::status::health::checks::warning;
use dfs_core::config::units::human_duration;
use dfs_core::types::WallTime;
use dfs_proto::HealthCheck;
use dfs_proto::notification::{Progress, Subscription};
use std::collections::BTreeMap;
use std::time::Duration;

/// A delivery that works is reported once it is this far behind.
const BACKLOG_MAX: Duration = Duration::from_secs(60);
/// How long a gap is reported. `dfs webhook ls` and `dfs events` show it for longer.
const GAP_REPORTED_FOR: Duration = Duration::from_secs(3_600);

/// Returns at most two checks for each webhook.
pub(crate) fn checks(subscriptions: &[Subscription], now: WallTime) -> Vec<HealthCheck> {
    let age = |time: WallTime| Duration::from_secs((now.0 - time.0).max(0) as u64 / 1_000);
    let mut by_webhook = BTreeMap::<&str, Vec<&Progress>>::new();
    for subscription in subscriptions {
        by_webhook
            .entry(&subscription.key.webhook)
            .or_default()
            .push(&subscription.progress);
    }
    let mut checks = Vec::new();
    for (name, all) in by_webhook {
        let subject = format!("webhook {name}");
        let oldest = all.iter().filter_map(|it| it.waiting_since).min().map(age);
        let failing = all.iter().filter(|it| it.failure.is_some()).count();
        if failing > 0 || oldest.is_some_and(|age| age >= BACKLOG_MAX) {
            let state = match failing {
                0 => "is behind".to_owned(),
                _ => format!("gets no events of {failing} of its {} buckets", all.len()),
            };
            let backlog =
                oldest.map(|age| format!("; the oldest has waited for {}", human_duration(age)));
            let what = format!("{subject} {state}{}", backlog.unwrap_or_default());
            let hint = "`dfs webhook ls` shows why; events wait for up to 24 hours";
            checks.push(warning("webhook_backlog", &subject, what, hint));
        }
        if all
            .iter()
            .filter_map(|it| it.last_gap)
            .any(|at| age(at) < GAP_REPORTED_FOR)
        {
            let what = format!("{subject} has missed events, and was told to list a bucket again");
            checks.push(warning(
                "webhook_gap",
                &subject,
                what,
                "`dfs webhook ls` names the bucket",
            ));
        }
    }
    checks
}
