//! Plans and sends the operations on directories.

use crate::snapshot::diff::apply::applier::{Applier, PlannedOp};
use crate::snapshot::diff::apply::job::ApplyMode;
use crate::snapshot::diff::attrs::SHARED_RIGHTS;
use crate::snapshot::diff::compare::{attrs_of, has_markers, is_implicit, origin_of, own_policy};
use crate::snapshot::diff::walk::EntryDiff;
use crate::sync::SyncChange;
use crate::upload::tree::markers::{delete_marker, put_marker};
use crate::upload::tree::read_only::chmod;
use dfs_core::error::Result;
use dfs_core::types::{Attrs, DfsPath, DirOrigin, Policy, Precondition, Xattrs};
use dfs_proto::{AttrChanges, EntryInfo, ModeChange, Op, Removal};
use futures::future::try_join;
use std::collections::BTreeMap;

/// The operations on directories that are still to be sent.
#[derive(Default)]
pub(super) struct DirPlan {
    pub(super) updates: Vec<PlannedOp>,
    pub(super) creations: Vec<PlannedOp>,
    pub(super) policies: Vec<PlannedPolicy>,
    /// The operations that remove or finish each directory that the walk has not left yet.
    last_ops: BTreeMap<DfsPath, Vec<PlannedOp>>,
}

/// The change of a directory's own policy.
pub(super) struct PlannedPolicy {
    /// The relative path of the directory.
    dir: DfsPath,
    /// See [`PlannedOp::change`].
    change: Option<SyncChange>,
    wanted: Policy,
    present: Policy,
}

impl DirPlan {
    /// Takes the last operations of these directories: the removals, and the others.
    pub(super) fn leave(&mut self, dirs: &[DfsPath]) -> (Vec<PlannedOp>, Vec<PlannedOp>) {
        let ops = dirs.iter().filter_map(|dir| self.last_ops.remove(dir));
        ops.flatten()
            .partition(|planned| planned.change == Some(SyncChange::Delete))
    }

    fn end_with(&mut self, dir: &DfsPath, change: Option<SyncChange>, op: Op) {
        let ops = self.last_ops.entry(dir.clone()).or_default();
        ops.push(PlannedOp::new(dir, change, op));
    }
}

impl Applier<'_> {
    /// Adds the operations for these directories to the plan.
    pub(super) async fn plan_dirs(&self, dirs: &[EntryDiff], plan: &mut DirPlan) -> Result<()> {
        let olds = Vec::from_iter(dirs.iter().map(|dir| (&dir.path, dir.old.as_ref())));
        let news = Vec::from_iter(dirs.iter().map(|dir| (&dir.path, dir.new.as_ref())));
        let olds = self.job.present().xattrs_of(olds);
        let (olds, news) = try_join(olds, self.job.source.xattrs_of(news)).await?;
        for (dir, (old_xattrs, new_xattrs)) in dirs.iter().zip(olds.into_iter().zip(news)) {
            match (&dir.new, new_xattrs) {
                (None, _) => self.plan_removal(dir, plan)?,
                (Some(_), Err(error)) => self.fail_dir(&dir.path, error)?,
                (Some(new), Ok(xattrs)) => {
                    let wanted = self.job.wanted(new, xattrs);
                    self.count_visited(new);
                    if dir.old.is_none() {
                        self.tally.report.lock().changes.not_kept += wanted.not_kept;
                    }
                    // The walk reports an old directory that is unreadable. It still gets its mode.
                    self.plan_copy(dir, wanted.changes, old_xattrs.unwrap_or_default(), plan)?;
                }
            }
        }
        Ok(())
    }

    fn plan_removal(&self, dir: &EntryDiff, plan: &mut DirPlan) -> Result<()> {
        let path = self.job.target.path(&dir.path)?;
        let attrs = attrs_of(dir.info());
        if has_markers(dir.info()) {
            self.keep_dir(&dir.path);
        }
        let precondition = Precondition::Is(attrs.id);
        let set = self.job.mapper.missing_rights(attrs.mode);
        if set != 0 && self.job.mapper.controls(attrs) {
            let grant = chmod(path.clone(), precondition, ModeChange { clear: 0, set });
            plan.updates.push(PlannedOp::new(&dir.path, None, grant));
        }
        let remove = Op::Remove {
            path,
            what: Removal::EmptyDir,
            precondition,
            purge: false,
            posix: None,
        };
        plan.end_with(&dir.path, Some(SyncChange::Delete), remove);
        Ok(())
    }

    /// Plans to create or update a directory. Until the walk leaves it, it stays writable, lacks its
    /// time, and gives other users no new rights, because it may still have private entries.
    fn plan_copy(
        &self,
        dir: &EntryDiff,
        mut wanted: AttrChanges,
        old_xattrs: Xattrs,
        plan: &mut DirPlan,
    ) -> Result<()> {
        let mapper = self.job.mapper;
        let path = self.job.target.path(&dir.path)?;
        let old = dir.old.as_ref().map(attrs_of);
        if let Some(old) = old {
            self.dir_ids.lock().insert(dir.path.clone(), old.id);
        }
        let is_own = old.is_none_or(|old| mapper.controls(old));
        let rights = if is_own {
            mapper.missing_rights(wanted.mode.set)
        } else {
            0
        };
        let set_attrs = |attrs| Op::SetAttrs {
            path: path.clone(),
            precondition: old.map_or(Precondition::Any, |old| Precondition::Is(old.id)),
            attrs,
            posix: None,
        };
        let mut last = AttrChanges {
            mode: ModeChange {
                clear: rights,
                set: 0,
            },
            mtime: wanted.mtime.take(),
            ..AttrChanges::default()
        };
        if old.is_none() {
            // Set the entire mode again, because a new directory inherits the set-group-id bit.
            last.mode = wanted.mode;
        }
        if dir.path.is_root() && matches!(self.job.mode, ApplyMode::Clone) {
            // No other user may swap a directory of the unfinished copy for one of their own.
            last.mode = wanted.mode;
            last.uid = wanted.uid.replace(mapper.caller);
            wanted.mode.set &= !SHARED_RIGHTS;
        }
        let origin = self.origin_for(dir).filter(|_| is_own);
        let is_marker = dir.old.as_ref().and_then(origin_of) == Some(DirOrigin::Marker);
        let changes_marker = origin.is_some_and(|it| (it == DirOrigin::Marker) != is_marker);
        let mut before_last = None;
        let mut after_last = None;
        match origin {
            Some(DirOrigin::Implicit) => after_last = delete_marker(&path),
            Some(DirOrigin::Marker) if !is_marker => before_last = put_marker(&path, &wanted),
            Some(DirOrigin::Plain) if is_marker => {
                before_last = delete_marker(&path);
                last.xattrs = wanted.xattrs.clone();
            }
            _ => {}
        }
        let mut is_announced = true;
        if let Some(old) = old {
            let mut changes = mapper.lacking(&wanted, old, old_xattrs);
            is_announced = changes_marker || changes != AttrChanges::default();
            if changes_marker || origin.is_some() && dir.old.as_ref().is_some_and(is_implicit) {
                // A new time makes an implicit directory plain: now, so that it is not pruned while
                // its entries are replaced, and again when `last` follows the deletion of a marker.
                changes.mtime = Some(self.job.target.client.env().clock.wall().into());
            }
            let widened = widened_bits(&changes, old);
            last.mode.set |= widened;
            changes.mode.set = changes.mode.set & !widened | rights;
            if changes != AttrChanges::default() {
                let change = is_announced.then_some(SyncChange::Update);
                plan.updates
                    .push(PlannedOp::new(&dir.path, change, set_attrs(changes)));
            }
        } else {
            wanted.mode.set |= rights;
            let mkdir = Op::Mkdir {
                path: path.clone(),
                parents: false,
                attrs: wanted,
                posix: None,
            };
            plan.creations
                .push(PlannedOp::new(&dir.path, Some(SyncChange::Mkdir), mkdir));
        }
        if is_own {
            for op in [before_last, Some(set_attrs(last)), after_last]
                .into_iter()
                .flatten()
            {
                plan.end_with(&dir.path, None, op);
            }
        }
        self.plan_policy(dir, is_announced, plan);
        Ok(())
    }

    /// Returns the origin to give to the copy of a directory. `None`: it keeps its own.
    fn origin_for(&self, dir: &EntryDiff) -> Option<DirOrigin> {
        let Some(EntryInfo::Dir(new)) = &dir.new else {
            return None;
        };
        let is_rollback = matches!(self.job.mode, ApplyMode::Rollback(_));
        let is_marker = dir.old.as_ref().and_then(origin_of) == Some(DirOrigin::Marker);
        let is_empty = new.stats.visible_entries() == 0 && new.stats.junctions == 0;
        match new.origin()? {
            // The top of a copy may be a bucket, and must not be pruned.
            DirOrigin::Implicit if dir.path.is_root() && !is_rollback => None,
            // S3 shows the key of both, and deleting the marker would prune the directory.
            DirOrigin::Plain if is_marker && is_empty => None,
            origin => Some(origin),
        }
    }

    fn plan_policy(&self, dir: &EntryDiff, is_announced: bool, plan: &mut DirPlan) {
        let wanted = own_policy(dir.new.as_ref());
        let present = own_policy(dir.old.as_ref());
        if wanted != present && self.job.copies_policy(&dir.path) {
            plan.policies.push(PlannedPolicy {
                dir: dir.path.clone(),
                change: (!is_announced).then_some(SyncChange::Update),
                wanted,
                present,
            });
        }
    }

    /// Sets policies. One with a redundancy or a compression is sent alone, because the target may
    /// reject that, and with it the entire request.
    pub(super) async fn send_policies(&self, policies: Vec<PlannedPolicy>) -> Result<()> {
        let mut ops = Vec::new();
        for PlannedPolicy {
            dir,
            change,
            wanted,
            present,
        } in policies
        {
            let path = self.job.target.path(&dir)?;
            let has_storage = wanted.sets_storage() || present.sets_storage();
            if !has_storage || self.job.options.dry_run || self.is_in_failed_dir(&dir) {
                let op = Op::SetPolicy {
                    path,
                    set: Box::new(wanted),
                    reset: true,
                };
                ops.push(PlannedOp::new(&dir, change, op));
                continue;
            }
            let fs = self.tree.writer.client.fs();
            match (fs.copy_policy(&path, wanted, present).await, change) {
                (Ok(true), None) => {}
                (Ok(true), Some(change)) => {
                    self.announce(change, &dir);
                    self.count(change);
                }
                (Ok(false), _) => self.tally.report.lock().changes.not_kept.policies += 1,
                (Err(error), _) => self.fail(error)?,
            }
        }
        self.send(ops).await
    }

    /// Sends operations on parents before those on their children. The order within a request does
    /// not suffice, because the two may be in different shards. Nothing is written to a directory
    /// whose operation fails, because it may be open to the wrong users.
    pub(super) async fn send_top_down(&self, ops: Vec<PlannedOp>) -> Result<()> {
        for level in by_depth(ops).into_values() {
            for (dir, error) in self.try_send(level).await? {
                self.fail_dir(&dir, error)?;
            }
        }
        Ok(())
    }

    /// Sends operations on children before those on their parents.
    pub(super) async fn send_bottom_up(&self, ops: Vec<PlannedOp>) -> Result<()> {
        for level in by_depth(ops).into_values().rev() {
            self.send(level).await?;
        }
        Ok(())
    }
}

fn by_depth(ops: Vec<PlannedOp>) -> BTreeMap<usize, Vec<PlannedOp>> {
    let mut levels = BTreeMap::<_, Vec<_>>::new();
    for planned in ops {
        levels
            .entry(planned.path.depth())
            .or_default()
            .push(planned);
    }
    levels
}

/// Returns the permission bits by which a change may give other users new rights. With another ACL, any
/// of them may.
fn widened_bits(changes: &AttrChanges, old: &Attrs) -> u16 {
    let granted = if changes.acls.is_some() { 0 } else { old.mode };
    changes.mode.set & !granted & SHARED_RIGHTS
}
