//! Pure: the root leader's totals of the quotas that span shards. They are only in memory: a new
//! leader rebuilds them from the reports. A report costs in proportion to what has changed.

use dfs_core::types::{ClusterIncarnation, GroupId, NodeId, QuotaId, Usage};
use dfs_proto::quota::{ShardUsage, UsageCursor, UsageReport, UsageTotals};
use std::collections::BTreeMap;
use std::time::Duration;

/// The totals count as partial for this long after the first report of a term. A node needs about a
/// second to find the new leader and to repeat its reports.
pub const WARM_UP: Duration = Duration::from_secs(3);
/// Figures after which a report or a response ends: 1 MiB or less.
pub const MESSAGE_FIGURES_MAX: usize = 25_000;
/// Interval between the searches for destroyed shards.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The reports of one term.
#[derive(Default)]
pub struct UsageSums {
    /// The term, and the number of the newest change.
    newest: UsageCursor,
    warm_at: Duration,
    next_sweep_at: Duration,
    shards: BTreeMap<GroupId, Reported>,
    /// Each total, with the number of its latest change.
    totals: BTreeMap<QuotaId, (u64, Usage)>,
    order: BTreeMap<u64, QuotaId>,
}

/// What is known of one shard. It stays if it is empty, so that no older report replaces it.
struct Reported {
    by: NodeId,
    version: (ClusterIncarnation, u64),
    usage: BTreeMap<QuotaId, Usage>,
}

impl UsageSums {
    /// Adds a node's report, and returns the totals that have changed since its cursor.
    pub fn exchange(
        &mut self,
        term: u64,
        now: Duration,
        from: NodeId,
        report: UsageReport,
    ) -> UsageTotals {
        if term > self.newest.term {
            *self = UsageSums {
                newest: UsageCursor { term, upto: 0 },
                warm_at: now + WARM_UP,
                ..UsageSums::default()
            };
        }
        let mut response = UsageTotals {
            cursor: UsageCursor {
                upto: 0,
                ..self.newest
            },
            is_partial: now < self.warm_at,
            ..UsageTotals::default()
        };
        for shard in report.shards {
            if self.accepts(from, &shard) {
                self.record(from, shard);
            } else {
                response.rejected.push(shard.shard);
            }
        }
        if report.cursor.term == self.newest.term {
            response.cursor = report.cursor;
        }
        let mut changes = self.order.range(response.cursor.upto.saturating_add(1)..);
        for (number, id) in changes.by_ref().take(MESSAGE_FIGURES_MAX) {
            response.changed.push((*id, self.totals[id].1));
            response.cursor.upto = *number;
        }
        response.has_more = changes.next().is_some();
        response
    }

    /// Forgets the destroyed shards, from time to time. Most have reported their removal by then.
    pub fn sweep(&mut self, now: Duration, is_destroyed: impl Fn(GroupId) -> bool) {
        if now < self.next_sweep_at {
            return;
        }
        self.next_sweep_at = now + SWEEP_INTERVAL;
        let destroyed = Vec::from_iter(self.shards.extract_if(.., |shard, _| is_destroyed(*shard)));
        for (id, usage) in destroyed.into_iter().flat_map(|(_, shard)| shard.usage) {
            self.add(id, -usage);
        }
    }

    fn accepts(&self, from: NodeId, report: &ShardUsage) -> bool {
        match self.shards.get(&report.shard) {
            Some(known) => report.version >= known.version && (report.is_full || known.by == from),
            None => report.is_full,
        }
    }

    fn record(&mut self, by: NodeId, report: ShardUsage) {
        let mut usage = self
            .shards
            .remove(&report.shard)
            .map(|known| known.usage)
            .unwrap_or_default();
        let mut figures = BTreeMap::new();
        if report.is_full {
            figures.extend(usage.keys().map(|id| (*id, Usage::ZERO)));
        }
        figures.extend(report.usage);
        for (id, new) in figures {
            let old = if new == Usage::ZERO {
                usage.remove(&id)
            } else {
                usage.insert(id, new)
            };
            self.add(id, new - old.unwrap_or_default());
        }
        let version = report.version;
        self.shards
            .insert(report.shard, Reported { by, version, usage });
    }

    fn add(&mut self, id: QuotaId, change: Usage) {
        if change == Usage::ZERO {
            return;
        }
        self.newest.upto += 1;
        let (number, total) = self.totals.entry(id).or_default();
        self.order.remove(number);
        *number = self.newest.upto;
        *total += change;
        self.order.insert(*number, id);
    }
}
