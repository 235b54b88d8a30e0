//! Proposes commands and membership changes to a group's log. Called by `node` and by the
//! membership code.

use crate::error;
use crate::group::replica::RaftGroup;
use crate::options::ELECTION_TIMEOUT_MAX;
use crate::traits::Reply;
use crate::types::{Command, LeaderId, Types};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits;
use dfs_core::types::LogIndex;
use futures::future::{BoxFuture, Either, select};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, ForwardToLeader, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use std::pin::pin;
use tokio::time::{Instant, timeout_at};

type WriteError = RaftError<Types, ClientWriteError<Types>>;
/// openraft's result for a proposed entry.
pub(crate) type WriteResult = std::result::Result<ClientWriteResponse<Types>, WriteError>;

impl RaftGroup {
    /// Proposes a command and waits until it is applied here. Concurrent calls are batched, in any
    /// order.
    ///
    /// # Errors
    /// `redirect` if this replica is not the leader and `busy` if too many proposals are waiting;
    /// nothing was proposed in either case. `unavailable` without a quorum, with
    /// `may_have_happened` if the result is unknown. A partitioned leader fails within two seconds
    /// in a rack.
    pub async fn propose(&self, command: Bytes) -> Result<Reply> {
        Ok(self.propose_if(None, command.into()).await?.1)
    }

    /// Like [`propose`](Self::propose), for a [hash marker](crate::CommittedPayload::HashMarker).
    /// Returns its index.
    ///
    /// # Errors
    /// As `propose`.
    pub async fn propose_hash_marker(&self) -> Result<LogIndex> {
        Ok(self.propose_if(None, Bytes::new().into()).await?.0)
    }

    /// Like [`propose`](Self::propose), for a command that was prepared while this replica led in
    /// `term`. The command is appended in that term or not at all.
    ///
    /// # Errors
    /// `busy` if this replica leads in another term; otherwise as `propose`.
    pub async fn propose_in_term(&self, term: u64, command: Command) -> Result<Reply> {
        Ok(self.propose_if(Some(term), command).await?.1)
    }

    fn propose_if(
        &self,
        term: Option<u64>,
        command: Command,
    ) -> BoxFuture<'_, Result<(LogIndex, Reply)>> {
        Box::pin(async move {
            self.ensure_not_suspended()?;
            self.record_activity();
            if command.len > limits::ENTRY_BYTES_MAX {
                return Err(Error::failed(format!(
                    "a command of {} bytes does not fit into a log entry of {}",
                    command.len,
                    limits::ENTRY_BYTES_MAX
                )));
            }
            let _waiting = self.proposals.try_acquire().map_err(|_| {
                Error::new(
                    Code::Busy,
                    format!("group {} has too many proposals in its queue", self.group),
                )
            })?;
            let written = pin!(self.write(term, command));
            let abandoned = pin!(self.wait_timeout_or_quorum_loss());
            match select(written, abandoned).await {
                Either::Left((result, _)) => result,
                Either::Right((waited, _)) => Err(Error::unavailable(format!(
                    "no quorum (the entry was not applied within {waited:.1?})"
                ))
                .unknown_outcome()),
            }
        })
    }

    async fn write(&self, term: Option<u64>, command: Command) -> Result<(LogIndex, Reply)> {
        let written = self.write_with_lease_retry(|| self.write_once(term, command.clone()));
        match written.await {
            Ok(written) => Ok((LogIndex(written.log_id.index), written.data.0)),
            Err(e) if error::leader_hint(&e) == Some(self.replica.0) => {
                let why = "the group's leadership changed while the request was being prepared";
                Err(Error::new(Code::Busy, why).hint("try again"))
            }
            Err(e) => Err(error::from_write_error(&e)),
        }
    }

    async fn write_once(&self, term: Option<u64>, command: Command) -> WriteResult {
        let (responder, receiver) = ProgressResponder::complete_only();
        let mut write = self.raft.write(command).responder(responder);
        if let Some(term) = term {
            let node_id = self.replica.0;
            write = write.with_leader(LeaderId { term, node_id });
        }
        write.await.map_err(RaftError::Fatal)?;
        let written = receiver.await;
        let written = written.map_err(|_| RaftError::Fatal(Fatal::Stopped))?;
        written.map_err(RaftError::APIError)
    }

    /// Runs `write` once a quorum has recently acknowledged this leader. A partitioned leader thus
    /// rejects proposals instead of leaving their outcome unknown, and a new or quiesced one does not
    /// reject its first proposals.
    pub(crate) async fn write_with_lease_retry<F: Future<Output = WriteResult>>(
        &self,
        write: impl Fn() -> F,
    ) -> WriteResult {
        self.wait_for_quorum_ack().await?;
        let written = write().await;
        if !written.as_ref().is_err_and(error::is_lease_expired) {
            return written;
        }
        // This replica was elected just now, and its metrics did not show it yet.
        self.wait_for_quorum_ack().await?;
        write().await
    }

    /// Waits while this replica leads without a recent quorum acknowledgement.
    async fn wait_for_quorum_ack(&self) -> std::result::Result<(), WriteError> {
        let mut metrics = self.raft.metrics();
        let mut deadline = None;
        loop {
            let until = {
                let current = metrics.borrow_and_update();
                if current.state != ServerState::Leader || self.is_quorum_ack_recent(&current) {
                    return Ok(());
                }
                *deadline.get_or_insert_with(|| {
                    Instant::now() + self.quorum_timeout(ELECTION_TIMEOUT_MAX, &current)
                })
            };
            match timeout_at(until, metrics.changed()).await {
                Ok(changed) => changed.map_err(|_| RaftError::Fatal(Fatal::Stopped))?,
                Err(_) => {
                    let expired = ForwardToLeader::empty().with_reason(ForwardReason::LeaseExpired);
                    let error = ClientWriteError::ForwardToLeader(expired);
                    return Err(RaftError::APIError(error));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::model::Cluster;
    use std::time::Duration;

    /// The slow follower has received the entry, and acknowledges it only once it is synced.
    #[tokio::test(start_paused = true)]
    async fn proposal_waits_for_a_quorum_with_a_slow_disk() {
        let cluster = Cluster::start(3, 141).await;
        let leader = cluster.leader().await;
        cluster.propose(leader, "a").await.unwrap();
        let slow = leader % 3 + 1;
        let gone = (leader + 1) % 3 + 1;
        cluster.network.isolate(gone);
        let sync = Duration::from_millis(1_800);
        cluster.replicas[&slow].log.set_sync_latency(sync);
        assert_eq!(cluster.propose(leader, "b").await.unwrap(), 2);
    }
}
