//! Adapts the state machine to openraft: applies entries in batches, installs snapshots, and
//! returns snapshot metadata (a position and its membership) without data. Built by
//! `RaftGroup::start`; called only by openraft.
//!
//! openraft uses a snapshot to decide how far the log may be purged. The metadata therefore
//! describes the last synced flush, never the merely applied state: a purged entry must be in the
//! store. Only a received snapshot carries data, as a staged snapshot.

use crate::format::stored;
use crate::traits::{
    AppliedMark, Committed, CommittedPayload, Reply, Responder, StagedRaftSnapshot, StateMachine,
};
use crate::types::{
    ApplyResponse, Entry, LogId, StoredMembership, Types, display_log_id, log_id_if_any, position,
};
use dfs_core::error::Result;
use futures::{FutureExt, Stream, StreamExt};
use openraft::storage::{
    ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot, SnapshotMeta,
};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;

/// Entries per batch for the state machine: enough to amortize its fixed costs, few enough that the
/// first proposer in a batch does not wait long.
const BATCH_ENTRIES_MAX: usize = 512;
/// Command bytes per batch for the state machine.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// The adapter; clones share the state machine.
#[derive(Clone)]
pub(crate) struct StateMachineAdapter {
    pub(crate) state: Arc<dyn StateMachine>,
}

impl StateMachineAdapter {
    fn flushed_snapshot(&self) -> io::Result<SnapshotOf<Types, SnapshotHandle>> {
        let meta = snapshot_meta(&self.state.flushed()).map_err(io::Error::other)?;
        Ok(Snapshot {
            meta,
            snapshot: SnapshotHandle::default(),
        })
    }

    async fn apply_batch(&self, batch: ApplyBatch) -> io::Result<()> {
        let waiting = Arc::new(Mutex::new(batch.responders.into_iter()));
        let responders = waiting.clone();
        let respond: Responder = Arc::new(move |replies: Vec<Reply>| {
            let mut responders = responders.lock();
            for reply in replies {
                let responder = responders.next().expect("an entry has only one reply");
                if let Some(responder) = responder {
                    responder.send(ApplyResponse(reply));
                }
            }
        });
        let applied = self.state.apply(batch.entries, respond).await;
        applied.map_err(io::Error::other)?;
        let left = waiting.lock().len();
        if left > 0 {
            let why = format!("the state machine has no reply for {left} entries");
            return Err(io::Error::other(why));
        }
        Ok(())
    }
}

fn decode_mark(mark: &AppliedMark) -> Result<(Option<LogId>, StoredMembership)> {
    let members = stored::decode_members(&mark.members)?;
    Ok((log_id_if_any(mark.position), members))
}

/// Converts a mark to openraft's snapshot metadata.
///
/// # Errors
/// `corrupt` if the membership is invalid.
pub(crate) fn snapshot_meta(mark: &AppliedMark) -> Result<SnapshotMetaOf<Types>> {
    let (last_log_id, last_membership) = decode_mark(mark)?;
    Ok(SnapshotMeta {
        last_log_id,
        last_membership,
    })
}

/// Entries from openraft's stream, each with its waiting proposer, if any.
#[derive(Default)]
struct ApplyBatch {
    entries: Vec<Committed>,
    responders: Vec<Option<ApplyResponder<Types>>>,
    bytes: usize,
}

impl ApplyBatch {
    fn push(&mut self, (entry, responder): EntryResponder<Types>) {
        let entry = committed(entry);
        if let CommittedPayload::Command(command) = &entry.payload {
            self.bytes = self.bytes.saturating_add(command.len());
        }
        self.entries.push(entry);
        self.responders.push(responder);
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= BATCH_ENTRIES_MAX || self.bytes >= BATCH_BYTES_MAX
    }
}

fn committed(entry: Entry) -> Committed {
    let position = position(&entry.log_id);
    let payload = match entry.payload {
        EntryPayload::Blank => CommittedPayload::Blank,
        EntryPayload::Normal(command) if command.len == 0 => CommittedPayload::HashMarker,
        EntryPayload::Normal(command) => CommittedPayload::Command(command.bytes()),
        EntryPayload::Membership(members) => {
            CommittedPayload::Members(stored::encode_members(Some(position), &members))
        }
    };
    Committed { position, payload }
}

impl RaftStateMachine<Types> for StateMachineAdapter {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = StateMachineAdapter;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        decode_mark(&self.state.applied()).map_err(io::Error::other)
    }

    /// Applies entries in batches of whatever is ready, so that a single entry never waits for
    /// more.
    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some(first) = entries.next().await {
            let mut batch = ApplyBatch::default();
            batch.push(first?);
            while !batch.is_full() {
                match entries.next().now_or_never() {
                    Some(Some(entry)) => batch.push(entry?),
                    Some(None) | None => break,
                }
            }
            self.apply_batch(batch).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StateMachineAdapter {
        self.clone()
    }

    /// Installs a staged snapshot. This happens between two batches of entries, because openraft
    /// runs both in one task.
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        handle: SnapshotHandle,
    ) -> io::Result<()> {
        let staged = handle.take();
        let staged =
            staged.ok_or_else(|| io::Error::other("the Raft snapshot to install has no data"))?;
        let installed = self.state.install_raft_snapshot(staged).await;
        let installed = installed.map_err(io::Error::other)?;
        let at = log_id_if_any(installed.position);
        if at != meta.last_log_id {
            let at = display_log_id(at);
            let expected = display_log_id(meta.last_log_id);
            return Err(io::Error::other(format!(
                "the installed Raft snapshot is at {at}, not {expected}"
            )));
        }
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types, SnapshotHandle>>> {
        let snapshot = self.flushed_snapshot()?;
        Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for StateMachineAdapter {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotHandle>> {
        self.flushed_snapshot()
    }
}

/// A handle to a staged snapshot that is passed through openraft. openraft may drop it unused, so
/// the caller keeps a clone and checks whether the snapshot was taken.
#[derive(Clone, Default)]
pub(crate) struct SnapshotHandle(Arc<Mutex<Option<StagedRaftSnapshot>>>);

impl SnapshotHandle {
    pub(crate) fn new(staged: StagedRaftSnapshot) -> SnapshotHandle {
        SnapshotHandle(Arc::new(Mutex::new(Some(staged))))
    }

    pub(crate) fn take(&self) -> Option<StagedRaftSnapshot> {
        self.0.lock().take()
    }
}
