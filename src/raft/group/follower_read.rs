//! Read barriers on any replica: a follower asks the leader for a read index, and waits until it
//! has applied that entry (Ongaro's dissertation, section 6.4). Called by `node`.
//!
//! A quiesced follower does not wake itself. The leader wakes when the request arrives, and its
//! heartbeat wakes the followers.

use crate::error;
use crate::format::message::{Request, Response};
use crate::group::replica::RaftGroup;
use crate::types::{log_id, vote};
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::with_round_trips;
use dfs_core::types::{NodeId, ReplicaId};
use dfs_store::wal::LogPosition;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use std::time::Duration;
use tokio::time::timeout;

/// Time limit within a rack for the leader's response, and again for reaching its read index. A
/// healthy group needs milliseconds; after this long, another replica is the better choice.
const STEP_TIMEOUT: Duration = Duration::from_millis(500);

impl RaftGroup {
    /// Waits until every entry that was acknowledged more than `staleness` before the call is
    /// applied here, whether this replica leads or follows. With zero, reads after it are
    /// linearizable. Concurrent calls share one request to the leader.
    ///
    /// # Errors
    /// On a follower, `redirect` if the leader is unknown, gives no read index or is too far ahead.
    /// On the leader, as [`read_barrier`](Self::read_barrier).
    pub async fn follower_read_barrier(&self, staleness: Duration) -> Result<()> {
        self.ensure_not_suspended()?;
        if self.is_fresh_within(staleness) {
            return Ok(());
        }
        // Created lazily, so that the many readers that only wait allocate nothing.
        let request = async { self.reach_read_index().await };
        self.read_index_requests.join(&*self.clock, request).await
    }

    /// Returns whether [`follower_read_barrier`](Self::follower_read_barrier) would pass without a
    /// message.
    pub fn is_fresh_within(&self, staleness: Duration) -> bool {
        self.read_index_requests.is_within(&*self.clock, staleness)
    }

    /// Returns a read index for a follower. It is committed.
    pub(super) async fn handle_read_index(&self) -> Result<LogPosition> {
        self.record_activity();
        let read_index = self.barrier.wait().await?;
        self.network.thrifty.record_read_index(read_index.index.0);
        Ok(read_index)
    }

    fn reach_read_index(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let (leader, host) = self
                .known_leader()
                .ok_or_else(|| declined("no leader is known"))?;
            if leader == self.replica {
                return self.read_barrier().await;
            }
            let client = self.network.immediate_client(leader, host);
            let index = match client.call(Request::ReadIndex, STEP_TIMEOUT).await {
                Ok(Response::ReadIndex(index)) => index,
                Ok(other) => return Err(declined(format!("the leader sent a {}", other.kind()))),
                Err(error) => {
                    tracing::debug!(group = %self.group, %error, "the leader gave no read index");
                    return Err(declined("the leader gave no read index"));
                }
            };
            let limit = with_round_trips(STEP_TIMEOUT, self.network.delay(host));
            let applied = timeout(limit, self.apply_up_to(index)).await;
            applied.map_err(|_| declined("it is behind the leader"))?
        })
    }

    fn known_leader(&self) -> Option<(ReplicaId, NodeId)> {
        let metrics = self.metrics();
        let leader = metrics.current_leader?;
        let host = metrics.membership_config.get_node(&leader)?;
        Some((ReplicaId(leader), *host))
    }

    /// Waits until a committed entry is applied.
    async fn apply_up_to(&self, committed: LogPosition) -> Result<()> {
        let mut metrics = self.raft.metrics();
        let is_applied = || self.applied() >= committed.index.0;
        if is_applied() {
            return Ok(());
        }
        let applied = async {
            while !is_applied() {
                metrics.changed().await.map_err(|_| error::stopped())?;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            applied = applied => applied,
            Err(error) = self.learn_commit(committed) => Err(error),
        }
    }

    /// Tells openraft that an entry is committed, which a busy leader would do up to a heartbeat later
    /// (`network::commits`). The message is a heartbeat that the entry's leader could have sent.
    /// openraft commits only as far as the log is known to match that leader's.
    async fn learn_commit(&self, committed: LogPosition) -> Result<()> {
        let vote = vote(committed.term, committed.leader, true);
        if self.metrics().vote != vote {
            return Ok(());
        }
        let heartbeat = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: Some(log_id(committed)),
        };
        match self.raft.append_entries(heartbeat).await {
            Ok(_) => Ok(()),
            Err(e) => Err(error::fatal(&e.unwrap_fatal())),
        }
    }
}

fn declined(why: impl std::fmt::Display) -> Error {
    let text = format!("this follower cannot serve the read ({why})");
    Error::new(Code::Redirect, text)
}
