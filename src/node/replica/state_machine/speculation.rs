//! Speculative execution: a leader stages the changes of an entry while the entry is being
//! replicated, so that only their publication is left after the commit.
//!
//! Staging is a pure function of the applied state and the command. So the result is used only if
//! that command is committed directly after that state. Otherwise, and after any error, it is dropped
//! and the entry is applied as on a follower. Nothing is visible before the commit.

use crate::replica::state_machine::apply::{StagedEntries, stage_entries};
use crate::replica::state_machine::context::MachineContext;
use bytes::Bytes;
use dfs_raft::CommittedPayload;
use dfs_store::meta::ReplicaRecord;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A speculation for a failed proposal stays in memory until the next entry, so large ones are left out.
const COMMAND_BYTES_MAX: usize = 64 << 10;

/// The latest speculation of one replica.
#[derive(Default)]
pub(super) struct Speculation(Mutex<Option<Started>>);

struct Started {
    before: ReplicaRecord,
    command: Bytes,
    /// Closed without a value after an error.
    staged: oneshot::Receiver<StagedEntries>,
}

impl Speculation {
    /// Starts to stage a command on top of `before`, unless it is large.
    pub(super) fn start(
        &self,
        context: &Arc<MachineContext>,
        before: ReplicaRecord,
        command: Bytes,
    ) {
        if command.len() > COMMAND_BYTES_MAX {
            return;
        }
        let (done, staged) = oneshot::channel();
        let entry = CommittedPayload::Command(command.clone());
        let owned = (context.clone(), before.clone());
        *self.0.lock() = Some(Started {
            before,
            command,
            staged,
        });
        context.raft_env.spawn.blocking(Box::new(move || {
            let (context, before) = owned;
            if let Ok(staged) = stage_entries(&context, &before, &[&entry]) {
                // Another entry may have been committed instead.
                let _ = done.send(staged);
            }
        }));
    }

    /// Ends the speculation, and returns its result if it has staged `entry` on top of `before`.
    pub(super) async fn take(
        &self,
        before: &ReplicaRecord,
        entry: &CommittedPayload,
    ) -> Option<StagedEntries> {
        let started = self.0.lock().take()?;
        let is_same_entry =
            matches!(entry, CommittedPayload::Command(it) if *it == started.command);
        if !is_same_entry || started.before != *before {
            return None;
        }
        started.staged.await.ok()
    }
}
