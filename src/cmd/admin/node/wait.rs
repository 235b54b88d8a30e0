//! `dfs node drain --wait`: follows a drain until it is complete.

use crate::output::error::{Outcome, print_note};
use crate::output::text::Count;
use crate::support::context::Context;
use dfs_client::{Client, admin};
use dfs_core::config::units::human_size;
use dfs_core::error::{Code, Error};
use dfs_core::types::NodeId;
use dfs_proto::DrainProgress;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::collections::BTreeMap;
use std::time::Duration;

pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Without a progress bar, a line is printed this often.
pub const LINE_INTERVAL: Duration = Duration::from_secs(30);
/// Obstacles are shown once nothing has moved for this long. Most vanish sooner.
const STUCK_AFTER: Duration = Duration::from_secs(8);

/// Waits until a node is drained. `before` is the progress from before the drain was requested.
pub async fn until_drained(
    cx: &Context,
    client: &Client,
    node: NodeId,
    before: &DrainProgress,
) -> Outcome {
    let _ = (cx.interrupt_hint).set("the drain continues; `dfs node undrain` cancels it");
    let bar = bar(cx, before.stored_bytes);
    let mut tracker = Tracker::new(before);
    let say = |text: String| {
        if !cx.quiet() && !cx.json() {
            bar.suspend(|| print_note(text));
        }
    };
    let started = cx.env.clock.now();
    let mut moved_at = started;
    let mut line_at = started;
    let mut shown = Vec::new();
    let outcome = loop {
        let polled = client.admin().call(admin::DrainProgress(node)).await;
        let now = cx.env.clock.now();
        let obstacles = match polled {
            Ok(progress) if progress.is_drained => break Ok(()),
            Ok(progress) if !progress.is_draining => {
                let why = format!("the drain of node {node} was cancelled");
                break Err(Error::new(Code::Conflict, why).into());
            }
            Ok(progress) => {
                if tracker.update(&progress) {
                    moved_at = now;
                }
                progress.obstacles
            }
            Err(e) if e.code == Code::Unavailable || e.code.is_retryable() => {
                vec![e.to_string()]
            }
            Err(error) => break Err(error.into()),
        };
        let left = format!("{} left", Count(tracker.replicas, "replica", "replicas"));
        let copied = tracker.copied.min(before.stored_bytes);
        if !cx.shows_progress() && now >= line_at {
            let copied = human_size(copied);
            let total = human_size(before.stored_bytes);
            say(format!(
                "draining node {node}: {copied} of about {total} copied, {left}"
            ));
            line_at = now + LINE_INTERVAL;
        }
        bar.set_position(copied);
        bar.set_message(left);
        if now.saturating_sub(moved_at) >= STUCK_AFTER {
            for obstacle in obstacles.iter().filter(|it| !shown.contains(*it)) {
                say(format!("the drain is stuck: {obstacle}"));
            }
            shown = obstacles;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    bar.finish_and_clear();
    outcome
}

/// Returns the progress bar of a drain of this many bytes.
pub fn bar(cx: &Context, bytes: u64) -> ProgressBar {
    if !cx.shows_progress() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{bytes}/{total_bytes} [{wide_bar}] {elapsed} {msg}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::stderr());
    bar.with_style(style.progress_chars("=> "))
}

/// Adds up what the other nodes copy. Their counters start again when they do.
struct Tracker {
    counters: BTreeMap<NodeId, u64>,
    copied: u64,
    replicas: u64,
}

impl Tracker {
    fn new(before: &DrainProgress) -> Tracker {
        Tracker {
            counters: before.copied_bytes.iter().copied().collect(),
            copied: 0,
            replicas: before.replicas,
        }
    }

    /// Returns whether anything has moved.
    fn update(&mut self, progress: &DrainProgress) -> bool {
        let before = (self.copied, self.replicas);
        for &(node, bytes) in &progress.copied_bytes {
            let last = self.counters.insert(node, bytes).unwrap_or(bytes);
            self.copied += bytes.checked_sub(last).unwrap_or(bytes);
        }
        self.replicas = progress.replicas;
        before != (self.copied, self.replicas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_from_the_start_of_the_wait_and_across_a_restart() {
        let at = |bytes| DrainProgress {
            copied_bytes: vec![(NodeId(2), bytes)],
            ..DrainProgress::default()
        };
        let mut tracker = Tracker::new(&at(500));
        let moved = [500, 530, 7].map(|bytes| tracker.update(&at(bytes)));
        assert_eq!((moved, tracker.copied), ([false, true, true], 37));
    }
}
