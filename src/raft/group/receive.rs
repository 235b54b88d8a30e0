//! Handles the messages that other replicas send to this one. Called by `node`.

use crate::error;
use crate::format::message::{Envelope, Request, Response};
use crate::group::replica::RaftGroup;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::{codec, limits};
use futures::future::BoxFuture;
use std::time::Duration;

/// Limit on the bytes of committed but unapplied entries; `GroupOptions` limits their number.
const UNAPPLIED_BYTES_MAX: u64 = 64 * limits::MIB;
/// This many entries cannot exceed the byte limit.
const FEW_ENTRIES: u64 = UNAPPLIED_BYTES_MAX / limits::ENTRY_BYTES_MAX as u64;

impl RaftGroup {
    /// Handles a message from another replica and returns the encoded response.
    ///
    /// # Errors
    /// `corrupt` for a malformed message, `not_found` if it is addressed to another replica,
    /// `unavailable` if this replica has stopped or is temporarily rejecting entries or votes.
    pub fn receive(&self, message: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let envelope: Envelope = codec::decode(&message)?;
            self.ensure_addressed_here(&envelope)?;
            self.ensure_not_suspended()?;
            let from = envelope.from;
            let round_trip =
                Duration::from_millis(envelope.round_trip_ms.into()).min(limits::ROUND_TRIP_MAX);
            let response = match envelope.request {
                Request::Append(append) => {
                    if append.vote() >= self.metrics().vote {
                        self.record_leader_contact(from, round_trip);
                    }
                    if append.is_empty() {
                        self.wake_for_heartbeat();
                    } else {
                        self.record_activity();
                        self.ensure_apply_backlog_ok()?;
                    }
                    self.hold_votes().await;
                    let response = self.raft.append_entries(append.try_into()?).await;
                    let response = response.map_err(|e| error::fatal(&e.unwrap_fatal()))?;
                    Response::Append(response.into())
                }
                Request::Quiesce(quiesce) => {
                    Response::Quiesce(self.handle_quiesce(from, quiesce, round_trip))
                }
                Request::Vote(request) => {
                    self.wake();
                    let response = self.handle_vote(from, request, round_trip);
                    Response::Vote(response.await?.into())
                }
                Request::PreVote(request) => {
                    self.wake();
                    let response = self.handle_pre_vote(from, request.into(), round_trip);
                    Response::Vote(response.await?.into())
                }
                Request::Transfer(transfer) => {
                    self.record_activity();
                    let response = self.raft.handle_transfer_leader(transfer.into()).await;
                    Response::Transfer(response.map_err(|e| error::fatal(&e))?.into())
                }
                Request::SnapshotOffer(_) => {
                    // openraft counts a completed snapshot as an acknowledgement.
                    self.hold_votes().await;
                    Response::SnapshotOffer(self.handle_offer())
                }
                Request::ReadIndex => Response::ReadIndex(self.handle_read_index().await?),
                Request::Snapshot(_) => {
                    return Err(Error::corrupt(
                        "received a Raft snapshot header without its file",
                    ));
                }
            };
            Ok(codec::encode(&response).into())
        })
    }

    /// Applies backpressure if too many committed entries are unapplied. Uncommitted entries do not
    /// count: committing them may take a further entry, whereas committed ones are applied without
    /// one.
    ///
    /// # Errors
    /// `unavailable` while the backlog is too large. The leader resends its entries, and its
    /// heartbeats keep advancing the commit index in the meantime.
    fn ensure_apply_backlog_ok(&self) -> Result<()> {
        let committed = self.metrics().local_committed.map_or(0, |id| id.index);
        let applied = self.applied();
        let entries = committed.saturating_sub(applied);
        if entries <= FEW_ENTRIES || self.state.is_blocked_by_corruption() {
            return Ok(());
        }
        let bytes = || {
            self.bytes_after(applied)
                .saturating_sub(self.bytes_after(committed))
        };
        if entries <= self.unapplied_entries_max && bytes() <= UNAPPLIED_BYTES_MAX {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "replica {} must apply {entries} committed entries before it accepts more",
            self.replica
        )))
    }

    /// Checks that a message is for this replica. The replacement of a removed replica has a
    /// different id and must not handle its messages.
    pub(crate) fn ensure_addressed_here(&self, envelope: &Envelope) -> Result<()> {
        if (envelope.group, envelope.to) == (self.group, self.replica) {
            return Ok(());
        }
        Err(Error::not_found(format!(
            "no replica {} of group {} here (message from replica {})",
            envelope.to, envelope.group, envelope.from
        )))
    }
}
