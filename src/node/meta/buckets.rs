//! Watches the buckets of the shards that this node leads. Narrows the authors of their documents when an
//! account loses a group, and reports documents that do not work as health checks. The same search
//! finds the directories whose cold files this node converts, and, in a cluster that tolerates more
//! failures than the default, the policies that survive fewer.

use crate::meta::component::Meta;
use crate::replica::activity::Visits;
use crate::replica::group::Group;
use crate::status::component::Status;
use crate::storage::GroupView;
use dfs_access::{DocumentKind, User};
use dfs_core::error::{Error, Result};
use dfs_core::types::{
    Ack, DfsPath, Extensions, GroupId, OpSeq, ReadLevel, Redundancy, SessionId, SessionSlot, Uid,
};
use dfs_env::worker::{Errors, Worker};
use dfs_net::Peer;
use dfs_proto::{
    AdminStep, ClientResponse, ColdDir, HealthCheck, Mutation, Op, Severity, UserAccount,
    WeakPolicies,
};
use dfs_shard::read::{self, BucketState};
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between polls. A change of an account must take effect within seconds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Searching a busy shard for its buckets takes one part in this many of the time, unless the pause
/// would exceed its maximum.
const SEARCH_TIME_DIVISOR: u32 = 50;
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Buckets that are changed at once, so that one with an unavailable child shard delays no other.
const CONCURRENT_CHANGES_MAX: usize = 32;
/// Checks in one heartbeat.
const CHECKS_MAX: usize = 16;
/// Weak policies in one heartbeat.
const WEAK_POLICIES_MAX: usize = 8;

/// The components that [`BucketWorker`] uses.
pub(crate) struct BucketMonitor {
    pub meta: Arc<Meta>,
    pub status: Arc<Status>,
}

/// Compares the buckets with the accounts.
#[derive(Default)]
pub(crate) struct BucketWorker {
    visits: Visits,
    known: BTreeMap<GroupId, KnownBuckets>,
    /// The failures that policies are compared with; `None`: they are not searched.
    failures: Option<usize>,
}

/// The result of the last search of a shard.
#[derive(Default)]
struct KnownBuckets {
    buckets: Vec<BucketState>,
    cold_dirs: Vec<ColdDir>,
    weak_policies: Vec<(DfsPath, Redundancy)>,
    /// The applied index at its start; 0: the shard has yet to be searched.
    applied: u64,
    /// The earliest start of the next one.
    not_before: Duration,
}

impl Worker for BucketWorker {
    type Component = BucketMonitor;
    const NAME: &'static str = "buckets";

    async fn wait(&mut self, monitor: &Arc<BucketMonitor>) {
        monitor.meta.env.wait_for_tick(POLL_INTERVAL).await;
    }

    async fn work(&mut self, monitor: &Arc<BucketMonitor>, errors: &Errors) {
        let meta = &monitor.meta;
        self.follow_tolerance(meta);
        let forget = |group: &GroupId| drop(self.known.remove(group));
        let mut results = Vec::new();
        for shard in meta.replicas.due_leaders(&mut self.visits, forget) {
            let known = self.known.entry(shard.id).or_default();
            results.push(known.refresh(meta, &shard, self.failures).await);
            if known.applied != shard.raft.applied() {
                self.visits.again(shard.id);
            }
        }
        let cold_dirs = self.known.values().flat_map(|known| &known.cold_dirs);
        *meta.cold_dirs.lock() = cold_dirs.cloned().collect();
        let mut checks = Vec::new();
        let mut changes = Vec::new();
        let table = meta.cluster.view().cluster.accounts.clone();
        let accounts = std::sync::LazyLock::new(|| {
            BTreeMap::from_iter(table.users.iter().map(|it| (it.uid, it)))
        });
        for (shard, known) in &self.known {
            for bucket in &known.buckets {
                checks.extend(check(bucket, accounts.get(&bucket.owner).copied()));
                let outdated = outdated_author(bucket, &accounts);
                changes
                    .extend(outdated.map(|it| meta.narrow_author(*shard, bucket.path.clone(), it)));
            }
        }
        checks.truncate(CHECKS_MAX);
        monitor.status.set_bucket_checks(checks);
        monitor.status.set_weak_policies(self.weak_policies());
        let changes = stream::iter(changes).buffer_unordered(CONCURRENT_CHANGES_MAX);
        results.extend(changes.boxed().collect::<Vec<_>>().await);
        for error in results.into_iter().filter_map(Result::err) {
            if !error.code.is_retryable() {
                errors.record(&error);
            }
        }
    }
}

impl BucketWorker {
    /// Has all shards searched again if their policies must now survive another number of failures.
    fn follow_tolerance(&mut self, meta: &Meta) {
        let failures = Some(meta.cluster.view().tolerance.failures());
        let failures = failures.filter(|it| *it > Redundancy::DEFAULT.tolerance());
        if failures != self.failures {
            self.failures = failures;
            for (shard, known) in &mut self.known {
                known.applied = 0;
                self.visits.again(*shard);
            }
        }
    }

    /// Returns the first weak policies, once all shards have been searched for them.
    fn weak_policies(&self) -> Option<WeakPolicies> {
        let shards = || self.known.values();
        let is_complete = self.failures.is_some() && shards().all(|it| it.applied > 0);
        let found = shards().flat_map(|it| &it.weak_policies);
        is_complete.then(|| WeakPolicies(found.take(WEAK_POLICIES_MAX).cloned().collect()))
    }
}

impl KnownBuckets {
    async fn refresh(&mut self, meta: &Meta, shard: &Group, failures: Option<usize>) -> Result<()> {
        let applied = shard.raft.applied();
        let began = meta.env.clock.now();
        if applied != self.applied && began >= self.not_before {
            let search = move |view: &GroupView| {
                let weak = failures.map(|it| read::weak_policies(view, it, WEAK_POLICIES_MAX));
                let weak = weak.transpose()?.unwrap_or_default();
                Ok((read::buckets(view)?, read::cold_dirs(view)?, weak))
            };
            (self.buckets, self.cold_dirs, self.weak_policies) =
                shard.read(ReadLevel::Stale, search).await?;
            self.applied = applied;
            let pause = SEARCH_TIME_DIVISOR * meta.env.clock.now().saturating_sub(began);
            self.not_before = began + pause.min(SEARCH_PAUSE_MAX);
        }
        Ok(())
    }
}

impl Meta {
    /// Sends a request like a client's, because child shards and delegations must learn of the change.
    async fn narrow_author(&self, shard: GroupId, path: DfsPath, uid: Uid) -> Result<()> {
        // The author may have a group that this node has not heard of yet.
        self.cluster.catch_up_with_root().await?;
        let accounts = self.cluster.view().cluster.accounts.clone();
        let author = accounts.users.iter().find(|it| it.uid == uid);
        let Some((author, admin)) = author.zip(accounts.first_administrator()) else {
            return Err(Error::unavailable(
                "this node does not know the accounts yet",
            ));
        };
        let peer = Peer::user(&admin.name, true);
        let caller = self.cluster.identify(&peer, None).await?;
        let op = Op::Administer {
            path: path.clone(),
            step: Box::new(AdminStep::NarrowAuthor(ids_of(author))),
        };
        let mutation = Mutation {
            session: SessionId(self.env.rng.bytes16()),
            slot: SessionSlot(0),
            seq: OpSeq(1),
            first_contact: self.replicas.shard(shard)?.applied_time(),
            digest: 0,
            atomic: false,
            ops: vec![op],
            extensions: Extensions::default(),
        };
        let response = Box::pin(self.mutate(&caller, shard, mutation, &[], Ack::Quorum)).await?;
        if let ClientResponse::Mutated { results, .. } = response
            && let Some(Err(why)) = results.first()
        {
            return Err(why.reason.at(&path));
        }
        Ok(())
    }
}

fn ids_of(account: &UserAccount) -> User {
    User {
        uid: account.uid,
        gid: account.gid,
        groups: account.groups.clone(),
        admin: account.admin,
    }
}

/// Returns an author who has more than the account. A removed account keeps its ids, so its buckets work.
fn outdated_author(bucket: &BucketState, accounts: &BTreeMap<Uid, &UserAccount>) -> Option<Uid> {
    bucket.authors.iter().find_map(|author| {
        let account = ids_of(accounts.get(&author.uid)?);
        (author.narrowed_to(&account) != *author).then_some(author.uid)
    })
}

/// Returns the most urgent problem of a bucket.
fn check(bucket: &BucketState, owner: Option<&UserAccount>) -> Option<HealthCheck> {
    let (code, what, hint) = if !bucket.suspended.is_empty() {
        let names = Vec::from_iter(bucket.suspended.iter().map(|kind| match kind {
            DocumentKind::Lifecycle => "lifecycle rules",
            DocumentKind::Acl => "public ACL",
            _ => "Allow statements",
        }));
        let what = format!(
            "a new owner or name has suspended its {}",
            names.join(" and ")
        );
        (
            "bucket_suspended",
            what,
            "set these documents again, or delete them",
        )
    } else if let Some(failure) = &bucket.lifecycle_failure {
        let what = format!("its lifecycle rules fail: {failure}");
        (
            "lifecycle_failed",
            what,
            "give their author the missing rights, or set them again as an administrator",
        )
    } else {
        let what = format!(
            "its owner {} was removed",
            owner.filter(|it| it.revoked)?.name
        );
        (
            "bucket_without_owner",
            what,
            "give it to another user with `dfs chown -R`, and set its documents again",
        )
    };
    // Ordinary users see the subject too.
    let subject = format!("bucket {}", bucket.id.0);
    Some(HealthCheck {
        code: code.into(),
        severity: Severity::Warning,
        message: format!("bucket {}: {what}", bucket.path),
        subject,
        hint: hint.into(),
    })
}
