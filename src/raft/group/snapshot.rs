//! Receives a snapshot from the leader, and reports on the snapshots that this replica sends.
//! Called by `node`; `network::snapshot` is the sending side.
//!
//! 1. A replica receives one snapshot at a time, and none from a deposed leader.
//! 2. Staging (verifying and copying) is the slow part. It runs concurrently with everything else
//!    and changes no state.
//! 3. openraft then discards the snapshot if it is not newer than the local commit index. Otherwise
//!    it has the state machine install it between two batches of entries. Only once that is durable
//!    does it purge the log up to the snapshot and respond.

use crate::error;
use crate::format::message::{Envelope, OfferResponse, Request, Response, SnapshotHeader};
use crate::format::stored::{self, StoredVote};
use crate::group::replica::RaftGroup;
use crate::storage::state_machine::{self, SnapshotHandle};
use crate::traits::{AppliedMark, ReceivedRaftSnapshot, StagedRaftSnapshot};
use crate::types::{Vote, log_id};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::ReplicaId;
use futures::future::BoxFuture;
use openraft::storage::Snapshot;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

impl RaftGroup {
    /// Receives a snapshot header and file from a leader. Returns the encoded response once the
    /// snapshot is installed or found to be unnecessary. Runs to completion even if the caller
    /// stops waiting.
    ///
    /// # Errors
    /// `corrupt` if the header is malformed or does not match the snapshot, `not_found` if it is
    /// addressed to another replica, `busy` while another snapshot is being received, `unavailable`
    /// if this replica has stopped. The replica's state is then unchanged.
    pub fn receive_raft_snapshot(
        self: &Arc<Self>,
        header: Bytes,
        file: ReceivedRaftSnapshot,
    ) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let envelope: Envelope = codec::decode(&header)?;
            self.ensure_addressed_here(&envelope)?;
            let Request::Snapshot(header) = envelope.request else {
                return Err(Error::corrupt(
                    "the message sent with a Raft snapshot file is not a snapshot header",
                ));
            };
            let (done, receiver) = oneshot::channel();
            let group = self.clone();
            let task = async move {
                // The caller may be gone; the result stands regardless.
                let _ = done.send(group.stage_and_install(header, file).await);
            };
            self.spawn.spawn("raft-snapshot", Box::pin(task));
            let response = receiver.await.map_err(|_| error::stopped())??;
            Ok(codec::encode(&Response::Snapshot(response)).into())
        })
    }

    async fn stage_and_install(
        &self,
        header: SnapshotHeader,
        file: ReceivedRaftSnapshot,
    ) -> Result<StoredVote> {
        let _only = self.snapshot_lock.try_lock().map_err(|_| {
            Error::new(
                Code::Busy,
                format!(
                    "replica {} is already receiving a Raft snapshot",
                    self.replica
                ),
            )
        })?;
        let vote = Vote::from(header.vote);
        let local_vote = self.metrics().vote;
        if local_vote > vote {
            return Ok((&local_vote).into());
        }
        let mark = self.validate_header(&header)?;
        let meta = state_machine::snapshot_meta(&mark)?;
        let needed = self.state.flushed().position.index < mark.position.index;
        let handle = if needed {
            SnapshotHandle::new(self.stage(file, &mark).await?)
        } else {
            SnapshotHandle::default()
        };
        let snapshot = Snapshot {
            meta,
            snapshot: handle.clone(),
        };
        let _installing = needed.then(|| self.installing.begin(mark.position.index));
        let response = self.raft.install_full_snapshot(vote, snapshot).await;
        if let Some(staged) = handle.take() {
            self.state.discard_raft_snapshot(staged).await?;
        }
        let response = response.map_err(|e| error::fatal(&e))?;
        Ok((&response.vote).into())
    }

    /// Validates a header and returns its mark. openraft assumes that a leader has no entries from
    /// a later leader and that replicas agree on committed entries, so it must not see a header
    /// that violates either.
    fn validate_header(&self, header: &SnapshotHeader) -> Result<AppliedMark> {
        let at = header.position;
        let reject = |why: &str| {
            Err(Error::corrupt(format!(
                "the Raft snapshot of group {} at entry {} {why}",
                self.group, at.index
            )))
        };
        if at.index.0 == 0 || stored::decode_members(&header.members)?.voter_ids().count() == 0 {
            return reject("has no entries or no voters");
        }
        if log_id(at).leader_id > Vote::from(header.vote).leader_id {
            return reject("is newer than the leader that sends it");
        }
        let applied = self.state.applied().position;
        if at > applied && at.index <= applied.index {
            return reject("contradicts what is applied here");
        }
        Ok(AppliedMark {
            position: at,
            members: header.members.clone(),
        })
    }

    async fn stage(
        &self,
        file: ReceivedRaftSnapshot,
        mark: &AppliedMark,
    ) -> Result<StagedRaftSnapshot> {
        let staged = self.state.stage_raft_snapshot(file).await?;
        if staged.mark == *mark {
            return Ok(staged);
        }
        let found = staged.mark.position.index;
        self.state.discard_raft_snapshot(staged).await?;
        Err(Error::corrupt(format!(
            "the Raft snapshot of group {} is at entry {found}, but its header says {}",
            self.group, mark.position.index
        )))
    }

    /// Responds to a snapshot offer with this replica's vote, its flushed position and whether it
    /// is busy. Leaders also send offers as a liveness probe, so this must not change state or wait
    /// for the disk.
    pub(crate) fn handle_offer(&self) -> OfferResponse {
        let vote = self.metrics().vote;
        OfferResponse {
            vote: (&vote).into(),
            flushed: self.state.flushed().position,
            busy: self.snapshot_lock.try_lock().is_err(),
        }
    }

    /// Sets whether the disk is low on free space. If it is, no more log is retained for a snapshot
    /// receiver than for any other follower.
    pub fn set_low_space(&self, low: bool) {
        self.network.progress_tracker.set_low_space(low);
    }

    /// Returns the value last passed to [`set_low_space`](Self::set_low_space).
    #[cfg(any(test, feature = "testing"))]
    pub fn has_low_space(&self) -> bool {
        self.network.progress_tracker.has_low_space()
    }

    /// Returns whether a snapshot for the replica failed and is being retried.
    pub fn is_retrying_raft_snapshot(&self, to: ReplicaId) -> bool {
        self.network.progress_tracker.is_retrying_snapshot(to)
    }

    /// Returns the time until the next snapshot reaches a replica that had no free space for the
    /// last one.
    pub fn raft_snapshot_retry_delay(&self) -> Duration {
        self.network.progress_tracker.snapshot_retry_delay()
    }

    /// Returns whether this leader is sending a snapshot to the replica and has not failed too
    /// often.
    pub fn is_sending_raft_snapshot(&self, to: ReplicaId) -> bool {
        self.network.progress_tracker.is_sending_snapshot(to)
    }
}
