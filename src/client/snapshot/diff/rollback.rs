//! Makes a live tree like one of its snapshots, after saving its present state.

use crate::api::options::OpIds;
use crate::client::Snapshots;
use crate::snapshot::diff::apply::{ApplyJob, ApplyMode, ApplyOptions};
use crate::snapshot::diff::attrs::AttrMapper;
use crate::snapshot::diff::tree::RemoteTree;
use crate::sync::{SyncProgress, SyncReport};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Name, SnapshotOrigin, time_in_name};
use dfs_proto::SnapshotInfo;
use futures::future::BoxFuture;
use std::time::Duration;

/// The result of a rollback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollbackReport {
    /// What was changed, and how many entries could not be.
    pub changes: SyncReport,
    /// The snapshot of the state before the rollback. `None` in a dry run.
    pub saved_as: Option<Name>,
}

impl<'a> Snapshots<'a> {
    /// Creates the snapshot `before-rollback-TIME` of a directory, and then makes the directory like
    /// its snapshot `name`. It shares chunks as a copy does. The rollback is not atomic; to complete an
    /// interrupted one, call it again. A file that is written meanwhile is left alone.
    ///
    /// # Errors
    /// `not_found` if there is no such snapshot; those of [`Snapshots::create`]. Conflicts and
    /// failures of single entries are passed to `progress`, and counted.
    pub fn rollback(
        self,
        dir: &'a DfsPath,
        name: &'a Name,
        options: &'a ApplyOptions,
        progress: &'a dyn SyncProgress,
    ) -> BoxFuture<'a, Result<RollbackReport>> {
        Box::pin(async move {
            let live = RemoteTree::new(self.client, dir);
            let source = live.snapshot(name)?;
            source.stat_dir(&DfsPath::root()).await?;
            let mapper = AttrMapper::new(self.client, self.client).await?;
            let mut saved_as = None;
            let mut saved = live.clone();
            if !options.dry_run {
                saved = live.snapshot(saved_as.insert(live.save_state().await?))?;
                progress.note(&format!("the present state is in {}", saved.root));
            }
            let job = ApplyJob {
                source: &source,
                target: &live,
                mode: ApplyMode::Rollback(&saved),
                mapper: &mapper,
                options,
                progress,
            };
            let changes = job.run().await?.changes;
            Ok(RollbackReport { changes, saved_as })
        })
    }
}

impl RemoteTree {
    /// Creates the snapshot `before-rollback-TIME`, and returns its name.
    pub(crate) async fn save_state(&self) -> Result<Name> {
        let created = self.create_snapshot("before-rollback-", SnapshotOrigin::Rollback, &[]);
        Ok(created.await?.name)
    }

    /// Creates a snapshot whose name is `prefix` and the time. Waits for the next second if that name
    /// exists, or is among `taken`.
    pub(crate) async fn create_snapshot(
        &self,
        prefix: &str,
        origin: SnapshotOrigin,
        taken: &[SnapshotInfo],
    ) -> Result<SnapshotInfo> {
        let snapshots = self.client.snapshots();
        let clock = &self.client.env().clock;
        loop {
            let now = clock.wall();
            let name = Name::parse(&format!("{prefix}{}", time_in_name(now)))?;
            if taken.iter().all(|snapshot| snapshot.name != name) {
                match snapshots
                    .create(&self.root, Some(&name), origin, &OpIds::Automatic)
                    .await
                {
                    Err(error) if error.is(Reason::SnapshotExists) => {}
                    created => return Ok(created?.snapshot),
                }
            }
            tokio::time::sleep(Duration::from_millis(1_000 - now.0.unsigned_abs() % 1_000)).await;
        }
    }
}
