//! One run of a mirror: locks and checks the target, completes an interrupted run, and copies a new
//! snapshot.

use crate::api::options::OpIds;
use crate::client::{Client, Snapshots};
use crate::lock::{LockGuard, LockOptions};
use crate::mirror::check::{TargetCheck, find_missing_entry, may_have_markers};
use crate::mirror::history::MirrorHistory;
use crate::snapshot::diff::apply::{ApplyJob, ApplyMode, ApplyOptions, MirrorBase};
use crate::snapshot::diff::attrs::AttrMapper;
use crate::snapshot::diff::tree::RemoteTree;
use crate::sync::{SyncProgress, SyncReport};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{CopyKind, DfsPath, Name, SnapshotOrigin};
use dfs_proto::{DirSnapshots, LockScope, SnapshotInfo};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::time::Duration;

/// The name in the target that a run locks. No entry of that name is created.
const LOCK_NAME: &str = ".dfs-mirror-lock";
/// A run waits long enough for the lock of a killed run to expire.
const LOCK_OPTIONS: LockOptions = LockOptions {
    scope: LockScope::Name,
    ttl: Duration::from_secs(10),
    wait: Duration::from_secs(15),
};

/// Options for [`Snapshots::mirror`].
#[derive(Clone, Debug)]
pub struct MirrorOptions {
    /// How many of the mirror's snapshots the target keeps. Default: 2; 0 counts as 1.
    pub keep: usize,
    /// Overwrites a changed or foreign target, after taking a snapshot of it. Default: false.
    pub force: bool,
    /// How the changes are applied.
    pub apply: ApplyOptions,
}

impl Default for MirrorOptions {
    fn default() -> Self {
        MirrorOptions {
            keep: 2,
            force: false,
            apply: ApplyOptions::default(),
        }
    }
}

/// The result of one run of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorReport {
    /// What was changed in the target, and how many entries could not be.
    pub changes: SyncReport,
    /// The snapshot that both sides have now. `None` in a dry run, and if any entry has failed.
    pub snapshot: Option<Name>,
    /// The snapshot that both sides had before. `None` in the first run.
    pub base: Option<Name>,
    /// Bytes of the written files that the target had already.
    pub reused_bytes: u64,
    /// The target's snapshot of the state that `force` has overwritten.
    pub saved_as: Option<Name>,
}

struct MirrorRun<'a> {
    source: RemoteTree,
    target: RemoteTree,
    history: MirrorHistory,
    mapper: AttrMapper,
    options: &'a MirrorOptions,
    progress: &'a dyn SyncProgress,
    report: MirrorReport,
}

impl<'a> Snapshots<'a> {
    /// Makes the directory `to` of the cluster `target` like a new snapshot of `from`, and then creates
    /// a snapshot of the same name there. Only what has changed since the last run is transferred.
    /// Owners are matched by name, and otherwise keep their numbers.
    ///
    /// # Errors
    /// `conflict` if the target has changed since the last run, or is neither empty nor a mirror of
    /// `from`; `locked` while another mirror writes to it; `usage` if one directory contains the
    /// other. Failures of single entries are passed to `progress`, and counted.
    pub fn mirror(
        self,
        from: &'a DfsPath,
        target: &'a Client,
        to: &'a DfsPath,
        options: &'a MirrorOptions,
        progress: &'a dyn SyncProgress,
    ) -> BoxFuture<'a, Result<MirrorReport>> {
        Box::pin(async move {
            let source = RemoteTree::new(self.client, from);
            let mut target = RemoteTree::new(target, to);
            if let Some(path) = [from, to].into_iter().find(|path| path.is_snapshot_path()) {
                return Err(Reason::SnapshotReadOnly.at(path));
            }
            if source.shares_cluster_with(&target)
                && (to.is_at_or_below(from) || from.is_at_or_below(to))
            {
                let error = Error::usage("the source and the target of a mirror overlap");
                return Err(error
                    .at(to)
                    .hint("pass the identity of the other cluster to --to"));
            }
            source.stat_dir(&DfsPath::root()).await?;
            if options.apply.dry_run {
                return run(source, target, options, progress).boxed().await;
            }
            let lock = lock_target(&target).await?;
            target.client = lock.client().clone();
            let report = run(source, target, options, progress).boxed().await;
            if let Err(error) = lock.release().await {
                tracing::debug!(%error, "cannot release the lock of a mirror; it will expire");
            }
            report
        })
    }
}

/// Creates the target if it is missing, and keeps other mirrors away from it. The lock only spares
/// them conflicts: no rule depends on it.
async fn lock_target(target: &RemoteTree) -> Result<LockGuard> {
    let RemoteTree { client, root } = target;
    if target.find_root().await?.is_none() {
        client
            .fs()
            .mkdir(root, 0o700, true, &OpIds::Automatic)
            .await?;
    }
    let name = root.join(&Name::parse(LOCK_NAME)?)?;
    let lock = match client.locks().acquire(&name, &LOCK_OPTIONS).await {
        // The copy of a read-only directory is read-only too.
        Err(error) if error.code == Code::Denied && !root.is_root() => {
            client.locks().acquire(root, &LOCK_OPTIONS).await
        }
        lock => lock,
    };
    lock.map_err(|error| match error.code {
        Code::Locked => Error::new(
            Code::Locked,
            "another mirror is writing to it, or it is locked",
        )
        .at(root)
        .hint("stop that mirror, or wait until it has finished"),
        _ => error,
    })
}

async fn run(
    source: RemoteTree,
    target: RemoteTree,
    options: &MirrorOptions,
    progress: &dyn SyncProgress,
) -> Result<MirrorReport> {
    let (in_source, in_target, mapper) = tokio::join!(
        source.client.snapshots().list(&source.root),
        target.client.snapshots().list(&target.root),
        AttrMapper::new(&source.client, &target.client),
    );
    let in_source = in_source?;
    // Only a dry run has not created the target.
    let is_missing =
        matches!(&in_target, Err(error) if error.code == Code::NotFound) && options.apply.dry_run;
    let in_target = if is_missing {
        DirSnapshots::default()
    } else {
        in_target?
    };
    let has_completed = in_source
        .copies
        .iter()
        .any(|(kind, _)| *kind == CopyKind::Mirror);
    let from = (source.cluster(), &source.root);
    let to = (target.cluster(), &target.root);
    let mut run = MirrorRun {
        history: MirrorHistory::new(from, to, in_source.snapshots, in_target.snapshots),
        mapper: mapper?,
        source,
        target,
        options,
        progress,
        report: MirrorReport::default(),
    };
    let common = run.history.common();
    let is_own_base = common
        .first()
        .is_some_and(|base| run.history.is_forward(base));
    if is_own_base && (common.len() > 1 || !has_completed) && !options.apply.dry_run {
        // The last run has ended between creating the target's snapshot and verifying it. If that
        // snapshot is removed now, the check below finds the change.
        if run.verify_base().boxed().await?.is_none() {
            run.remove_obsolete().await?;
        }
    }
    run.report.base = run.history.common().first().map(|base| base.name.clone());
    let matches_base = is_missing || run.claim_target().boxed().await?;
    run.copy_snapshots(matches_base).boxed().await?;
    Ok(run.report)
}

impl MirrorRun<'_> {
    /// Returns a snapshot that both sides have: 0 is the newest.
    fn base(&self, age: usize) -> Result<Option<MirrorBase>> {
        let Some(snapshot) = self.history.common().get(age).copied() else {
            return Ok(None);
        };
        Ok(Some(MirrorBase {
            source: self.source.snapshot(&snapshot.name)?,
            target: self.target.snapshot(&snapshot.name)?,
            created: snapshot.attrs.created,
        }))
    }

    /// Returns the relative path of an entry of the target that comes neither from the base nor from
    /// one of these snapshots.
    async fn find_foreign_change(&self, pending: &[SnapshotInfo]) -> Result<Option<DfsPath>> {
        let base = self.base(0)?;
        let mut sources = Vec::new();
        for snapshot in pending {
            sources.push(self.source.snapshot(&snapshot.name)?);
        }
        sources.extend(base.as_ref().map(|base| base.source.clone()));
        let check = TargetCheck {
            target: &self.target,
            sources: &sources,
            is_unfinished: !pending.is_empty(),
            mapper: &self.mapper,
        };
        let in_target = base.as_ref().map(|base| &base.target);
        check.find_foreign_change(in_target).await
    }

    /// Checks that only this mirror has written to the target. If not, and with `force`, saves the
    /// target and rolls it back to the base. Returns whether the target is free of foreign changes now.
    async fn claim_target(&mut self) -> Result<bool> {
        let pending = self.history.pending();
        let is_first_run = pending.is_empty() && self.history.common().is_empty();
        let why = match self.find_foreign_change(&pending).await? {
            _ if is_first_run && self.history.has_other_mirror => {
                "it belongs to another mirror".to_owned()
            }
            None => return Ok(true),
            Some(_) if is_first_run => format!(
                "it is not empty, and has no snapshot in common with {}",
                self.source.root
            ),
            Some(path) => format!(
                "it has changed since the last run (at {})",
                self.target.path(&path)?
            ),
        };
        if !self.options.force {
            return Err(self.rejection(why));
        }
        if self.options.apply.dry_run {
            return Ok(false);
        }
        let Some(base) = &self.report.base else {
            self.report.saved_as = Some(self.target.save_state().await?);
            return Ok(false);
        };
        let snapshots = self.target.client.snapshots();
        let rollback = snapshots
            .rollback(&self.target.root, base, &self.options.apply, self.progress)
            .await?;
        self.report.saved_as = rollback.saved_as;
        Ok(self.report.add_pass(rollback.changes))
    }

    fn rejection(&self, why: String) -> Error {
        Error::new(
            Code::Conflict,
            format!("cannot mirror to it, because {why}"),
        )
        .at(&self.target.root)
        .hint("to take a snapshot of it and then overwrite it, use --overwrite")
    }

    /// Completes the snapshot of an interrupted run, if any, and then copies a new one.
    async fn copy_snapshots(&mut self, matches_base: bool) -> Result<()> {
        let pending = self.history.pending();
        let mut is_incremental = matches_base && pending.is_empty();
        if self.options.apply.dry_run {
            return self
                .apply(&self.source.clone(), is_incremental)
                .await
                .map(drop);
        }
        if let [snapshot] = &pending[..] {
            self.progress
                .note(&format!("resuming with the snapshot {}", snapshot.name));
            // If this fails again, go on anyway: an entry stays unreadable in that snapshot.
            is_incremental = self.copy_snapshot(snapshot, matches_base).boxed().await?;
        }
        let MirrorHistory { prefix, target, .. } = &self.history;
        let snapshot = self
            .source
            .create_snapshot(prefix, SnapshotOrigin::Mirror, target)
            .await?;
        self.history.source.push(snapshot.clone());
        if self
            .copy_snapshot(&snapshot, is_incremental)
            .boxed()
            .await?
        {
            self.report.snapshot = Some(snapshot.name);
        }
        Ok(())
    }

    /// Makes the target like a pending snapshot. Returns whether that has become the base.
    async fn copy_snapshot(
        &mut self,
        snapshot: &SnapshotInfo,
        is_incremental: bool,
    ) -> Result<bool> {
        let source = self.source.snapshot(&snapshot.name)?;
        let is_complete = self.apply(&source, is_incremental).await?;
        if is_complete {
            let snapshots = self.target.client.snapshots();
            let name = Some(&snapshot.name);
            let copy = snapshots
                .create(
                    &self.target.root,
                    name,
                    SnapshotOrigin::Mirror,
                    &OpIds::Automatic,
                )
                .await?;
            self.history.target.push(copy.snapshot);
            if let Some(path) = self.verify_base().boxed().await? {
                let path = self.target.path(&path)?;
                return Err(self.rejection(format!("it has changed during this run (at {path})")));
            }
        }
        self.remove_obsolete().await?;
        Ok(is_complete)
    }

    /// Makes the target like `source`. Returns whether all entries have succeeded.
    async fn apply(&mut self, source: &RemoteTree, is_incremental: bool) -> Result<bool> {
        let base = self.base(0)?.filter(|_| is_incremental);
        let job = ApplyJob {
            source,
            target: &self.target,
            mode: ApplyMode::Mirror(base.as_ref()),
            mapper: &self.mapper,
            options: &self.options.apply,
            progress: self.progress,
        };
        let applied = job.run().await?;
        self.report.reused_bytes += applied.tree.reused_bytes;
        Ok(self.report.add_pass(applied.changes))
    }

    /// Verifies that the target's newest snapshot equals the source's, and records the run. Otherwise
    /// removes that snapshot, and returns the relative path of a difference: no later run would notice
    /// a change that is part of its base.
    async fn verify_base(&mut self) -> Result<Option<DfsPath>> {
        let original = self.history.common()[0].clone();
        let copy = self
            .history
            .copy_of(&original)
            .expect("it is common")
            .clone();
        let target = self.target.snapshot(&copy.name)?;
        let sources = [self.source.snapshot(&original.name)?];
        let check = TargetCheck {
            target: &target,
            sources: &sources,
            is_unfinished: false,
            mapper: &self.mapper,
        };
        let previous = self.base(1)?;
        let in_target = previous.as_ref().map(|base| &base.target);
        let mut difference = check.find_foreign_change(in_target).await?;
        // Only the totals reveal that a new entry was removed again. Ordinary users copy no devices.
        let lacks_entries = self.mapper.is_admin && copy.attrs.entries < original.attrs.entries;
        if lacks_entries && difference.is_none() {
            let in_source = previous.as_ref().map(|base| &base.source);
            difference = find_missing_entry(in_source, &sources[0], &target).await?;
        }
        // Delete markers keep directories that the source lacks.
        let has_extra =
            copy.attrs.entries > original.attrs.entries && !may_have_markers(&self.target).await?;
        if has_extra || copy.attrs.bytes != original.attrs.bytes {
            difference.get_or_insert_with(DfsPath::root);
        }
        if difference.is_some() {
            remove_snapshots(&self.target, vec![copy], &mut self.history.target).await?;
        } else {
            let snapshots = self.source.client.snapshots();
            let as_of = Some(original.attrs.created);
            snapshots
                .record_copy(
                    &self.source.root,
                    CopyKind::Mirror,
                    as_of,
                    &OpIds::Automatic,
                )
                .await?;
        }
        Ok(difference)
    }

    /// Returns the newest pending snapshot, and the older ones from which the target still has an entry
    /// that a later run has failed to replace. Without them, that entry would look foreign.
    async fn pending_in_use(&self) -> Result<Vec<SnapshotInfo>> {
        let mut in_use = self.history.pending();
        for index in (1..in_use.len()).rev() {
            let older = in_use.remove(index);
            if self.find_foreign_change(&in_use).await?.is_some() {
                in_use.insert(index, older);
            }
        }
        Ok(in_use)
    }

    async fn remove_obsolete(&mut self) -> Result<()> {
        let in_use = self.pending_in_use().await?;
        let mut in_source = self.history.obsolete_in_source();
        in_source.retain(|snapshot| !in_use.contains(snapshot));
        retire_snapshots(&self.source, in_source, &mut self.history.source).await?;
        let in_target = self.history.obsolete_in_target(self.options.keep);
        retire_snapshots(&self.target, in_target, &mut self.history.target).await
    }
}

/// Like [`remove_snapshots`], but leaves those that are held to a later run.
async fn retire_snapshots(
    tree: &RemoteTree,
    snapshots: Vec<SnapshotInfo>,
    known: &mut Vec<SnapshotInfo>,
) -> Result<()> {
    for snapshot in snapshots {
        tree.client
            .snapshots()
            .retire(&tree.root, &snapshot)
            .await?;
        known.retain(|it| *it != snapshot);
    }
    Ok(())
}

/// Removes snapshots of a tree, also from the list of the `known` ones.
async fn remove_snapshots(
    tree: &RemoteTree,
    snapshots: Vec<SnapshotInfo>,
    known: &mut Vec<SnapshotInfo>,
) -> Result<()> {
    for snapshot in snapshots {
        match tree
            .client
            .snapshots()
            .remove_listed(&tree.root, &snapshot, true, &OpIds::Automatic)
            .await
        {
            Err(error) if !error.is(Reason::NoSuchSnapshot) => return Err(error),
            _ => known.retain(|it| *it != snapshot),
        }
    }
    Ok(())
}

impl MirrorReport {
    /// Adds the changes of one pass over the target, and returns whether it was complete. Each pass
    /// retries what has failed before, so only the failures of the last one count.
    fn add_pass(&mut self, mut pass: SyncReport) -> bool {
        let earlier = &self.changes;
        pass.copied += earlier.copied;
        pass.deleted += earlier.deleted;
        pass.updated += earlier.updated;
        pass.created_dirs += earlier.created_dirs;
        pass.sent_bytes += earlier.sent_bytes;
        pass.not_kept += earlier.not_kept;
        self.changes = pass;
        self.changes.conflicts + self.changes.failed == 0
    }
}
