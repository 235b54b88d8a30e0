//! One run of a mirror: locks and checks the target, completes an interrupted run, and copies a new
//! snapshot.

use crate::api::options::OpIds;
use crate::client::{Client, Snapshots};
use crate::lock::{LockGuard, LockOptions};
use crate::mirror::check::{TargetCheck, TargetState};
use crate::mirror::history::{MirrorHistory, PARTIAL_SUFFIX};
use crate::mirror::report::{MirrorOptions, MirrorReport};
use crate::transfer::progress::{NoProgress, Progress};
use crate::tree::attrs::AttrMapper;
use crate::tree::keep::{Keep, Verb};
use crate::tree::remote::RemoteTree;
use crate::tree::run::{Base, EarlierSource, MirrorPass};
use crate::tree::verbs::apply::ApplyJob;
use crate::tree::walk::find_renames;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{CopyKind, CopyTarget, DfsPath, DirTag, FileId, Name, SnapshotOrigin};
use dfs_proto::call::admin;
use dfs_proto::{DirSnapshots, LockScope, SnapshotInfo};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// The name in the target that a run locks. No entry of that name is created.
const LOCK_NAME: &str = ".dfs-mirror-lock";
/// A run waits long enough for the lock of a killed run to expire.
const LOCK_OPTIONS: LockOptions = LockOptions {
    scope: LockScope::Name,
    ttl: Duration::from_secs(10),
    wait: Duration::from_secs(15),
};

pub(super) struct MirrorRun<'a> {
    pub(super) source: RemoteTree,
    pub(super) target: RemoteTree,
    pub(super) history: MirrorHistory,
    pub(super) mapper: AttrMapper,
    pub(super) options: &'a MirrorOptions,
    progress: &'a dyn Progress,
    pub(super) report: MirrorReport,
    /// The target has the names of the base: no interrupted run has renamed any, and no other writer.
    has_base_names: bool,
    /// The target has no base, and is overwritten.
    is_foreign: bool,
    /// See [`MirrorPass::checked_dirs`]. `None`: they are too many, so the next pass lists the target.
    checked_dirs: Option<HashSet<(DfsPath, FileId)>>,
    /// See [`MirrorPass::new_dirs`]; those of the last pass.
    pub(super) new_dirs: Arc<HashSet<DirTag>>,
}

impl<'a> Snapshots<'a> {
    /// Makes the directory `to` of the cluster `target` like a new snapshot of `from`, and then creates
    /// a snapshot of the same name there. Only what has changed since the last run is transferred.
    /// Owners are matched by name.
    ///
    /// # Errors
    /// `conflict` if the target has changed since the last run, or is neither empty nor a mirror of
    /// `from`; `no_space` if the snapshot does not fit in a quota;
    /// `locked` while another mirror writes to it; `usage` if one directory contains the
    /// other. Failures of single entries are passed to `progress`, and counted.
    pub fn mirror(
        self,
        from: &'a DfsPath,
        target: &'a Client,
        to: &'a DfsPath,
        options: &'a MirrorOptions,
        progress: &'a dyn Progress,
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
            source.stat_root().await?;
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
    let RemoteTree { client, root, .. } = target;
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

/// Lists the snapshots of a side. For an administrator, it leaves out those that an ordinary user has
/// marked as a mirror's: the directory's owner can give one any name, and a false base hides changes.
async fn trusted_snapshots(tree: &RemoteTree) -> Result<DirSnapshots> {
    let mut all = tree.client.snapshots().list(&tree.root).await?;
    let (is_admin, caller) = tree.client.rpc.with_hello(|it| (it.admin, it.user.0));
    let is_of_another =
        |it: &SnapshotInfo| it.attrs.origin == SnapshotOrigin::Mirror && it.attrs.author != caller;
    if is_admin && all.snapshots.iter().any(is_of_another) {
        let users = tree.client.admin().call(admin::Users).await?;
        let is_admins = |it: &SnapshotInfo| {
            users
                .iter()
                .any(|user| user.admin && user.uid == it.attrs.author)
        };
        all.snapshots
            .retain(|it| !is_of_another(it) || is_admins(it));
    }
    Ok(all)
}

async fn read_mapper(source: &Client, target: &Client) -> Result<AttrMapper> {
    let accounts = source.fs().all_account_names().await?.into();
    AttrMapper::by_name(Keep::all(Verb::Mirror), Some(&accounts), target).await
}

async fn run(
    source: RemoteTree,
    target: RemoteTree,
    options: &MirrorOptions,
    progress: &dyn Progress,
) -> Result<MirrorReport> {
    let (in_source, in_target, mapper) = tokio::join!(
        trusted_snapshots(&source),
        trusted_snapshots(&target),
        read_mapper(&source.client, &target.client),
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
    let own = CopyTarget::in_cluster(target.cluster(), &target.root);
    let has_completed = in_source
        .copies
        .iter()
        .any(|it| (it.0, it.1) == (CopyKind::Mirror, own));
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
        has_base_names: true,
        is_foreign: false,
        checked_dirs: Some(HashSet::new()),
        new_dirs: Arc::default(),
    };
    let common = run.history.common();
    let is_own_base = common
        .first()
        .is_some_and(|base| run.history.is_forward(base) && run.history.is_complete(base));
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
    pub(super) fn base(&self, age: usize) -> Result<Option<Base>> {
        let Some(snapshot) = self.history.common().get(age).copied() else {
            return Ok(None);
        };
        let copy = self.history.copy_of(snapshot).expect("it is common");
        Ok(Some(Base {
            source: self.source.snapshot(&snapshot.name)?,
            target: self.target.snapshot(&copy.name)?,
            time: snapshot.attrs.created,
            has_same_names: self.has_base_names,
            is_complete: self.has_base_names && self.history.is_complete(snapshot),
        }))
    }

    /// Checks that each entry of the target comes from the base or from one of these snapshots.
    pub(super) async fn check_target(&self, pending: &[SnapshotInfo]) -> Result<TargetState> {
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
            new_dirs: &Arc::default(),
            mapper: &self.mapper,
        };
        check.run(base.as_ref()).await
    }

    /// Checks that only this mirror has written to the target. If not, and with `force`, saves the
    /// target and rolls it back to the base. Returns whether the target is free of foreign changes now.
    async fn claim_target(&mut self) -> Result<bool> {
        let pending = self.history.pending();
        let is_first_run = pending.is_empty() && self.history.common().is_empty();
        let state = self.check_target(&pending).await?;
        self.has_base_names = !state.has_renames;
        self.checked_dirs = state.checked_dirs;
        let why = match state.foreign_change {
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
        self.has_base_names = false;
        let common = self.history.common();
        let base = common.first().and_then(|base| self.history.copy_of(base));
        self.is_foreign = base.is_none();
        if self.options.apply.dry_run {
            return Ok(false);
        }
        let Some(base) = base else {
            self.report.saved_as = Some(self.target.save_state().await?);
            return Ok(false);
        };
        // What fails here is tried again from the source, which also brings back lost chunks.
        let snapshots = self.target.client.snapshots();
        let rollback = snapshots
            .rollback(
                &self.target.root,
                &base.name,
                &self.options.apply,
                &NoProgress,
            )
            .await?;
        self.report.saved_as = rollback.saved_as;
        self.has_base_names = self.report.add_pass(rollback.changes);
        if self.has_base_names {
            // The directories that it has brought back have new ids.
            self.checked_dirs = self.check_target(&pending).await?.checked_dirs;
        }
        Ok(self.has_base_names)
    }

    fn rejection(&self, why: String) -> Error {
        Error::new(
            Code::Conflict,
            format!("cannot mirror to it, because {why}"),
        )
        .at(&self.target.root)
        .hint("if it has newer work, mirror that back first; to take a snapshot of it and then overwrite it, use --overwrite")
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
            is_incremental = match self.copy_snapshot(snapshot, matches_base).boxed().await {
                // A newer one may fit.
                Err(error) if error.code == Code::NoSpace => {
                    let state = self.check_target(&pending).await?;
                    self.has_base_names &= !state.has_renames;
                    false
                }
                copied => copied.map(|()| true)?,
            };
        }
        let MirrorHistory { prefix, target, .. } = &self.history;
        let snapshot = self
            .source
            .create_snapshot(prefix, SnapshotOrigin::Mirror, target)
            .await?;
        self.history.source.push(snapshot.clone());
        // The snapshot may have entries of accounts that are newer than this run.
        self.mapper = read_mapper(&self.source.client, &self.target.client).await?;
        let copied = self.copy_snapshot(&snapshot, is_incremental).boxed().await;
        if copied.as_ref().is_err_and(|it| it.code == Code::NoSpace) {
            self.remove_obsolete().await?;
        }
        copied
    }

    /// Makes the target like a pending snapshot, which becomes the base.
    async fn copy_snapshot(&mut self, snapshot: &SnapshotInfo, is_incremental: bool) -> Result<()> {
        let source = self.source.snapshot(&snapshot.name)?;
        let is_complete = self.apply(&source, is_incremental).await?;
        let suffix = if is_complete { "" } else { PARTIAL_SUFFIX };
        let name = Name::parse(&format!("{}{suffix}", snapshot.name))?;
        let snapshots = self.target.client.snapshots();
        let root = &self.target.root;
        let create = snapshots.create(root, Some(&name), SnapshotOrigin::Mirror, &OpIds::Automatic);
        self.history.target.push(create.await?.snapshot);
        if let Some(path) = self.verify_base().boxed().await? {
            let path = self.target.path(&path)?;
            return Err(self.rejection(format!("it has changed during this run (at {path})")));
        }
        self.has_base_names = true;
        self.is_foreign = false;
        self.report.snapshot = is_complete.then(|| name.clone());
        self.report.partial_snapshot = (!is_complete).then_some(name);
        self.remove_obsolete().await
    }

    /// Makes the target like `source`. Returns whether all entries have succeeded.
    async fn apply(&mut self, source: &RemoteTree, is_incremental: bool) -> Result<bool> {
        let mut base = self.base(0)?;
        let checked_dirs = self.checked_dirs.replace(HashSet::new());
        if let Some(base) = &mut base {
            base.is_complete &= is_incremental && checked_dirs.is_some();
        }
        let mut earlier_sources = Vec::new();
        for snapshot in self.history.since_complete() {
            let root = self.source.root.snapshot(&snapshot.name)?;
            if root != source.root && base.as_ref().is_none_or(|it| it.source.root != root) {
                earlier_sources.push(self.earlier_source(snapshot, source).await?);
            }
        }
        let pass = MirrorPass {
            is_foreign: self.is_foreign,
            earlier_sources,
            checked_dirs: checked_dirs.unwrap_or_default(),
            new_dirs: Mutex::default(),
        };
        let job = ApplyJob {
            source,
            target: &self.target,
            base: base.as_ref(),
            mirror: Some(&pass),
            mapper: &self.mapper,
            options: &self.options.apply,
            progress: self.progress,
        };
        let applied = job.run().await?;
        self.new_dirs = pass.new_dirs.into_inner().into();
        Ok(self.report.add_pass(applied))
    }

    /// Returns a snapshot of the source, with the renames that lead from it to `new`.
    pub(super) async fn earlier_source(
        &self,
        old: &SnapshotInfo,
        new: &RemoteTree,
    ) -> Result<EarlierSource> {
        let tree = self.source.snapshot(&old.name)?;
        let renames = find_renames(&tree, new, old.attrs.created).await?;
        let renames = renames.iter().collect();
        Ok(EarlierSource { tree, renames })
    }
}
