//! Checks the quotas that entire shards enter when they are renamed or undeleted.
//!
//! The state machine sees only their junctions. The shards are frozen anyway, so the coordinator
//! asks them for their usage.

use crate::txn::coordinator::Coordinator;
use crate::txn::finish::{PreparedTxns, join_bounded};
use crate::txn::plan::{Denials, Obstacle, first_denial};
use crate::txn::step::{STEP_TIMEOUT, must_retry};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Inode, QuotaExcess, Uid, Usage};
use dfs_proto::{Op, PathRole};
use dfs_shard::schema::command::Request;
use dfs_shard::schema::cross_shard::Reattachment;
use dfs_shard::schema::quotas::DirQuota;
use dfs_shard::schema::records::ParentLink;
use dfs_shard::schema::steps::TxnStep;
use dfs_shard::txn::call;
use std::collections::BTreeMap;

impl Coordinator {
    /// Fails with an operation whose frozen shards would exceed a quota. `known` are the operations
    /// that were denied before.
    pub(super) async fn check_child_quotas(
        &self,
        request: &Request,
        known: &Denials,
        prepared: &PreparedTxns,
    ) -> Result<(), Obstacle> {
        let moved = Vec::from_iter(prepared.waiting.iter().filter_map(|it| it.moved.as_ref()));
        let may_exceed = |it: &&Reattachment| {
            !only_in(&it.to, &it.from).is_empty()
                || it.from.is_none() && self.cluster.has_user_quotas()
        };
        if !moved.iter().any(may_exceed) {
            return Ok(());
        }
        let Some((excess, link)) = Box::pin(self.find_excess(&moved)).await? else {
            return Ok(());
        };
        let reason = Reason::QuotaExceeded(excess);
        let root = DfsPath::parse(&link.prefix())?;
        let denial = first_denial(&request.mutation.ops, known, &root, reason, attaches)?;
        Err(Obstacle::Denied([denial].into()))
    }

    /// Returns a limit that these shards exceed together, and the new link of one that adds to it.
    /// If they fit, tells them the usage elsewhere. Parents must come before their children.
    async fn find_excess<'a>(
        &self,
        moved: &[&'a Reattachment],
    ) -> Result<Option<(QuotaExcess, &'a ParentLink)>> {
        let mut queries = Vec::new();
        for child in moved {
            queries.push(self.send_query(child.shard, call::Usage));
        }
        let mut changes = BTreeMap::<Inode, Usage>::new();
        let mut entered = BTreeMap::new();
        let mut usages = Vec::new();
        let mut owners = BTreeMap::<Uid, (Usage, &ParentLink)>::new();
        for (child, response) in moved.iter().zip(join_bounded(queries).await) {
            let totals = response?.map_err(must_retry)?;
            usages.push(totals.usage);
            for quota in only_in(&child.from, &child.to) {
                *changes.entry(quota.inode).or_default() += -totals.usage;
            }
            let Some(link) = &child.to else { continue };
            for quota in only_in(&child.to, &child.from) {
                *changes.entry(quota.inode).or_default() += totals.usage;
                entered.entry(quota.inode).or_insert((quota, link));
            }
            for (owner, usage) in totals.owners.into_iter().filter(|_| child.from.is_none()) {
                owners.entry(owner).or_insert((Usage::ZERO, link)).0 += usage;
            }
        }
        // A shard that was removed a moment ago must not count twice.
        self.cluster.refresh_usage().await;
        let mut totals = BTreeMap::new();
        for (inode, (quota, link)) in entered {
            // A quota inside an undeleted tree comes back with its usage.
            if moved
                .iter()
                .any(|it| it.shard == link.parent && it.from.is_none())
            {
                continue;
            }
            let response = self
                .send_query(link.parent, call::QuotaUsage(inode))
                .await?;
            let Some(before) = response.map_err(must_retry)? else {
                continue;
            };
            if let Some(excess) = quota.limits.excess(quota.holder(), before, changes[&inode]) {
                return Ok(Some((excess, link)));
            }
            totals.insert(inode, before + changes[&inode]);
        }
        let excess = owners.into_iter().find_map(|(owner, (change, link))| {
            Some((self.cluster.owner_excess(owner, change)?, link))
        });
        if excess.is_none() {
            self.send_usage_elsewhere(moved, usages, &totals).await?;
        }
        Ok(excess)
    }

    /// Without this, a shard could use the entire limit of a quota that it has just entered.
    async fn send_usage_elsewhere(
        &self,
        moved: &[&Reattachment],
        usages: Vec<Usage>,
        totals: &BTreeMap<Inode, Usage>,
    ) -> Result<()> {
        let mut steps = Vec::new();
        for (child, own) in moved.iter().zip(usages) {
            let elsewhere = |it: DirQuota| Some((it.inode, *totals.get(&it.inode)? - own));
            let entered = only_in(&child.to, &child.from);
            let quotas = Vec::from_iter(entered.into_iter().filter_map(elsewhere));
            if !quotas.is_empty() {
                let step = TxnStep::EnterQuotas(quotas);
                steps.push(self.send_before_decision(child.shard, step, STEP_TIMEOUT));
            }
        }
        for result in join_bounded(steps).await {
            result?.map_err(must_retry)?;
        }
        Ok(())
    }
}

/// Returns the quotas above one link that are not above the other.
fn only_in(link: &Option<ParentLink>, other: &Option<ParentLink>) -> Vec<DirQuota> {
    let [mut own, others] = [link, other].map(|link| {
        link.as_ref()
            .map_or(Vec::new(), |link| link.quotas(Inode::ROOT))
    });
    own.retain(|quota| others.iter().all(|other| other.inode != quota.inode));
    own
}

/// If an operation gives a shard the path `root`, returns whether that is at its target.
fn attaches(op: &Op, root: &DfsPath) -> Option<bool> {
    let covers = |(path, role): (&DfsPath, PathRole)| role.attaches() && root.is_at_or_below(path);
    let facts = op.facts();
    facts
        .roles()
        .any(covers)
        .then(|| facts.target.is_some_and(covers))
}
