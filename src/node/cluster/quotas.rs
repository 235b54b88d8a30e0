//! Exchanges the usage of quotas through the root leader, has shards log it before they write,
//! counts their owners, and evicts their automatic history.
//! `docs/design/metadata/quotas.md` describes the design.

use crate::cluster::component::{Cluster, HEARTBEAT_TIMEOUT};
use crate::cluster::usage::cache::UsageCache;
use crate::replica::group::Group;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, NodeId, QuotaExcess, QuotaHolder, QuotaId, ReadLevel, Uid, Usage};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::quota::{QuotaInfo, QuotaSubject, UsageReport, UsageTotals};
use dfs_proto::{Op, call};
use dfs_shard::quotas::{self, DirUsage};
use dfs_shard::schema::command::{MaintenanceTask, Principal};
use dfs_shard::schema::quotas::QuotaTask;
use parking_lot::MutexGuard;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between rounds: that of node heartbeats.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// After a round, no query starts another for this long, plus twice the time of that round. So
/// queries cannot keep the node or the root leader busy.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(20);
/// Exchanges in one round. It takes several after a change of leader, or for very many figures.
const ROUND_EXCHANGES_MAX: usize = 4;
/// How long a query waits for fresh figures. `df` must work without the root group.
const REFRESH_WAIT_MAX: Duration = Duration::from_millis(500);
/// Reading the history of a shard takes at most one part in this many of the time.
const REVIEW_TIME_DIVISOR: u32 = 32;

/// Reports the usage of this node's shards, and fetches the totals.
#[derive(Default)]
pub(crate) struct UsageWorker {
    last_round: Duration,
}

impl Worker for UsageWorker {
    type Component = Cluster;
    const NAME: &'static str = "quota usage";

    async fn wait(&mut self, cluster: &Arc<Cluster>) {
        let earliest = tokio::time::Instant::now() + ROUND_PAUSE_MIN + 2 * self.last_round;
        let wanted = async {
            cluster.usage.rounds.wait_until(|it| it.needs_run()).await;
            tokio::time::sleep_until(earliest).await;
        };
        tokio::select! {
            biased;
            () = cluster.env.wait_for_tick(ROUND_INTERVAL) => {}
            () = wanted => {}
        }
    }

    async fn work(&mut self, cluster: &Arc<Cluster>, errors: &Errors) {
        let began = cluster.env.clock.now();
        cluster.usage.rounds.start_run();
        cluster.survey_shards(errors).await;
        note_failure(cluster.exchange_usage().await, errors);
        cluster.usage.rounds.finish_run();
        self.last_round = cluster.env.clock.now().saturating_sub(began);
    }
}

/// Counts the usage of owners where the counters are absent or have estimates. It is apart from the
/// [`UsageWorker`], because it reads entire shards.
#[derive(Default)]
pub(crate) struct OwnerCountWorker;

impl Worker for OwnerCountWorker {
    type Component = Cluster;
    const NAME: &'static str = "owner count";

    async fn wait(&mut self, cluster: &Arc<Cluster>) {
        cluster.usage.count_wanted.notified().await;
    }

    async fn work(&mut self, cluster: &Arc<Cluster>, errors: &Errors) {
        let throttle = cluster.scan_throttle();
        let uncounted = cluster.usage_cache().uncounted_shards();
        for shard in uncounted {
            let began = throttle.now();
            note_failure(cluster.count_owners(shard).await, errors);
            throttle.pause(began).await;
        }
    }

    fn queue_length(cluster: &Cluster) -> Option<u64> {
        Some(cluster.usage_cache().uncounted_shards().len() as u64)
    }
}

/// Measures the automatic history of the shards that have quotas and have changed, and evicts what
/// exceeds an allowance.
#[derive(Default)]
pub(crate) struct HistoryWorker {
    reviews: BTreeMap<GroupId, LastReview>,
}

#[derive(Default)]
struct LastReview {
    /// The applied index before it, and whether users had quotas.
    seen: Option<(u64, bool)>,
    next_at: Duration,
}

impl Worker for HistoryWorker {
    type Component = Cluster;
    const NAME: &'static str = "quota history";

    async fn wait(&mut self, cluster: &Arc<Cluster>) {
        cluster.usage.review_wanted.notified().await;
    }

    async fn work(&mut self, cluster: &Arc<Cluster>, errors: &Errors) {
        let shards = cluster.usage_cache().shards_to_review();
        self.reviews.retain(|shard, _| shards.contains(shard));
        for shard in shards {
            let last = self.reviews.entry(shard).or_default();
            note_failure(cluster.review_history(shard, last).await, errors);
        }
    }
}

/// Records a failure, unless it only means that some group has no leader.
fn note_failure(result: Result<()>, errors: &Errors) {
    if let Err(error) = result {
        tracing::debug!(%error, "cannot update the usage of quotas");
        if !error.code.is_retryable() && error.code != Code::Unavailable {
            errors.record(&error);
        }
    }
}

impl Cluster {
    /// Returns the cache, with the users' quotas of the current view.
    fn usage_cache(&self) -> MutexGuard<'_, UsageCache> {
        let view = &self.view().cluster;
        let mut cache = self.usage.cache.lock();
        if view.version > cache.view_version {
            let users = view.accounts.users.iter();
            let limits = users.filter_map(|user| Some((user.uid, user.extensions.get()?)));
            cache.set_limits(view.version, limits.collect());
        }
        cache
    }

    /// Reads the shards that have changed. The followers of a shard without a leader report it too,
    /// because a new root leader would otherwise never learn its usage.
    async fn survey_shards(&self, errors: &Errors) {
        let view = self.view();
        let mut shards = self.replicas.shards();
        shards.retain(|shard| {
            let has_no_leader = view
                .location(shard.id)
                .is_some_and(|it| it.leader.is_none());
            shard.raft.is_leader() || has_no_leader && shard.machine.has_state()
        });
        let is_listed = |id: &GroupId| shards.binary_search_by_key(id, |shard| shard.id).is_ok();
        self.usage_cache().retain_shards(is_listed);
        self.usage.logging.lock().retain(|id, _| is_listed(id));
        for shard in shards {
            let at = (shard.raft.term(), shard.raft.applied());
            if self.usage.cache.lock().needs_survey(shard.id, at) {
                let survey = shard
                    .read(ReadLevel::Stale, |view| quotas::survey(view))
                    .await;
                note_failure(
                    survey.map(|it| self.usage_cache().record_survey(shard.id, at, it)),
                    errors,
                );
            }
        }
        if !self.usage_cache().uncounted_shards().is_empty() {
            self.usage.count_wanted.notify_one();
        }
        if !self.usage_cache().shards_to_review().is_empty() {
            self.usage.review_wanted.notify_one();
        }
    }

    async fn exchange_usage(&self) -> Result<()> {
        for _ in 0..ROUND_EXCHANGES_MAX {
            let Some(report) = self.usage_cache().next_report() else {
                break;
            };
            let response = match self.sum_usage(self.local.id, report.clone()) {
                Err(_) => {
                    self.call_root_leader(call::ReportUsage(report.clone()), HEARTBEAT_TIMEOUT)
                        .await
                }
                own => own,
            };
            let response = response.inspect_err(|_| self.usage_cache().record_failure(&report))?;
            if !self.usage_cache().record_response(report, response) {
                break;
            }
        }
        Ok(())
    }

    /// Serves a node's report.
    ///
    /// # Errors
    /// `redirect` unless this node leads the root group.
    pub(crate) fn sum_usage(&self, from: NodeId, report: UsageReport) -> Result<UsageTotals> {
        let root = self.replicas.ensure_root_leader()?;
        let now = self.env.clock.now();
        let view = self.view();
        let mut sums = self.usage.sums.lock();
        sums.sweep(now, |shard| {
            view.location(shard).is_none()
                && root.read(|view| dfs_root::is_destroyed(view, shard)) == Ok(true)
        });
        Ok(sums.exchange(root.raft.term(), now, from, report))
    }

    async fn count_owners(&self, shard: GroupId) -> Result<()> {
        self.replicas.ensure_leader(shard)?;
        let shard = self.replicas.shard(shard)?;
        if shard.applied_header()?.owner_counts().is_none() {
            propose(&shard, QuotaTask::CountOwners).await?;
        }
        let machine = shard.machine.clone();
        let counted = self
            .env
            .run_blocking(move || quotas::correction(&machine.view()?))
            .await;
        if let Some(task) = counted.map_err(|error| shard.handle_read_error(error))? {
            propose(&shard, task).await?;
        }
        self.usage.rounds.request();
        Ok(())
    }

    async fn review_history(self: &Arc<Self>, shard: GroupId, last: &mut LastReview) -> Result<()> {
        if !self.replicas.leads(shard) {
            return Ok(());
        }
        let shard = self.replicas.shard(shard)?;
        let throttle = self.scan_throttle();
        let began = throttle.now();
        let has_user_quotas = self.has_user_quotas();
        let seen = Some((shard.raft.applied(), has_user_quotas));
        if last.seen == seen || began < last.next_at {
            return Ok(());
        }
        let machine = shard.machine.clone();
        let review = move || quotas::review_history(&machine.view()?, has_user_quotas);
        let tasks = self.env.run_blocking(review).await;
        let took = throttle.now().saturating_sub(began);
        last.next_at = began + ROUND_INTERVAL.max(REVIEW_TIME_DIVISOR * took);
        for task in tasks.map_err(|error| shard.handle_read_error(error))? {
            while shard.proposer.propose_maintenance(task.clone()).await?.more {}
        }
        last.seen = seen;
        throttle.pause(began).await;
        Ok(())
    }

    /// Has a shard that this node leads log the limits and the usage elsewhere that have changed,
    /// before a user's operations. So an idle shard logs nothing, and no write waits for another group.
    ///
    /// # Errors
    /// Those of a proposal. The operations have not been proposed.
    pub(crate) async fn log_quota_updates(
        &self,
        shard: &Group,
        user: &Principal,
        ops: &[Op],
    ) -> Result<()> {
        // Only an administrator can give an entry to another user.
        let ops = if user.admin { ops } else { &[] };
        let updates = || {
            self.usage_cache().updates(
                shard.id,
                ops.iter()
                    .filter_map(|op| op.facts().new_owner)
                    .chain([user.uid, user.author()]),
            )
        };
        if updates().is_empty() {
            return Ok(());
        }
        // Boxed, because few writes get here.
        Box::pin(async {
            let lock = self
                .usage
                .logging
                .lock()
                .entry(shard.id)
                .or_default()
                .clone();
            let _logging = lock.lock().await;
            let updates = updates();
            if !updates.is_empty() {
                let logged = propose(shard, QuotaTask::Update(updates.clone())).await;
                logged.map_err(Error::without_effect)?;
                self.usage_cache().record_logged(shard.id, &updates);
            }
            Ok(())
        })
        .await
    }

    /// Waits briefly for a round that starts after this call, and for the counts that it calls for.
    /// The totals then include all that this node's shards have applied.
    pub(crate) async fn refresh_usage(&self) {
        let rounds = &self.usage.rounds;
        let request = rounds.request();
        let is_counted = || self.usage_cache().uncounted_shards().is_empty();
        let fresh = rounds.wait_until(|it| it.is_served(request) && is_counted());
        // After the timeout, the caller uses older figures.
        let _ = tokio::time::timeout(REFRESH_WAIT_MAX, fresh).await;
    }

    /// Gives the quotas that were read from a shard the latest usage elsewhere. Only the shard's leader
    /// knows it, so any other node leaves them as they are.
    pub(crate) async fn refresh_quotas(&self, shard: GroupId, dirs: &mut [DirUsage]) {
        if !self.replicas.leads(shard) || dirs.iter().all(|dir| dir.elsewhere.is_none()) {
            return;
        }
        self.refresh_usage().await;
        let cache = self.usage_cache();
        for dir in dirs {
            if let Some(stored) = &mut dir.elsewhere {
                *stored = cache.elsewhere(shard, dir.id).unwrap_or(*stored);
            }
        }
    }

    /// Returns what clients are shown of the quotas that were read from a shard.
    pub(crate) async fn describe_quotas(
        &self,
        shard: GroupId,
        mut dirs: Vec<DirUsage>,
    ) -> Vec<QuotaInfo> {
        self.refresh_quotas(shard, &mut dirs).await;
        dirs.iter().map(|dir| dir.info(None)).collect()
    }

    /// Returns the quota of one user, or those of all, sorted by name.
    pub(crate) fn user_quotas(&self, name: Option<&str>) -> Vec<(QuotaId, QuotaInfo)> {
        let accounts = &self.view().cluster.accounts;
        let users = match name {
            Some(name) => accounts.user(name).map_or(&[][..], std::slice::from_ref),
            None => &accounts.users,
        };
        let cache = self.usage_cache();
        let quotas = users.iter().filter_map(|user| {
            let id = QuotaId::User(user.uid);
            let info = QuotaInfo {
                limits: *cache.limits().get(&user.uid)?,
                subject: QuotaSubject::User(user.name.clone()),
                usage: cache.total(id),
                is_exact: false,
            };
            Some((id, info))
        });
        quotas.collect()
    }

    pub(crate) fn has_user_quotas(&self) -> bool {
        !self.usage_cache().limits().is_empty()
    }

    /// Returns the limit of an owner that a change would exceed, by the latest totals.
    pub(crate) fn owner_excess(&self, owner: Uid, change: Usage) -> Option<QuotaExcess> {
        let cache = self.usage_cache();
        let before = cache.total(QuotaId::User(owner));
        cache
            .limits()
            .get(&owner)?
            .excess(QuotaHolder::User(owner), before, change)
    }

    /// Returns the quotas in this node's metrics: those that are set in its shards and, on the root
    /// leader, those of users.
    pub(crate) fn monitored_quotas(&self) -> Vec<(QuotaId, QuotaInfo)> {
        let mut quotas = Vec::from_iter(self.usage_cache().dir_quotas());
        if self.replicas.leads(GroupId::ROOT) {
            quotas.extend(self.user_quotas(None));
        }
        quotas
    }
}

async fn propose(shard: &Group, task: QuotaTask) -> Result<()> {
    shard
        .proposer
        .propose_maintenance(MaintenanceTask::Quotas(task))
        .await
        .map(drop)
}
