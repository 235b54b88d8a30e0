//! Creates, updates and finishes the directories of a cluster.
//!
//! Until its entries are done, a directory stays writable, lacks its time, and gives other users no
//! new rights, because it may still have private entries or lack its policy. If its owner changes, it
//! is the caller's meanwhile: the old owner must not read the new entries, nor the new one the old.

use crate::api::options::OpIds;
use crate::transfer::report::TreeChange;
use crate::transfer::restore::RestoreContent;
use crate::tree::attrs::{OWNER_RIGHTS, SHARED_RIGHTS, widened_bits};
use crate::tree::directory::{Directory, OpenDir};
use crate::tree::entry::TreeEntry;
use crate::tree::keep::{Property, Verb};
use crate::tree::plan::{Comparison, Removals};
use crate::tree::settings::{SettingsPlan, Step};
use crate::tree::target::cluster::{ClusterTarget, SINGLE_REQUESTS_MAX};
use crate::tree::target::markers::{delete_marker, put_marker};
use crate::upload::options::Overwrite;
use crate::upload::write::target::in_dir;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{Attrs, DfsPath, DirOrigin, DirTag, DirVersion, Precondition, SET_ID_BITS};
use dfs_proto::{AttrChanges, Effect, EntryInfo, ModeChange, ObjectStep, Op, OpOutput};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most new directories whose tags are recorded: about 35 MiB.
const NEW_DIRS_MAX: usize = 1 << 20;

impl ClusterTarget<'_> {
    pub(super) async fn enter_dirs(&self, dirs: &[Arc<OpenDir>]) -> Result<()> {
        self.check_parents(dirs).await?;
        let mut senders = Vec::new();
        let mut ops = Vec::new();
        for dir in dirs {
            dir.state.lock().id = dir.pair.target_dir().map(|it| it.attrs.id);
            if dir.pair.source_dir().is_some()
                && !dir.is_skipped()
                && let Some(op) = self.plan_dir(dir)?
            {
                senders.push(dir);
                ops.push(op);
            }
        }
        let mut results = self.send_steps("mkdir", ops.clone()).await?;
        while !senders.is_empty() {
            let mut merged = Vec::new();
            let mut failed = Vec::new();
            for ((dir, op), result) in senders.drain(..).zip(ops.drain(..)).zip(results) {
                match result {
                    Ok(done) if dir.pair.target_dir().is_none() => {
                        dir.state.lock().id = Some(done.etag.id);
                        self.tally.count(TreeChange::Mkdir);
                    }
                    Ok(_) => {}
                    Err(error) if self.may_merge(&error) => merged.push(&***dir),
                    Err(error) => failed.push((dir, op, error)),
                }
            }
            // A parent may have been read-only until now.
            let may_retry = self.merge_into(merged).await?;
            for (dir, op, error) in failed {
                if may_retry {
                    senders.push(dir);
                    ops.push(op);
                } else if dir.pair.target_dir().is_none() {
                    self.tally.fail_dir(dir, self.reword(error))?;
                } else {
                    self.tally.fail_dir(dir, error)?;
                }
            }
            results = self.writer.send_unnamed(ops.clone()).await?;
        }
        let dirs = Vec::from_iter(dirs.iter().map(|dir| &***dir));
        self.apply_settings(&dirs, |it| &mut it.first).await
    }

    /// Fails each existing directory that is not in the one that the run has entered. It was found by its
    /// path, so it may be in a substitute, which lacks the restrictions of that parent.
    async fn check_parents(&self, dirs: &[Arc<OpenDir>]) -> Result<()> {
        // A rollback compares the ids with those in its base.
        if self.rules.keep.verb == Verb::Rollback {
            return Ok(());
        }
        let mut checked = Vec::new();
        let mut ops = Vec::new();
        for dir in dirs.iter().filter(|dir| dir.pair.source_dir().is_some()) {
            if let Some((found, parent)) = dir.pair.target_dir().zip(self.dir_id(&dir.parent)) {
                let check = Op::Check {
                    path: self.tree.path(&dir.pair.path)?,
                    precondition: Precondition::Is(found.attrs.id),
                    posix: None,
                };
                checked.push(dir);
                ops.push(in_dir(check, Some(parent)));
            }
        }
        for (dir, result) in checked
            .into_iter()
            .zip(self.writer.send_unnamed(ops).await?)
        {
            if let Err(error) = result {
                self.tally.fail_dir(dir, error)?;
            }
        }
        Ok(())
    }

    /// Returns the operation that starts a directory, if it needs one, and stores those that finish it.
    fn plan_dir(&self, dir: &Directory) -> Result<Option<Op>> {
        let path = self.tree.path(&dir.pair.path)?;
        let parent = self.dir_id(&dir.parent);
        let old = dir.pair.target_dir();
        let mut state = dir.state.lock();
        if !state.is_adopted {
            return Ok(None);
        }
        let mut wanted = state.attrs.wanted.changes.clone();
        let is_own = old.is_none_or(|old| self.mapper.controls(&old.attrs));
        let rights = self.mapper.missing_rights(wanted.mode.set);
        let rights = if is_own { rights } else { 0 };
        let mut last = AttrChanges {
            mode: ModeChange {
                clear: rights,
                set: 0,
            },
            mtime: wanted.mtime.take(),
            ..AttrChanges::default()
        };
        let has_settings = !state.settings.is_empty();
        let is_clone = dir.pair.path.is_root() && self.rules.keep.verb == Verb::Clone;
        if old.is_none() && (self.rules.keep.archive || has_settings) || is_clone {
            // Set the entire mode again, because a new directory inherits the set-group-id bit.
            last.mode = wanted.mode;
        }
        if is_clone {
            // No other user may swap a directory of the unfinished copy for one of their own.
            last.uid = wanted.uid.replace(self.mapper.caller);
        }
        if is_clone || has_settings && old.is_none() {
            wanted.mode.set &= !SHARED_RIGHTS;
        }
        let origin = self.origin_for(dir).filter(|_| is_own);
        let old_origin = old.and_then(origin_of);
        let mut changes = state.attrs.lacking.clone();
        changes.mtime = None;
        // A new time would make it plain, and a Deny may forbid deleting its marker afterwards.
        if [origin, old_origin] == [Some(DirOrigin::Implicit); 2]
            && self.rules.removals == Removals::Never
            && changes == AttrChanges::default()
            && rights == 0
        {
            return Ok(None);
        }
        let is_marker = old_origin == Some(DirOrigin::Marker);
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
        let first = if let Some(old) = old {
            if is_clone {
                changes.mode = wanted.mode;
                changes.uid = wanted.uid.filter(|uid| *uid != old.attrs.uid);
            }
            if changes_marker || origin.is_some() && old_origin == Some(DirOrigin::Implicit) {
                // A new time makes an implicit directory plain: now, so that it is not pruned while
                // its entries are replaced, and again when `last` follows the deletion of a marker.
                changes.mtime = Some(self.tree.client.env().clock.wall().into());
            }
            let has_changes = changes != AttrChanges::default();
            let widened = widened_bits(changes.mode.set, &changes, &old.attrs);
            if changes.uid.is_some_and(|uid| uid != self.mapper.caller) {
                last.uid = changes.uid.replace(self.mapper.caller);
                last.mode = wanted.mode;
                state.awaits_owner = true;
            }
            last.mode.set |= widened;
            state.widened = widened;
            changes.mode.set = changes.mode.set & !widened | rights;
            state.is_touched |= has_changes || self.rules.checks_dir_ids();
            has_changes.then(|| self.set_attrs_op(&dir.pair, changes))
        } else {
            wanted.mode.set |= rights;
            let mkdir = Op::Mkdir {
                path: path.clone(),
                parents: false,
                attrs: wanted,
                posix: None,
            };
            Some(Ok(in_dir(mkdir, parent)))
        };
        if is_own {
            let last = (last != AttrChanges::default()).then(|| set_attrs(path, last));
            state.last_ops = [before_last, last, after_last]
                .into_iter()
                .flatten()
                .collect();
        }
        first.transpose()
    }

    /// Returns the origin to give to the copy of a directory. `None`: it keeps its own.
    fn origin_for(&self, dir: &Directory) -> Option<DirOrigin> {
        let source = dir.pair.source();
        let origin = origin_of(source).filter(|_| self.rules.keep.keeps(Property::DirOrigin))?;
        let is_marker = dir.pair.target_dir().and_then(origin_of) == Some(DirOrigin::Marker);
        let stats = source.dir().map(|it| it.stats);
        let is_empty = stats.is_some_and(|it| it.visible_entries() == 0 && it.junctions == 0);
        let is_rollback = self.rules.keep.verb == Verb::Rollback;
        match origin {
            // The top of a copy may be a bucket, and must not be pruned.
            DirOrigin::Implicit if dir.pair.path.is_root() && !is_rollback => None,
            _ if is_marker && self.rules.removals == Removals::Never => None,
            // S3 shows the key of both, and deleting the marker would prune the directory.
            DirOrigin::Plain if is_marker && is_empty => None,
            origin => Some(origin),
        }
    }

    /// Returns whether a directory that could not be created exists, and may be used.
    fn may_merge(&self, error: &Error) -> bool {
        !self.rules.checks_dir_ids() && (error.is(Reason::DirExists) || error.is(Reason::IsRoot))
    }

    fn reword(&self, error: Error) -> Error {
        let is_file = error.current_etag().is_some() || error.is(Reason::NameTaken);
        if !is_file || self.rules.comparison != Comparison::None {
            return error;
        }
        Error::new(
            Code::Conflict,
            "it is a file, but the source is a directory",
        )
        .at(error.path.unwrap_or_default())
        .hint("remove it first, or choose another name")
    }

    /// Uses directories that the run has not seen. They keep their attributes, unless the command
    /// overwrites or resumes. Returns whether it has changed any of them.
    async fn merge_into(&self, dirs: Vec<&Directory>) -> Result<bool> {
        let may_change = self.is_resuming || self.writer.options.overwrite == Overwrite::Current;
        let mut paths = Vec::new();
        let mut wanted = Vec::new();
        for dir in dirs {
            let mut state = dir.state.lock();
            let mut attrs = state.attrs.wanted.changes.clone();
            state.is_adopted = false;
            state.last_ops.clear();
            if !self.rules.keep.archive {
                // A shared directory keeps its set-group-id bit.
                attrs.mode.clear &= !SET_ID_BITS;
            }
            if may_change {
                let path = self.tree.path(&dir.pair.path)?;
                state.last_ops.push(set_attrs(path, attrs.clone()));
                paths.push(dir.pair.path.clone());
                wanted.push(attrs);
            }
        }
        if paths.is_empty() {
            return Ok(false);
        }
        let mut ops = Vec::new();
        let found = self.tree.find_all(&paths).await?;
        for ((relative, wanted), found) in paths.iter().zip(wanted).zip(found) {
            if let Ok(Some(EntryInfo::Dir(dir))) = found
                && let Some(changes) = self.while_merging(&wanted, &dir.attrs)
            {
                ops.push(set_attrs(self.tree.path(relative)?, changes));
            }
        }
        // If one fails, the entries or the last operation of its directory report that.
        let results = self.writer.send_unnamed(ops).await?;
        Ok(results.iter().any(Result::is_ok))
    }

    /// Returns the change that an existing directory needs before it gets new entries: it loses the
    /// rights that `wanted` takes away, and is no longer read-only from an earlier copy.
    fn while_merging(&self, wanted: &AttrChanges, old: &Attrs) -> Option<AttrChanges> {
        let mut changes = AttrChanges::default();
        if wanted.uid.is_some_and(|uid| uid != old.uid) && old.uid != self.mapper.caller {
            changes.uid = Some(self.mapper.caller);
        }
        let has_same_group = wanted.gid.is_none_or(|gid| gid == old.gid);
        let kept = if has_same_group { wanted.mode.set } else { 0 };
        changes.mode.clear = old.mode & !kept & SHARED_RIGHTS;
        if self.mapper.missing_rights(wanted.mode.set) != 0 {
            changes.mode.set = OWNER_RIGHTS & !old.mode;
        }
        (changes != AttrChanges::default()).then_some(changes)
    }

    /// Applies one stage of the settings of each directory, and reports those that the target rejects.
    async fn apply_settings(
        &self,
        dirs: &[&Directory],
        stage: fn(&mut SettingsPlan) -> &mut Vec<Step>,
    ) -> Result<()> {
        let mut pending = Vec::new();
        for dir in dirs.iter().filter(|dir| !dir.is_skipped()) {
            let mut state = dir.state.lock();
            let steps = std::mem::take(stage(&mut state.settings));
            let Some(id) = state.id.filter(|_| !steps.is_empty()) else {
                continue;
            };
            let apply = async move {
                let path = self.tree.path(&dir.pair.path)?;
                let fs = self.tree.client.fs();
                match fs
                    .apply_settings(&path, id, &steps, &self.mapper.owners)
                    .await
                {
                    Ok(applied) => {
                        let lacks = applied.not_kept.iter().map(|it| (it.0, it.1.as_str()));
                        self.tally.warn_of_settings(path.as_str(), lacks);
                        if applied.stays_closed {
                            self.close(dir, &path).await?;
                        }
                        Ok(())
                    }
                    Err(error) => {
                        dir.state.lock().close();
                        self.tally.report_failure(error.at(&path))
                    }
                }
            };
            pending.push(apply.boxed());
        }
        let applied = stream::iter(pending).buffer_unordered(SINGLE_REQUESTS_MAX);
        applied.boxed().try_collect().await
    }

    /// Keeps other users out of a directory that lacks a restriction of its source.
    async fn close(&self, dir: &Directory, path: &DfsPath) -> Result<()> {
        let mut attrs = AttrChanges::default();
        attrs.mode.clear = SHARED_RIGHTS;
        dir.state.lock().close();
        let close = with_id(set_attrs(path.clone(), attrs), dir);
        match self.writer.send_unnamed(vec![close]).await?.remove(0) {
            Ok(_) => self.tally.report_closed(path.as_str()),
            Err(error) => self.tally.fail_dir(dir, error),
        }
    }

    pub(super) async fn finish_dirs(&self, dirs: &[Directory]) -> Result<()> {
        // The last settings of a directory may forbid changes below it.
        let has_settings = dirs
            .iter()
            .any(|it| !it.state.lock().settings.last.is_empty());
        let mut levels = BTreeMap::<_, Vec<_>>::new();
        for dir in dirs {
            let depth = has_settings.then(|| Reverse(dir.pair.path.depth()));
            levels.entry(depth).or_default().push(dir);
        }
        for level in levels.into_values() {
            self.apply_settings(&level, |it| &mut it.last).await?;
            self.send_last_ops(&level).await?;
        }
        self.record_new_dirs(dirs);
        Ok(())
    }

    /// Records the tag that each new directory has if the counted changes are its only ones.
    fn record_new_dirs(&self, dirs: &[Directory]) {
        let Some(mut tags) = self.new_dirs.map(|it| it.lock()) else {
            return;
        };
        for dir in dirs.iter().filter(|it| it.pair.target_dir().is_none()) {
            let state = dir.state.lock();
            if let Some(id) = state.id.filter(|_| tags.len() < NEW_DIRS_MAX) {
                let version = DirVersion(DirVersion::first(id).0 + state.changes);
                tags.insert(DirTag { id, version });
            }
        }
    }

    async fn send_last_ops(&self, dirs: &[&Directory]) -> Result<()> {
        // The order within a request does not suffice across shards, and a directory may lose its
        // search permission, or be pruned with its last child.
        let is_restrictive = |dir: &&Directory| {
            let mode = dir.state.lock().attrs.wanted.changes.mode.set;
            self.mapper.missing_rights(mode) != 0
        };
        let has_order = self.rules.checks_dir_ids() || dirs.iter().any(is_restrictive);
        let mut rounds = BTreeMap::<_, Vec<(&Directory, Op)>>::new();
        for &dir in dirs {
            let mut state = dir.state.lock();
            let mut ops = std::mem::take(&mut state.last_ops);
            ops.retain(|_| state.is_touched);
            let mut withheld = if state.is_closed { SHARED_RIGHTS } else { 0 };
            let withholds_owner = state.has_stale_entry && state.awaits_owner;
            if withholds_owner || state.has_stale_entry && state.widened != 0 {
                withheld |= state.widened;
                self.tally.warn_of_stale_entry(dir);
            }
            for op in &mut ops {
                if let Op::SetAttrs { attrs, .. } = op {
                    attrs.mode.set &= !withheld;
                    attrs.uid.take_if(|_| withholds_owner);
                }
            }
            // A later run may add the entries that have failed, and must then set the time again.
            let is_final = !state.has_failures && self.writer.options.op != OpIds::Automatic;
            drop(state);
            let depth = has_order.then(|| Reverse(dir.pair.path.depth()));
            let round = rounds.entry((depth, is_final)).or_default();
            round.extend(ops.into_iter().map(|op| (dir, with_id(op, dir))));
        }
        for ((_, is_final), round) in rounds {
            let (dirs, ops): (Vec<_>, Vec<_>) = round.into_iter().unzip();
            let results = if is_final {
                self.send_steps("finish", ops).await?
            } else {
                self.writer.send_unnamed(ops).await?
            };
            for (dir, result) in dirs.into_iter().zip(results) {
                self.record_finish(dir, result)?;
            }
        }
        Ok(())
    }

    fn record_finish(&self, dir: &Directory, result: Result<OpOutput>) -> Result<()> {
        let error = match result {
            Ok(done) => {
                dir.state.lock().changes += u64::from(done.effect == Effect::Changed);
                return Ok(());
            }
            Err(error) => error,
        };
        // Without `-a`, merging into another user's directory leaves it as it is.
        let is_merged = !dir.state.lock().is_adopted;
        if error.code == Code::Denied && is_merged && !self.rules.keep.archive {
            self.tally.progress.note(&error.to_string());
            return Ok(());
        }
        self.tally.report_failure(error)
    }
}

/// Returns how S3 shows a directory, if its tree knows that.
fn origin_of(dir: &TreeEntry) -> Option<DirOrigin> {
    match dir.as_restored().map(|entry| &entry.content) {
        Some(RestoreContent::Dir(_, origin)) => Some(*origin),
        _ => dir.dir()?.origin(),
    }
}

fn set_attrs(path: DfsPath, attrs: AttrChanges) -> Op {
    Op::SetAttrs {
        path,
        precondition: Precondition::Any,
        attrs,
        posix: None,
    }
}

/// Makes a change of attributes or of the marker conditional on the id of the directory, if that is known.
fn with_id(mut op: Op, dir: &Directory) -> Op {
    let Some(id) = dir.state.lock().id else {
        return op;
    };
    if let Op::SetAttrs { precondition, .. } = &mut op {
        *precondition = Precondition::Is(id);
    } else if let Op::Object(object) = &mut op {
        match &mut object.step {
            ObjectStep::PutDirMarker { precondition, .. } => *precondition = Precondition::Is(id),
            ObjectStep::MakeImplicit(wanted) => *wanted = Some(id),
            _ => {}
        }
    }
    op
}
