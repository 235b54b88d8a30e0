//! Pure: what one node knows about the usage of quotas. It decides what to report to the root leader,
//! and what a shard must log before its next write.
//!
//! The usage elsewhere is a total less the shard's own part in that total. So it is known only while
//! the node knows which of its reports the total includes.

use crate::cluster::usage::sums::MESSAGE_FIGURES_MAX;
use dfs_core::types::{GroupId, Quota, QuotaId, ShardTime, Uid, Usage};
use dfs_proto::quota::{QuotaInfo, ShardUsage, UsageCursor, UsageReport, UsageTotals};
use dfs_shard::quotas::Survey;
use dfs_shard::schema::quotas::QuotaUpdate;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct UsageCache {
    /// The quotas of users, and the version of the cluster view that they come from.
    limits: BTreeMap<Uid, Quota>,
    pub view_version: u64,
    shards: BTreeMap<GroupId, Tracked>,
    totals: BTreeMap<QuotaId, Usage>,
    cursor: UsageCursor,
    /// The last response has brought all totals up to date.
    has_totals: bool,
    is_partial: bool,
    /// Increases whenever a shard's rows may have become outdated.
    stamp: u64,
}

/// A shard that this node reports on.
#[derive(Default)]
struct Tracked {
    /// The term and the applied index at its latest survey; `None`: it needs one.
    read_at: Option<(u64, u64)>,
    survey: Survey,
    /// What the root leader has from this node; `None`: unknown.
    acknowledged: Option<BTreeMap<QuotaId, Usage>>,
    is_reported: bool,
    /// The stamp at which all its rows were up to date.
    logged_at: u64,
}

impl UsageCache {
    /// Takes the quotas of users from a newer cluster view.
    pub fn set_limits(&mut self, view_version: u64, limits: BTreeMap<Uid, Quota>) {
        self.view_version = view_version;
        if limits != self.limits {
            self.limits = limits;
            self.stamp += 1;
            self.shards
                .values_mut()
                .for_each(|shard| shard.is_reported = false);
        }
    }

    pub fn limits(&self) -> &BTreeMap<Uid, Quota> {
        &self.limits
    }

    /// Returns the usage in all shards, as far as it is known.
    pub fn total(&self, id: QuotaId) -> Usage {
        self.totals.get(&id).copied().unwrap_or_default()
    }

    /// Forgets the shards that this node no longer reports on.
    pub fn retain_shards(&mut self, keep: impl Fn(&GroupId) -> bool) {
        self.shards.retain(|shard, _| keep(shard));
    }

    /// Returns whether a shard with this term and applied index has changed since its survey.
    pub fn needs_survey(&self, shard: GroupId, at: (u64, u64)) -> bool {
        self.shards
            .get(&shard)
            .is_none_or(|known| known.read_at != Some(at))
    }

    pub fn record_survey(&mut self, shard: GroupId, at: (u64, u64), survey: Survey) {
        let known = self.shards.entry(shard).or_default();
        // Another node may have led the shard meanwhile.
        if known.read_at.is_none_or(|(term, _)| term != at.0) {
            known.acknowledged = None;
        }
        known.read_at = Some(at);
        known.survey = survey;
        known.is_reported = false;
        self.stamp += 1;
    }

    /// Returns the shards whose counters of owners are needed, and are absent or not exact.
    pub fn uncounted_shards(&self) -> Vec<GroupId> {
        if self.limits.is_empty() {
            return Vec::new();
        }
        let uncounted = self.shards.iter().filter(|(_, Tracked { survey, .. })| {
            !survey.owner_counts.is_some_and(|counts| counts.is_exact())
        });
        uncounted.map(|(shard, _)| *shard).collect()
    }

    /// Returns the shards whose automatic history may be under a quota.
    pub fn shards_to_review(&self) -> BTreeSet<GroupId> {
        let shards = self.shards.iter();
        let limited = shards.filter(|(_, it)| it.survey.needs_review || !self.limits.is_empty());
        limited.map(|(shard, _)| *shard).collect()
    }

    /// Returns the next report; `None` if the node has nothing to say, and needs no totals.
    pub fn next_report(&mut self) -> Option<UsageReport> {
        let mut report = UsageReport {
            cursor: self.cursor,
            shards: Vec::new(),
        };
        let mut needs_totals = !self.limits.is_empty();
        let mut figures = 0;
        for (shard, known) in &mut self.shards {
            needs_totals |= matches!(known.survey.usage.keys().next(), Some(QuotaId::Dir(_)));
            if figures < MESSAGE_FIGURES_MAX
                && let Some(usage) = known.next_report(*shard, &self.limits)
            {
                figures += 1 + usage.usage.len();
                report.shards.push(usage);
            }
        }
        self.has_totals &= needs_totals;
        (needs_totals || !report.shards.is_empty()).then_some(report)
    }

    /// Notes that a report may or may not have arrived.
    pub fn record_failure(&mut self, report: &UsageReport) {
        for sent in &report.shards {
            self.shards.entry(sent.shard).or_default().resend();
        }
    }

    /// Applies the response to a report. Returns whether another exchange should follow at once.
    pub fn record_response(&mut self, report: UsageReport, response: UsageTotals) -> bool {
        if response.cursor.term != self.cursor.term {
            self.totals.clear();
            let has_usage =
                |shard: &&mut Tracked| shard.acknowledged.as_ref().is_some_and(|it| !it.is_empty());
            self.shards
                .values_mut()
                .filter(has_usage)
                .for_each(Tracked::resend);
        }
        for sent in report.shards {
            let known = self.shards.entry(sent.shard).or_default();
            if sent.is_full {
                known.acknowledged = Some(BTreeMap::new());
            }
            if let Some(acknowledged) = &mut known.acknowledged {
                apply_changes(acknowledged, sent.usage);
            }
        }
        for shard in response.rejected {
            self.shards.entry(shard).or_default().resend();
        }
        apply_changes(&mut self.totals, response.changed);
        self.cursor = response.cursor;
        self.has_totals = !response.has_more;
        self.is_partial = response.is_partial;
        self.stamp += 1;
        response.has_more
            || self
                .shards
                .values()
                .any(|it| it.read_at.is_some() && !it.is_reported)
    }

    /// Returns the usage of a quota outside a shard, if it is known.
    pub fn elsewhere(&self, shard: GroupId, id: QuotaId) -> Option<Usage> {
        let known = self.shards.get(&shard).filter(|_| self.has_totals)?;
        let own = known
            .acknowledged
            .as_ref()?
            .get(&id)
            .copied()
            .unwrap_or_default();
        let stored = known.survey.rows.get(&id).filter(|_| self.is_partial);
        let elsewhere = self.total(id) - own;
        Some(stored.map_or(elsewhere, |row| elsewhere.at_least(row.elsewhere)))
    }

    /// Returns what a shard must log before a write that may add to the usage of these `owners`, or
    /// of those who have some in the shard. Every write calls this.
    pub fn updates(
        &mut self,
        shard: GroupId,
        owners: impl Iterator<Item = Uid>,
    ) -> Vec<QuotaUpdate> {
        let known = self.shards.entry(shard).or_default();
        let survey = &known.survey;
        let mut ids = BTreeSet::new();
        if !self.limits.is_empty() {
            let limited = owners.filter(|uid| self.limits.contains_key(uid));
            ids.extend(
                limited
                    .map(QuotaId::User)
                    .filter(|id| !survey.rows.contains_key(id)),
            );
        }
        if known.logged_at != self.stamp {
            ids.extend(survey.rows.keys().chain(survey.usage.keys()));
        } else if ids.is_empty() {
            return Vec::new();
        }
        let updates = ids.into_iter().filter_map(|id| self.update(shard, id));
        let updates = Vec::from_iter(updates.take(MESSAGE_FIGURES_MAX));
        if updates.is_empty() {
            self.shards.entry(shard).or_default().logged_at = self.stamp;
        }
        updates
    }

    fn update(&self, shard: GroupId, id: QuotaId) -> Option<QuotaUpdate> {
        let survey = &self.shards[&shard].survey;
        let (limits, is_needed) = match id {
            QuotaId::Dir(_) => (Quota::default(), survey.usage.contains_key(&id)),
            QuotaId::User(uid) => self
                .limits
                .get(&uid)
                .map_or((Quota::default(), false), |it| (*it, true)),
        };
        let elsewhere = if is_needed {
            self.elsewhere(shard, id)
        } else {
            Some(Usage::ZERO)
        };
        let row = survey.rows.get(&id).copied().unwrap_or_default();
        // Only an update clears these times, and lets an unused row go.
        let is_held = row.floor_until.max(row.ceiling_until) > ShardTime(0);
        let differs = row.limits != limits || elsewhere.is_some_and(|it| it != row.elsewhere);
        (differs || is_held && !is_needed).then_some(QuotaUpdate {
            id,
            limits,
            elsewhere,
        })
    }

    /// Notes that a shard has applied updates. Its next survey shows whether it has held any back.
    pub fn record_logged(&mut self, shard: GroupId, updates: &[QuotaUpdate]) {
        let rows = &mut self.shards.entry(shard).or_default().survey.rows;
        for update in updates {
            let row = rows.entry(update.id).or_default();
            row.limits = update.limits;
            row.elsewhere = update.elsewhere.unwrap_or(row.elsewhere);
            row.floor_until = ShardTime(0);
            row.ceiling_until = ShardTime(0);
        }
    }

    /// Returns the quotas that are set in the shards of this node.
    pub fn dir_quotas(&self) -> impl Iterator<Item = (QuotaId, QuotaInfo)> {
        self.shards.iter().flat_map(move |(shard, known)| {
            known
                .survey
                .dirs
                .iter()
                .map(move |dir| (dir.id, dir.info(self.elsewhere(*shard, dir.id))))
        })
    }
}

impl Tracked {
    fn resend(&mut self) {
        self.acknowledged = None;
        self.is_reported = false;
    }

    fn next_report(&mut self, shard: GroupId, limits: &BTreeMap<Uid, Quota>) -> Option<ShardUsage> {
        let (_, applied) = self.read_at?;
        if std::mem::replace(&mut self.is_reported, true) {
            return None;
        }
        let mut usage = self.survey.usage.clone();
        usage.retain(|id, _| !matches!(id, QuotaId::User(uid) if !limits.contains_key(uid)));
        let mut is_full = true;
        if let Some(before) = &self.acknowledged {
            if before.is_empty() && usage.is_empty() {
                return None;
            }
            for id in before.keys() {
                usage.entry(*id).or_default();
            }
            usage.retain(|id, now| before.get(id) != Some(now));
            is_full = before.is_empty();
        }
        Some(ShardUsage {
            shard,
            version: (self.survey.incarnation, applied),
            is_full,
            usage: usage.into_iter().collect(),
        })
    }
}

fn apply_changes(figures: &mut BTreeMap<QuotaId, Usage>, changed: Vec<(QuotaId, Usage)>) {
    for (id, usage) in changed {
        if usage == Usage::ZERO {
            figures.remove(&id);
        } else {
            figures.insert(id, usage);
        }
    }
}
