//! Makes a live tree like one of its snapshots, after saving its present state.

use crate::api::options::OpIds;
use crate::client::Snapshots;
use crate::transfer::progress::Progress;
use crate::transfer::report::TreeReport;
use crate::tree::attrs::AttrMapper;
use crate::tree::keep::{Keep, Verb};
use crate::tree::remote::RemoteTree;
use crate::tree::run::Base;
use crate::tree::verbs::apply::{ApplyJob, ApplyOptions};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Name, SnapshotOrigin, WallTime, time_in_name};
use dfs_proto::SnapshotInfo;
use futures::future::BoxFuture;
use std::time::Duration;

/// The result of a rollback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollbackReport {
    /// What was changed, and how many entries could not be.
    pub changes: TreeReport,
    /// The snapshot of the state before the rollback. `None` in a dry run.
    pub saved_as: Option<Name>,
}

impl<'a> Snapshots<'a> {
    /// Creates the snapshot `before-rollback-TIME` of a directory, and then makes the directory like
    /// its snapshot `name`. It renames back what was renamed, and shares chunks as a copy does. It removes
    /// entries last. The rollback is not atomic; to complete an
    /// interrupted one, call it again. A file that is written meanwhile is left alone.
    ///
    /// # Errors
    /// `not_found` if there is no such snapshot; `no_space` if it does not fit in a quota; those of
    /// [`Snapshots::create`]. Conflicts and
    /// failures of single entries are passed to `progress`, and counted.
    pub fn rollback(
        self,
        dir: &'a DfsPath,
        name: &'a Name,
        options: &'a ApplyOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<RollbackReport>> {
        Box::pin(async move {
            let roll_back = |time| {
                roll_back(
                    RemoteTree::new(self.client, dir),
                    name,
                    time,
                    options,
                    progress,
                )
            };
            if options.dry_run {
                return roll_back(self.get(dir, name).await?.attrs.created).await;
            }
            let hold = self.hold(dir, name).await?;
            let report = roll_back(hold.info().attrs.created).await;
            hold.release().await;
            report
        })
    }
}

/// `time` is that of the snapshot `name`.
async fn roll_back(
    live: RemoteTree,
    name: &Name,
    time: WallTime,
    options: &ApplyOptions,
    progress: &dyn Progress,
) -> Result<RollbackReport> {
    let source = live.snapshot(name)?;
    let mapper = AttrMapper::by_name(Keep::all(Verb::Rollback), None, &live.client).await?;
    let mut saved_as = None;
    let mut saved = live.clone();
    if !options.dry_run {
        saved = live.snapshot(saved_as.insert(live.save_state().await?))?;
        progress.note(&format!("the present state is in {}", saved.root));
    }
    let base = Base {
        source: saved.clone(),
        target: saved,
        time,
        has_same_names: true,
        is_complete: true,
    };
    let job = ApplyJob {
        source: &source,
        target: &live,
        base: Some(&base),
        mirror: None,
        mapper: &mapper,
        options,
        progress,
    };
    let changes = job.run().await?;
    Ok(RollbackReport { changes, saved_as })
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
