//! Sends a snapshot to another replica. Called by `ReplicaClient::full_snapshot`.
//!
//! openraft's snapshot is only a position and its membership. The real snapshot is built when
//! openraft wants to send one, so it may be at a newer entry. The receiver installs it at that
//! newer entry. openraft continues after the position that it knows, and `ReplicaClient` leaves out
//! the entries that the receiver already has. Building a snapshot is expensive, so it is offered
//! first.

use crate::format::message::{Request, Response, SnapshotHeader};
use crate::network::client::{
    ClientKind, ReplicaClient, SnapshotResult, unexpected, unexpected_response_text,
};
use crate::network::progress::{SNAPSHOT_ATTEMPTS_MAX, rebuild_backoff};
use crate::traits::BuiltRaftSnapshot;
use crate::types::{LogId, Types, Vote, log_id_if_any};
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use openraft::errors::{ReplicationClosed, StreamingError, Unreachable};
use std::time::Duration;
use tokio::time::Instant;

/// Time limit for the response to an offer.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Backoff after the first failed snapshot, doubled after each further failure. If the receiver has
/// no free space, the next snapshot is built only after `rebuild_backoff`.
const SNAPSHOT_BACKOFF: Duration = Duration::from_millis(500);
/// Upper limit of that backoff.
const SNAPSHOT_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// How long a new leader waits for an entry of its own term to be applied before it builds a
/// snapshot. Such a snapshot is newer than anything that the receiver can have. Without a quorum
/// that may never happen, and the snapshot is still correct.
const OWN_ENTRY_TIMEOUT: Duration = Duration::from_secs(1);
/// Poll interval of that wait.
const OWN_ENTRY_POLL: Duration = Duration::from_millis(10);

impl ReplicaClient {
    /// Offers, builds and sends a snapshot that includes at least the given entry. Returns the
    /// receiver's vote.
    pub(super) async fn transfer_snapshot(
        &mut self,
        vote: Vote,
        min_id: Option<LogId>,
    ) -> SnapshotResult<Vote> {
        let offered = self
            .call(Request::SnapshotOffer((&vote).into()), OFFER_TIMEOUT)
            .await?;
        let offered = match offered {
            Response::SnapshotOffer(offered) => offered,
            other => return Ok(unexpected(&other)?),
        };
        let peer_vote = Vote::from(offered.vote);
        if peer_vote > vote {
            return Ok(peer_vote);
        }
        if log_id_if_any(offered.flushed).map(|id| id.index) >= min_id.map(|id| id.index) {
            // The receiver already has it: the response to an earlier attempt was lost.
            return Ok(vote);
        }
        if offered.busy {
            return Err(retry_later(
                "the replica is receiving another Raft snapshot",
            ));
        }
        if let ClientKind::Snapshot { not_before, .. } = self.kind
            && not_before.is_some_and(|then| Instant::now() < then)
        {
            return Err(retry_later("backing off after a failed Raft snapshot"));
        }
        self.wait_for_own_entry(vote).await;
        self.record_bytes(u64::MAX);
        let started = Instant::now();
        let built = self.factory.state.build_raft_snapshot().await;
        let snapshot = built.map_err(|error| self.record_failure(error, started))?;
        self.factory
            .progress_tracker
            .record_build_time(started.elapsed());
        self.record_bytes(snapshot.bytes);
        let at = log_id_if_any(snapshot.mark.position);
        if at < min_id {
            return Err(retry_later(
                "the Raft snapshot is older than the last flush",
            ));
        }
        if at.is_some_and(|at| at.leader_id > vote.leader_id) {
            // Another replica leads, and some of its entries are already applied here.
            return Err(ReplicationClosed::new("no longer the leader").into());
        }
        let sent = self.send(vote, &snapshot).await;
        let peer_vote = sent.map_err(|error| self.record_failure(error, started))?;
        if peer_vote == vote {
            (self.factory.progress_tracker).record_installed(self.route.to, at);
        }
        Ok(peer_vote)
    }

    /// Records the size of the snapshot.
    fn record_bytes(&self, bytes: u64) {
        if let ClientKind::Snapshot { transfer, .. } = &self.kind {
            transfer.record_bytes(bytes);
        }
    }

    /// Records the failure of an attempt, given the time at which building started.
    fn record_failure(&mut self, error: Error, started: Instant) -> StreamingError<Types> {
        if let ClientKind::Snapshot {
            failed,
            not_before,
            transfer,
        } = &mut self.kind
        {
            *failed += 1;
            if error.code == Code::NoSpace || *failed >= SNAPSHOT_ATTEMPTS_MAX {
                *not_before = Some(Instant::now() + rebuild_backoff(started.elapsed(), *failed));
            }
            transfer.record_failure();
        }
        retry_later(error)
    }

    async fn send(&self, vote: Vote, snapshot: &BuiltRaftSnapshot) -> Result<Vote> {
        let header = self.envelope(Request::Snapshot(SnapshotHeader {
            vote: (&vote).into(),
            position: snapshot.mark.position,
            members: snapshot.mark.members.clone(),
        }));
        let header = codec::encode(&header).into();
        let sent = (self.factory.transport).send_raft_snapshot(self.route, header, snapshot);
        match codec::decode(&sent.await?)? {
            Response::Snapshot(peer_vote) => Ok(peer_vote.into()),
            other => Err(Error::unavailable(unexpected_response_text(&other))),
        }
    }

    async fn wait_for_own_entry(&self, vote: Vote) {
        let mut waited = Duration::ZERO;
        while waited < OWN_ENTRY_TIMEOUT
            && self.factory.state.applied().position.term < vote.leader_id.term
        {
            tokio::time::sleep(OWN_ENTRY_POLL).await;
            waited += OWN_ENTRY_POLL;
        }
    }

    /// Returns the delay before the next attempt. It may end before another snapshot may be built,
    /// but each attempt advances the index from which the log is retained.
    pub(super) fn retry_delay(&self) -> Duration {
        match self.kind {
            ClientKind::Snapshot {
                failed, not_before, ..
            } if failed > 0 => {
                let doubled = 1u32.checked_shl(failed - 1).unwrap_or(u32::MAX);
                let left = not_before.map(|then| then.saturating_duration_since(Instant::now()));
                let pause = SNAPSHOT_BACKOFF.saturating_mul(doubled);
                pause
                    .max(left.unwrap_or_default())
                    .min(SNAPSHOT_BACKOFF_MAX)
            }
            _ => Duration::ZERO,
        }
    }
}

/// Returns an error that makes openraft retry after a backoff.
fn retry_later(why: impl ToString) -> StreamingError<Types> {
    Unreachable::from_string(why).into()
}
