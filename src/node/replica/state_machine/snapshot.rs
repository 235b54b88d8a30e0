//! Builds Raft snapshots of a group and records the outcome. Disk-pressure handling uses the
//! outcome to transfer leadership if there was no space, and to place a replica elsewhere if the
//! snapshot is too large for its node. Called by the state machine.

use crate::replica::spool::SpoolFile;
use crate::replica::state_machine::GroupStateMachine;
use crate::replica::state_machine::builds::BuildOutcome;
use crate::replica::state_machine::convert::applied_mark;
use dfs_core::error::{Code, Result};
use dfs_raft::BuiltRaftSnapshot;
use dfs_shard::state::subtree::SubtreeIter;
use dfs_store::KeyspaceRead;
use dfs_store::meta::snapshot::{self, RaftSnapshotMeta};
use std::sync::atomic::Ordering;

impl GroupStateMachine {
    /// Takes the outcome of the latest build; `None` if there was none since the last call.
    pub fn take_build_outcome(&self) -> Option<BuildOutcome> {
        self.snapshot_builds.latest.lock().take()
    }

    /// Returns true if the latest build ran out of space, so that this replica cannot initialize
    /// others.
    pub fn lacks_snapshot_space(&self) -> bool {
        self.snapshot_builds.no_space.load(Ordering::Relaxed)
    }

    /// Clears the out-of-space flag, once no replica is waiting for a Raft snapshot from this one.
    pub fn clear_build_failure(&self) {
        self.snapshot_builds
            .no_space
            .store(false, Ordering::Relaxed);
    }

    pub(super) async fn build_snapshot_file(&self) -> Result<BuiltRaftSnapshot> {
        let file = SpoolFile::new(&self.env, &self.spool, self.group);
        // Measure the free space before the snapshot uses any of it.
        let space = self.env.disk.space(&self.spool).await;
        let available = space.map_or(0, |space| space.available);
        let (applied, view) = self.state()?;
        let group = self.group;
        let meta = RaftSnapshotMeta { group, applied };
        let outcome = match view.is_exclusive() {
            true => snapshot::build(&self.env, view, &meta, file.path()).await,
            false => {
                let root = dfs_shard::read::header(&view)
                    .map_err(|e| self.report_corruption(e))?
                    .root;
                let mut subtree = SubtreeIter::new(root);
                let tree = Box::new(move |view: &dyn KeyspaceRead| subtree.next(view));
                snapshot::build_shared(&self.env, view, tree, &meta, file.path()).await
            }
        };
        let size = outcome.map_err(|error| match error.code {
            Code::Corrupt => self.report_corruption(error),
            Code::NoSpace => {
                self.snapshot_builds
                    .record(BuildOutcome::NoSpace(available));
                error
            }
            _ => error,
        })?;
        self.snapshot_builds.record(BuildOutcome::Built(size.bytes));
        self.metrics().snapshots_built.inc();
        self.metrics().snapshot_bytes.inc_by(size.bytes);
        tracing::info!(%group, records = size.records, bytes = size.bytes, "built a Raft snapshot");
        Ok(BuiltRaftSnapshot {
            mark: applied_mark(meta.applied),
            file: file.path().to_owned(),
            bytes: size.bytes,
            guard: Box::new(file),
        })
    }
}
