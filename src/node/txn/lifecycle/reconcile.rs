//! Background task that reconciles shards after a split.
//!
//! The junctions are the source of truth. Each leader retries until the root group has its
//! shard's location and the counters are reconciled.

use crate::cluster::liveness::REMOVED_PREFIX;
use crate::replica::activity::Visits;
use crate::replica::group::Group;
use crate::storage::GroupView;
use crate::txn::coordinator::Coordinator;
use dfs_core::error::{Code, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::{GroupId, ReadLevel};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::call;
use dfs_root::{RootCommand, ShardRecord};
use dfs_shard::read;
use dfs_shard::schema::command::MaintenanceTask;
use dfs_shard::state::junctions;
use dfs_shard::txn::split;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between reconciliation checks.
pub(crate) const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);

/// Reconciles the shards that this node leads.
#[derive(Default)]
pub(crate) struct ReconcileWorker {
    visits: Visits,
    /// Shards that needed no work, each with its applied index at that time.
    reconciled: BTreeMap<GroupId, u64>,
}

impl Worker for ReconcileWorker {
    type Component = Coordinator;
    const NAME: &'static str = "shard reconciliation";

    async fn wait(&mut self, coordinator: &Arc<Coordinator>) {
        tokio::select! {
            biased;
            () = coordinator.env.wait_for_tick(RECONCILE_INTERVAL) => {}
            () = coordinator.split_notify.notified() => {}
        }
    }

    async fn work(&mut self, coordinator: &Arc<Coordinator>, errors: &Errors) {
        let forget = |group: &GroupId| _ = self.reconciled.remove(group);
        for shard in coordinator.replicas.due_leaders(&mut self.visits, forget) {
            let group = shard.id;
            let applied = shard.raft.applied();
            let prefix = shard.machine.route_prefix();
            let reported = coordinator
                .cluster
                .view()
                .location(group)
                .map(|at| at.prefix.clone());
            // An outdated junction location may have reached the root group after the newest one.
            let attached = prefix.as_deref().unwrap_or(REMOVED_PREFIX);
            let is_reported = group == GroupId::FIRST || reported.as_deref() == Some(attached);
            if is_reported && self.reconciled.get(&group) == Some(&applied) {
                continue;
            }
            self.visits.again(group);
            match coordinator.reconcile_shard(&shard).await {
                Ok(true) => drop(self.reconciled.insert(group, applied)),
                Ok(false) => {}
                Err(error) if error.code.is_retryable() || error.code == Code::Unavailable => {}
                Err(error) => {
                    tracing::warn!(%group, %error, "cannot reconcile the shard after a split yet");
                    errors.record(&error);
                }
            }
        }
    }
}

impl Coordinator {
    /// Reconciles a shard that this node leads: destroys purged children, reports its junction
    /// location and corrects its counters. Returns true if nothing needed doing.
    async fn reconcile_shard(&self, shard: &Arc<Group>) -> Result<bool> {
        let view = self.cluster.view();
        let query = |view: &GroupView| {
            let link = read::parent_link(view)?;
            Ok((
                link,
                read::is_removed(view)?,
                junctions::is_unreconciled(view)?,
                junctions::all_children_reconciled(view)?,
            ))
        };
        let (link, is_removed, unreconciled, children_reconciled) =
            shard.read(ReadLevel::Stale, query).await?;
        let destroying = self.destroy_purged_children(shard).await;
        let Some(link) = link else {
            // The shard of `/` counts its records only after a recovery.
            if unreconciled && children_reconciled {
                self.reconcile_split_counters(shard, None).await?;
            }
            return Ok(destroying? && !unreconciled);
        };
        let attached = (!is_removed).then_some(&link);
        let header = shard.applied_header()?;
        let prefix = attached.map_or(REMOVED_PREFIX.into(), |link| {
            header.prefix_at(&link.prefix())
        });
        let known = view
            .location(shard.id)
            .map(|location| location.prefix.as_str());
        let is_known = known == Some(prefix.as_str());
        if !is_known {
            self.report_junction_location(shard.id, attached, header.names)
                .await?;
        }
        if unreconciled && children_reconciled {
            self.reconcile_split_counters(shard, Some(link.parent))
                .await?;
        }
        Ok(destroying? && is_known && !unreconciled)
    }

    /// Registers a shard and its junction location with the root group.
    pub(crate) async fn register_shard(
        &self,
        group: GroupId,
        parent: GroupId,
        prefix: String,
    ) -> Result<()> {
        let record = ShardRecord {
            group,
            parent,
            prefix,
        };
        let reported = self
            .cluster
            .root_command(RootCommand::RegisterShard(record))
            .await;
        reported.map(drop)
    }

    /// Counts what a new shard took over in its split, and corrects the counters of parent and
    /// child.
    async fn reconcile_split_counters(
        &self,
        shard: &Arc<Group>,
        parent: Option<GroupId>,
    ) -> Result<()> {
        let machine = shard.machine.clone();
        let count = move || split::inherited_counters(&machine.view()?);
        let counted = self.env.run_blocking(count).await;
        let (contents, deletions) = counted.map_err(|error| shard.handle_read_error(error))?;
        match parent {
            None => {}
            Some(parent) if self.replicas.leads(parent) => {
                self.reconcile_parent_counters(parent, shard.id, contents, deletions)
                    .await?
            }
            Some(parent) => {
                let request = call::ReconcileChild {
                    group: parent,
                    child: shard.id,
                    contents,
                    deletions,
                };
                self.cluster
                    .call_leader(parent, request, REQUEST_TIMEOUT)
                    .await?
            }
        }
        let task = MaintenanceTask::Reconcile {
            content_checksum: contents,
            deletions,
        };
        shard.proposer.propose_maintenance(task).await?;
        tracing::info!(shard = %shard.id, "reconciled a new shard");
        Ok(())
    }

    /// Corrects the counters of the parent shard, which this node leads, after a split.
    pub(crate) async fn reconcile_parent_counters(
        &self,
        group: GroupId,
        child: GroupId,
        contents: u64,
        deletions: u64,
    ) -> Result<()> {
        let shard = self.replicas.shard(group)?;
        self.replicas.ensure_leader(group)?;
        let task = MaintenanceTask::ReconcileChild {
            shard: child,
            content_checksum: contents,
            deletions,
        };
        shard.proposer.propose_maintenance(task).await.map(drop)
    }
}
