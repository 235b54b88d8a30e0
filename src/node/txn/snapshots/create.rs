//! Prepares a snapshot operation on the leader that has received it: splits the directory off as its
//! home shard, or freezes the descendants of that shard.

use crate::replica::group::Group;
use crate::storage::GroupView;
use crate::storage::has_rows;
use crate::txn::coordinator::Coordinator;
use crate::txn::drain::{DRAIN_TIMEOUT, DrainGuard, drain_pauses};
use crate::txn::finish::{PreparedTxns, Waiting, join_bounded};
use crate::txn::lifecycle::split::{REPLICAS_PER_NODE_MAX, SplitPurpose};
use crate::txn::prepare::freeze::ensure_freezable;
use crate::txn::step::{must_retry, unexpected_response};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, GroupId, ReadLevel, ShardTime, Uid};
use dfs_proto::{SnapshotOp, SnapshotStep};
use dfs_shard::schema::command::Request;
use dfs_shard::schema::keys;
use dfs_shard::schema::snapshot_home::{SnapshotFreeze, SnapshotTask, SnapshotTotals};
use dfs_shard::schema::steps::{Access, AccessKind, TxnOutput, TxnStep};
use dfs_shard::txn::call;
use dfs_shard::txn::snapshot::{self, SnapshotPlan, SnapshotState};
use dfs_shard::txn::split::ensure_splittable;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Coordinator {
    /// Prepares the snapshot operation of a request, and notes in `prepared` what must be finished.
    /// Returns the shard time before the first freeze.
    ///
    /// # Errors
    /// `busy` if it must be prepared again; `unavailable` if a shard does not respond; `no_space` if
    /// there are too many shards. The operation was not executed.
    pub(in crate::txn) fn prepare_snapshot<'a>(
        self: &'a Arc<Self>,
        shard: &'a Group,
        request: &'a mut Request,
        op: SnapshotOp,
        prepared: &'a mut PreparedTxns,
    ) -> BoxFuture<'a, Result<ShardTime>> {
        Box::pin(async move {
            // Only the leader may set this field.
            request.mutation.extensions.take::<SnapshotTotals>();
            let path = op.path.clone();
            // A temporary snapshot leaves an ordinary shard behind, which is merged like any other.
            let purpose = match op.step {
                SnapshotStep::Create {
                    temporary: true, ..
                } => SplitPurpose::General,
                _ => SplitPurpose::Snapshots,
            };
            let tried = request.clone();
            let wall = self.env.clock.wall().into();
            let plan = move |view: &GroupView| snapshot::plan(view, &tried, &op, wall);
            match shard.read(ReadLevel::Stale, plan).await? {
                SnapshotPlan::Propose => {}
                // The state machine then redirects the client to the new shard.
                SnapshotPlan::Split(children) => {
                    self.probe_shards(children).await?;
                    self.split_home(shard, purpose, &path, request.user.uid)
                        .await?;
                }
                SnapshotPlan::Freeze => {
                    let (since, totals) = self.freeze_descendants(shard, prepared).await?;
                    request.mutation.extensions.set_or_remove(&totals);
                    request.cross_shard.participants = prepared.participants();
                    return Ok(since);
                }
            }
            Ok(shard.proposer.time())
        })
    }

    async fn split_home(
        self: &Arc<Self>,
        shard: &Group,
        purpose: SplitPurpose,
        path: &DfsPath,
        user: Uid,
    ) -> Result<()> {
        if !self.has_capacity_for_shard() {
            let why = format!(
                "its first snapshot needs a new shard, but the nodes have {REPLICAS_PER_NODE_MAX} replicas each"
            );
            let hint = "take a snapshot of a shard above it, or add nodes";
            return Err(Error::new(Code::NoSpace, why).hint(hint).at(path));
        }
        let _drain = self.drain(shard, Some(path)).await?;
        match self.split_for(purpose, shard.id, path.clone(), user).await {
            Ok(_) => Ok(()),
            // Another split was first.
            Err(error) if error.is(Reason::AlreadyShardRoot) || error.is(Reason::WrongShard) => {
                Ok(())
            }
            Err(error) => Err(error.without_effect().at(path)),
        }
    }

    /// Waits until a directory or, for `None`, the entire shard has no intent, and keeps it so.
    /// Admits one caller at a time, because concurrent snapshots would abort each other.
    pub(in crate::txn) async fn drain(
        &self,
        shard: &Group,
        dir: Option<&DfsPath>,
    ) -> Result<DrainGuard> {
        let guard = self.drains.start(shard.id, dir);
        if !guard.is_first {
            return Err(Reason::SnapshotPending.into());
        }
        shard.wait_for_imports().await;
        for pause in drain_pauses(self.cluster.peers().with_round_trips(DRAIN_TIMEOUT)) {
            let dir = dir.cloned();
            let has_intents = move |view: &GroupView| match dir {
                Some(dir) => {
                    Ok(ensure_splittable(view, &dir).is_err_and(|it| it.is(Reason::NameLocked)))
                }
                None => has_rows(view, keys::INTENTS),
            };
            if !shard.read(ReadLevel::Stale, has_intents).await? {
                return Ok(guard);
            }
            if self.has_stalled_txn(shard.id) {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        Err(Reason::TxnInDoubt.into())
    }

    /// Freezes all descendants of a home shard, one level at a time, and adds them to `prepared`.
    /// Returns the shard time before the first freeze, and the sum of their totals.
    pub(super) async fn freeze_descendants(
        &self,
        home: &Group,
        prepared: &mut PreparedTxns,
    ) -> Result<(ShardTime, SnapshotTotals)> {
        let state = |view: &GroupView| snapshot::state(view);
        let children = home.read(ReadLevel::Stale, state).await?.children;
        let shards = self
            .probe_shards(children)
            .await?
            .into_iter()
            .chain([home.id]);
        // A recall may take longer than a shard may stay frozen.
        let everything = Access::tree(DfsPath::root(), AccessKind::Read);
        let recalls = Vec::from_iter(shards.map(|shard| self.recall(shard, everything.clone())));
        for recalled in join_bounded(recalls).await {
            recalled?;
        }
        prepared.drain = Some(self.drain(home, None).await?);
        let since = home.proposer.time();
        let depth = home
            .machine
            .prefix()
            .map_or(0, |prefix| prefix.matches('/').count() as u16);
        let children = home.read(ReadLevel::Stale, state).await?.children;
        let mut level = Vec::from_iter(children.into_iter().map(|child| (home.id, child)));
        let mut sum = SnapshotTotals::default();
        while !level.is_empty() {
            let mut freezes = Vec::new();
            for (parent, child) in std::mem::take(&mut level) {
                let request = SnapshotFreeze {
                    home: home.id,
                    depth,
                    parent,
                };
                freezes.push(self.freeze_for_snapshot(child, request));
            }
            let mut failed = Ok(());
            for result in join_bounded(freezes).await {
                match result {
                    Ok((frozen, children, totals)) => {
                        let parent = frozen.participant.shard;
                        level.extend(children.into_iter().map(|child| (parent, child)));
                        prepared.waiting.push(frozen);
                        sum = sum.plus(totals);
                    }
                    Err(error) => failed = Err(error),
                }
            }
            failed?;
        }
        Ok((since, sum))
    }

    /// Freezes one shard, and returns it with its children and its totals.
    async fn freeze_for_snapshot(
        &self,
        shard: GroupId,
        request: SnapshotFreeze,
    ) -> Result<(Waiting, Vec<GroupId>, SnapshotTotals)> {
        let step = TxnStep::from(SnapshotTask::Freeze(request));
        match self.send_freeze(shard, step).await? {
            TxnOutput::FrozenForSnapshot {
                participant,
                children,
                totals,
            } => Ok((self.register(participant), children, totals)),
            _ => Err(unexpected_response()),
        }
    }

    /// Checks that these shards and their descendants can be frozen. Otherwise each attempt would
    /// stall the healthy shards until a dead one has timed out. Returns them all.
    async fn probe_shards(&self, mut level: Vec<GroupId>) -> Result<BTreeSet<GroupId>> {
        // A shard that moves meanwhile may be reported twice.
        let mut seen = BTreeSet::new();
        while !level.is_empty() {
            let mut probes = Vec::new();
            for shard in std::mem::take(&mut level) {
                if seen.insert(shard) {
                    probes.push(self.snapshot_state(shard));
                }
            }
            ensure_freezable(seen.len())?;
            for state in join_bounded(probes).await {
                level.extend(state?.children);
            }
        }
        Ok(seen)
    }

    /// Asks a shard's leader for its state.
    pub(crate) async fn snapshot_state(&self, shard: GroupId) -> Result<SnapshotState> {
        let state = self.send_query(shard, call::SnapshotState).await?;
        state.map_err(must_retry)
    }
}
