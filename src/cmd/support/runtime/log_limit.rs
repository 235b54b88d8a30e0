//! Limits the rate of repeated log lines, so that a retry loop or a failing disk cannot flood the
//! log of a node, and a program cannot flood that of a mount.
//!
//! Lines are alike if they come from the same place in the code and name the same node, group,
//! disk or error number. Events and debug lines are never suppressed.

use dfs_core::text::escape_document;
use dfs_core::token_bucket::TokenBucket;
use dfs_node::EVENT_LOG_TARGET;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fmt::{self, Write};
use std::time::Duration;
use tokio::time::Instant;
use tracing::callsite::Identifier;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// This many like lines may follow each other at once.
const BURST: u32 = 10;
/// After those, one passes in each such interval.
const INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of kinds of lines that are counted. At that, all counts start over.
const KINDS_MAX: usize = 50_000;
/// The fields that say what a line is about.
const SUBJECT_FIELDS: [&str; 5] = ["node", "group", "shard", "disk", "errno"];

/// Formats lines with `F`, and drops those above the limit. The next like line that passes gets a
/// field `suppressed` with their number.
pub struct RateLimited<F> {
    format: F,
    is_json: bool,
    levels: &'static [Level],
    budgets: Mutex<HashMap<(Identifier, String), Budget>>,
}

impl<F> RateLimited<F> {
    pub fn new(format: F, is_json: bool) -> Self {
        RateLimited {
            format,
            is_json,
            levels: &[Level::ERROR, Level::WARN, Level::INFO],
            budgets: Mutex::default(),
        }
    }

    /// Limits only warnings, in text.
    pub fn warnings(format: F) -> Self {
        RateLimited {
            levels: &[Level::WARN],
            ..RateLimited::new(format, false)
        }
    }

    /// Returns how many like lines were suppressed before this one; `None`: suppress it too.
    fn admit(&self, event: &Event<'_>) -> Option<u64> {
        let site = event.metadata();
        if !self.levels.contains(site.level()) || site.target() == EVENT_LOG_TARGET {
            return Some(0);
        }
        let mut subject = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if SUBJECT_FIELDS.contains(&field.name()) {
                // Writing to a string cannot fail.
                let _ = write!(subject, "{value:?} ");
            }
        });
        let mut budgets = self.budgets.lock();
        let now = Instant::now();
        if budgets.len() >= KINDS_MAX {
            budgets.clear();
        }
        let budget = budgets.entry((site.callsite(), subject));
        budget.or_insert_with(Budget::new).take(now)
    }
}

impl<S, N, F> FormatEvent<S, N> for RateLimited<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        cx: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let suppressed = match self.admit(event) {
            None => return Ok(()),
            Some(0) if !self.is_json => return self.format.format_event(cx, writer, event),
            Some(suppressed) => suppressed,
        };
        let mut line = String::new();
        (self.format).format_event(cx, Writer::new(&mut line), event)?;
        let line = escape_document(line.trim_end());
        if suppressed == 0 {
            return writeln!(writer, "{line}");
        }
        match line.strip_suffix('}').filter(|_| self.is_json) {
            Some(open) => writeln!(writer, "{open},\"suppressed\":{suppressed}}}"),
            None => writeln!(writer, "{line} suppressed={suppressed}"),
        }
    }
}

/// The token bucket of one kind of line.
struct Budget {
    lines: TokenBucket<Instant>,
    suppressed: u64,
}

impl Budget {
    fn new() -> Budget {
        Budget {
            lines: TokenBucket::new(1, INTERVAL).with_burst(INTERVAL * BURST),
            suppressed: 0,
        }
    }

    fn take(&mut self, now: Instant) -> Option<u64> {
        if !self.lines.try_take(now) {
            self.suppressed += 1;
            return None;
        }
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Seek};
    use std::sync::Arc;

    #[test]
    fn after_a_burst_one_line_a_minute_passes_and_counts_the_others() {
        let start = Instant::now();
        let mut budget = Budget::new();
        let passed = (0..300).filter_map(|second| budget.take(start + Duration::from_secs(second)));
        let counts: Vec<u64> = passed.collect();
        assert_eq!(counts[..10], [0; 10]);
        assert_eq!(counts[10..], [50, 59, 59, 59]);
    }

    #[test]
    fn a_flood_hides_neither_another_group_nor_an_event_and_is_counted_in_json() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        let log = tracing_subscriber::fmt().json().flatten_event(true);
        let log = log.map_event_format(|format| RateLimited::new(format, true));
        let subscriber = log.with_writer(file.clone()).finish();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let _entered = runtime.enter();
        tracing::subscriber::with_default(subscriber, || {
            let retry = |group: u64, chunk: u64| tracing::warn!(group, chunk, "retrying");
            for chunk in 0..100 {
                retry(1, chunk);
                tracing::warn!(target: EVENT_LOG_TARGET, "event");
            }
            retry(2, 0);
            runtime.block_on(tokio::time::advance(INTERVAL));
            retry(1, 100);
        });
        let mut text = String::new();
        (&*file).rewind().unwrap();
        (&*file).read_to_string(&mut text).unwrap();
        let lines = text.lines().map(|it| serde_json::from_str(it).unwrap());
        let lines: Vec<serde_json::Value> = lines.collect();
        let of_group = |group: u64| lines.iter().filter(|it| it["group"] == group).count();
        assert_eq!((of_group(1), of_group(2), lines.len()), (11, 1, 112));
        assert_eq!(lines[111]["suppressed"], 90);
    }
}
