//! Serves the holders of delegations, and makes other clients wait for them.

use crate::caller::Caller;
use crate::meta::component::Meta;
use crate::meta::write::ensure_leader;
use crate::replica::group::Group;
use crate::txn::recall::RecallWait;
use dfs_core::config::cluster::Setting;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::ReadLevel;
use dfs_proto::delegation::{
    Declined, DelegationMode, DelegationRequest, DelegationResponse, DelegationToken,
    RECALL_POLL_MS,
};
use dfs_shard::schema::steps::{Access, DelegationStep, TxnOutput};
use dfs_shard::{delegations, read};
use dfs_store::KeyspaceRead;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A read gets `busy` after this many rounds of recalls. Backoffs make a second one rare.
const RECALL_ROUNDS_MAX: usize = 4;

impl Meta {
    /// Serves a holder's request on the leader of its shard.
    pub(crate) async fn serve_delegation(
        &self,
        caller: &Caller,
        request: DelegationRequest,
    ) -> Result<DelegationResponse> {
        use DelegationRequest::{Acquire, AwaitRecall, Renew, Return};
        let (shard, path) = match &request {
            Acquire { path, .. } => (
                self.shard_to_read(path, ReadLevel::Linearizable)?,
                path.clone(),
            ),
            Renew(token) | Return(token) | AwaitRecall(token) => {
                token.path.ensure_live()?;
                self.cluster.ensure_quorum(token.shard)?;
                (self.replicas.shard(token.shard)?, token.path.clone())
            }
        };
        ensure_leader(&shard)?;
        let mode = match &request {
            Acquire { mode, .. } => Some(*mode),
            Renew(token) => {
                let row = delegations::find(&shard.machine.view()?, token.fence);
                row.map_err(|error| shard.handle_read_error(error))?
                    .map(|row| row.mode)
            }
            Return(_) => None,
            AwaitRecall(token) => return poll_recall(caller, &shard, token).await,
        };
        if mode.is_some_and(|mode| !self.may_delegate(caller, &shard, mode)) {
            return Ok(DelegationResponse::Declined(Declined::Subtree));
        }
        // No node would see what the holder reads from its cache.
        let audited = self.cluster.view().audited.clone();
        if mode.is_some() && audited.covers(&path) {
            return Ok(DelegationResponse::Declined(Declined::Subtree));
        }
        if mode.is_some() && audited.has_any_below(&path) {
            return Ok(DelegationResponse::Declined(Declined::Directory));
        }
        let user = caller.principal();
        if mode == Some(DelegationMode::Write) {
            self.cluster.log_quota_updates(&shard, &user, &[]).await?;
        }
        let step = DelegationStep::Request(user, request);
        match self
            .coordinator
            .execute_delegation_step(&shard, step)
            .await?
        {
            Ok(TxnOutput::Delegation(mut response)) => {
                // The grant has checked only this user's quota, so the holder must queue no change that
                // counts against another's.
                if let DelegationResponse::Granted(grant) = &mut response {
                    grant.is_admin &= !self.cluster.has_user_quotas();
                }
                Ok(response)
            }
            Ok(_) => Err(Error::failed(
                "unexpected result of a request for a delegation",
            )),
            Err(why) => Err(why.reason.at(path)),
        }
    }

    /// Checks what the state machine cannot know.
    fn may_delegate(&self, caller: &Caller, shard: &Group, mode: DelegationMode) -> bool {
        caller.key.is_none()
            && self.cluster.setting(Setting::Delegations) != 0
            && (mode == DelegationMode::Read
                || self.replicas.ensure_leader_has_space(&shard.raft).is_ok())
    }

    /// Waits for the end of the delegation that has blocked a caller's change.
    pub(in crate::meta) async fn await_recall(
        &self,
        caller: &Caller,
        blocked: Error,
        wait: &mut RecallWait,
    ) -> Result<()> {
        let is_cancelled = || caller.cancellation.is_cancelled();
        self.coordinator
            .await_recall(blocked, wait, &is_cancelled)
            .await
    }

    /// Like [`Group::read_names`], in a state in which no other client may have queued changes that
    /// `access` would see. A stale read ignores those.
    pub(in crate::meta) async fn read_committed<T: Send + 'static>(
        &self,
        shard: &Group,
        mut level: ReadLevel,
        access: Access,
        read: impl Fn(&dyn KeyspaceRead) -> Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        let is_stale = matches!(level, ReadLevel::Stale | ReadLevel::Since(_));
        let shared = Arc::new((access, read));
        for _ in 0..RECALL_ROUNDS_MAX {
            let own = shared.clone();
            let guarded = move |view: &dyn KeyspaceRead| {
                let (access, read) = &*own;
                if !is_stale
                    && read::header(view)?.delegation_counts().write > 0
                    && delegations::is_blocked(view, access)?
                {
                    return Ok(None);
                }
                read(view).map(Some)
            };
            if let Some(found) = shard.read_names(level, guarded).await? {
                return Ok(found);
            }
            self.coordinator.recall(shard.id, shared.0.clone()).await?;
            // A replica that may lag would find the same delegation again.
            if level != ReadLevel::Linearizable {
                level = ReadLevel::Follower;
            }
        }
        Err(Error::new(Code::Busy, "mounts keep changing the directory").hint("try again"))
    }
}

/// Waits a bounded time until a delegation is recalled or has ended. A replica that loses its
/// leadership meanwhile still applies the recall.
async fn poll_recall(
    caller: &Caller,
    shard: &Group,
    token: &DelegationToken,
) -> Result<DelegationResponse> {
    let deadline = Instant::now() + Duration::from_millis(RECALL_POLL_MS);
    // A new leader may not have applied the grant yet.
    shard.raft.read_barrier().await?;
    loop {
        let event = shard.machine.watchers.next_delegation_event(token.fence);
        let row = delegations::find_held(&shard.machine.view()?, caller.uid, token);
        let row = row.map_err(|error| shard.handle_read_error(error))?;
        if row.is_none_or(|row| row.recalled.is_some() || !row.is_in_force(shard.proposer.time())) {
            return Ok(DelegationResponse::Recalled);
        }
        if shard.machine.watchers.is_closed() {
            return Err(Error::unavailable("the node is stopping"));
        }
        if timeout_at(deadline, event).await.is_err() {
            return Ok(DelegationResponse::NotRecalled);
        }
    }
}
