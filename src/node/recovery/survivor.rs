//! A survivor's side of a recovery: reports its replicas, and executes the driver's requests. Needs
//! no quorum.

use crate::cluster::liveness::REMOVED_PREFIX;
use crate::recovery::component::Recovery;
use crate::recovery::messages::{
    Action, Contents, NodeSurvey, Questions, ReplicaState, ReplicaSurvey, Request, RootSurvey,
};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, LogIndex, NodeId, ReplicaId};
use dfs_proto::call;
use dfs_raft::{AppliedMark, intact_end, term_of_vote, voter_sets};
use dfs_shard::schema::steps::TxnStep;
use dfs_shard::txn::survey::{MoveId, survey};
use dfs_store::meta::ReadView;
use dfs_store::wal::CorruptEntry;
use futures::future::join_all;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Time that a node which is said to be lost has to respond, and a leader to confirm its quorum.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Replicas surveyed at once.
const CONCURRENT_SURVEYS_MAX: usize = 64;

impl Recovery {
    /// Handles an encoded request of the driver, and returns the encoded response.
    pub(crate) async fn handle_peer_request(self: &Arc<Self>, request: &[u8]) -> Result<Bytes> {
        let response = self.execute(codec::decode(request)?).await?;
        Ok(codec::encode(&response).into())
    }

    /// Executes a request in a task of its own, so that a driver that goes away cannot interrupt it.
    pub(super) async fn execute(self: &Arc<Self>, request: Request) -> Result<Option<NodeSurvey>> {
        let this = self.clone();
        let (send, receive) = oneshot::channel();
        // The receiver may have stopped waiting.
        let task = async move { drop(send.send(this.dispatch(request).await)) };
        self.env.spawn.spawn("recovery step", Box::pin(task));
        let stopping = |_| Err(Error::unavailable("the node is stopping"));
        receive.await.unwrap_or_else(stopping)
    }

    async fn dispatch(&self, request: Request) -> Result<Option<NodeSurvey>> {
        match request {
            Request::Survey(questions) => return self.survey_node(questions).await.map(Some),
            Request::Ban(ban) => {
                self.replicas.extend_ban(&ban).await?;
                // Closes the connections to and from the lost nodes.
                self.cluster.propagate_view(&[]);
            }
            Request::Act(incarnation, _) if incarnation != self.cluster.ban().incarnation => {
                return Err(Error::new(Code::Conflict, "another recovery has started"));
            }
            Request::Act(_, Action::SetAside(replicas)) => {
                self.replicas.set_aside(replicas).await?
            }
            Request::Act(_, Action::Force(request)) => self.replicas.force_voter(request).await?,
            Request::Act(_, Action::Change(group, step)) => {
                let step = TxnStep::Recover(step);
                let result = self.coordinator.execute_txn_step(group, step).await?;
                result.map_err(|rejection| rejection.reason)?;
            }
        }
        Ok(None)
    }

    async fn survey_node(&self, questions: Questions) -> Result<NodeSurvey> {
        let responding = self.responding(&questions.probe).await;
        let store = self.storage.meta_store();
        let stored = store.replicas().into_iter();
        let stored = stored.map(|record| (record.group, record.replica));
        let lost = self.replicas.broken().into_iter();
        let lost = lost.map(|(group, replica, _)| (group, replica));
        let all: BTreeMap<GroupId, ReplicaId> = lost.chain(stored).collect();
        let waiting = self.replicas.awaiting_repair().into_iter();
        let waiting: BTreeSet<GroupId> = waiting.map(|(group, ..)| group).collect();
        let corrupt = self.storage.wal().corrupt_entries();
        let mut each = Vec::with_capacity(all.len());
        for (group, replica) in all {
            let waits = waiting.contains(&group);
            each.push(self.survey_replica(group, replica, waits, &corrupt, &questions.moved));
        }
        let each = stream::iter(each).buffered(CONCURRENT_SURVEYS_MAX);
        let each: Vec<Result<_>> = each.collect().await;
        let removed = store.replica_list()?.into_iter();
        let removed = removed.filter(|(_, newest)| !newest.present);
        let view = self.cluster.view();
        Ok(NodeSurvey {
            ban: self.cluster.ban(),
            incarnation: view.cluster.incarnation,
            view: (view.cluster.version > questions.view).then(|| (*view.cluster).clone()),
            responding,
            replicas: each.into_iter().collect::<Result<_>>()?,
            tombstones: removed.map(|(group, it)| (group, it.replica)).collect(),
        })
    }

    async fn responding(&self, nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let peers = self.cluster.peers();
        let ask = |node: NodeId| peers.call(node, call::Ping, PROBE_TIMEOUT);
        let calls: Vec<_> = nodes.iter().copied().map(ask).collect();
        let responses = nodes.iter().copied().zip(join_all(calls).await);
        let responded = responses.filter_map(|(node, response)| response.ok().map(|_| node));
        responded.collect()
    }

    async fn survey_replica(
        &self,
        group: GroupId,
        replica: ReplicaId,
        awaits_repair: bool,
        corrupt: &[CorruptEntry],
        moved: &BTreeSet<MoveId>,
    ) -> Result<(GroupId, ReplicaSurvey)> {
        let is_broken = self.replicas.is_broken(group, replica);
        let state = match self.replicas.raft(group) {
            Some(raft) if raft.is_leader() => {
                match tokio::time::timeout(PROBE_TIMEOUT, raft.read_barrier()).await {
                    Ok(Ok(_)) => ReplicaState::Leader,
                    Ok(Err(_)) | Err(_) => ReplicaState::Open,
                }
            }
            Some(_) => ReplicaState::Open,
            None if self.replicas.is_set_aside(group, replica) => ReplicaState::SetAside,
            None if is_broken || awaits_repair => ReplicaState::Closed,
            None => ReplicaState::Open,
        };
        let wal = self.storage.wal();
        let mut report = ReplicaSurvey {
            replica,
            state,
            is_broken,
            term: term_of_vote(wal.state(group).vote.as_ref())?,
            ..ReplicaSurvey::default()
        };
        let Some((record, view)) = self.storage.meta_store().replica_view(group)? else {
            return Ok((group, report));
        };
        let applied = AppliedMark {
            position: record.applied.position,
            members: record.applied.members,
        };
        report.last = intact_end(wal, group, applied.position, corrupt);
        report.term = report.term.max(report.last.term);
        report.voter_sets = voter_sets(wal, group, &applied).await?;
        let moved = match state {
            ReplicaState::Leader => moved.clone(),
            _ => BTreeSet::new(),
        };
        let read = move || match group {
            GroupId::ROOT => survey_root(&view).map(Contents::Root),
            _ => survey(&dfs_shard::ShardView::new(view)?, &moved).map(Contents::Shard),
        };
        let is_intact = !is_broken && report.last.index > LogIndex(0);
        match self.env.run_blocking(read).await {
            Ok(contents) => report.contents = Some(contents),
            Err(error) if is_intact => {
                let error = ensure_corruption(group, error)?;
                if self.logged_corrupt.lock().insert((group, replica)) {
                    tracing::warn!(%group, %replica, %error, "a recovery has found corrupt records");
                }
            }
            // It is known to lack records.
            Err(_) => {}
        }
        Ok((group, report))
    }
}

/// Returns the error of a read if the records are corrupt. Any other error may pass, so it fails the
/// survey: a replica without contents ranks last, and an older log would be chosen for good.
pub(super) fn ensure_corruption(group: GroupId, error: Error) -> Result<Error> {
    if error.code == Code::Corrupt {
        return Ok(error);
    }
    let message = format!(
        "cannot read the records of group {group}: {}",
        error.message
    );
    Err(Error { message, ..error })
}

fn survey_root(view: &ReadView) -> Result<RootSurvey> {
    let attached = dfs_root::shards(view)?.into_iter();
    // The prefixes only name shards in messages, and all of them may not fit in a frame.
    let mut bytes = 0;
    let attached = attached.map(|shard| {
        bytes += shard.prefix.as_str().len();
        let fits = bytes <= dfs_core::limits::PAGE_BYTES_MAX;
        let prefix = if fits {
            shard.prefix.as_str()
        } else {
            "(unknown)"
        };
        (shard.group, prefix.to_owned())
    });
    let removed = dfs_root::removed_shards(view)?.into_iter();
    let removed = removed.map(|group| (group, REMOVED_PREFIX.to_owned()));
    Ok(RootSurvey {
        incarnation: dfs_root::cluster(view)?.incarnation,
        shards: attached.chain(removed).collect(),
        destroyed: dfs_root::destroyed_shards(view)?.into_iter().collect(),
    })
}
