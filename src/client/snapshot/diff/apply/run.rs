//! Runs a job: takes the steps of its comparison in windows, and applies each.

use crate::api::error::markers_in_the_way;
use crate::snapshot::diff::apply::applier::{Applier, ApplyTally, PlannedOp, conflict};
use crate::snapshot::diff::apply::dirs::DirPlan;
use crate::snapshot::diff::apply::job::{ApplyJob, ApplyMode, ApplyReport};
use crate::snapshot::diff::apply::transfer::ContentTransfer;
use crate::snapshot::diff::compare::{is_dir, may_be_copy};
use crate::snapshot::diff::walk::{DiffStep, DiffWalk, EntryDiff};
use crate::sync::SyncChange;
use crate::transfer::report::TreeReport;
use crate::upload::options::PutOptions;
use crate::upload::tree::writer::TreeWriter;
use crate::upload::write::writer::Writer;
use dfs_core::error::Result;
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::Precondition;
use dfs_proto::{EntryInfo, Op, Removal};
use futures::FutureExt;
use futures::future::{BoxFuture, try_join};
use parking_lot::Mutex;
use std::mem::take;

/// Steps in one window: two full requests for each of the default number of jobs.
const WINDOW_STEPS: usize = 16 * BATCH_ITEMS_MAX;

impl<'a> ApplyJob<'a> {
    /// Makes the target like the source.
    ///
    /// # Errors
    /// Only failures of the whole job. Those of single entries are passed to `progress`, and counted.
    pub(crate) fn run(self) -> BoxFuture<'a, Result<ApplyReport>> {
        Box::pin(async move {
            let tally = ApplyTally {
                progress: self.progress,
                report: Mutex::default(),
            };
            let options = PutOptions {
                archive: true,
                window_bytes: self.options.window_bytes,
                bytes_per_second: self.options.bytes_per_second,
                ..PutOptions::default()
            };
            let writer = Writer::new(&self.target.client, &options, &tally);
            let tree = TreeWriter::new(&writer);
            let transfer = match self.mode {
                ApplyMode::Mirror(base) => Some(ContentTransfer::new(&writer, self.source, base)),
                ApplyMode::Clone | ApplyMode::Rollback(_) => None,
            };
            let applier = Applier {
                job: &self,
                tally: &tally,
                tree: &tree,
                transfer: transfer.as_ref(),
                failed_dirs: Mutex::default(),
                kept_dirs: Mutex::default(),
                dir_ids: Mutex::default(),
            };
            let old = match self.mode {
                ApplyMode::Mirror(Some(base)) => &base.source,
                _ => self.present(),
            };
            let mut walk = DiffWalk::start(Some(old), self.source).await?;
            let mut plan = DirPlan::default();
            let mut steps = walk.next_steps(WINDOW_STEPS).await?;
            while !steps.is_empty() {
                let apply = applier.apply_window(steps, &mut plan).boxed();
                steps = try_join(walk.next_steps(WINDOW_STEPS), apply).await?.0;
            }
            let written = tree.finish().await?;
            let mut report = take(&mut *tally.report.lock());
            report.changes.unchanged += walk.unchanged_files;
            report.add_written(&written);
            Ok(report)
        })
    }
}

impl ApplyReport {
    fn add_written(&mut self, written: &TreeReport) {
        self.changes.add_copies(written);
        self.tree = TreeReport {
            dirs: self.tree.dirs,
            files: self.tree.files + written.files,
            symlinks: self.tree.symlinks + written.symlinks,
            special_files: self.tree.special_files + written.special_files,
            bytes: self.tree.bytes.saturating_add(written.bytes),
            failed: self.changes.failed + self.changes.conflicts,
            already_existing: 0,
            not_kept: self.changes.not_kept,
            ..*written
        };
    }
}

impl Applier<'_> {
    async fn apply_window(&self, steps: Vec<DiffStep>, plan: &mut DirPlan) -> Result<()> {
        let mut entries = Vec::new();
        let mut left_dirs = Vec::new();
        for step in steps {
            match step {
                DiffStep::Entry(entry) => entries.extend(self.admit(*entry)?),
                DiffStep::Leave(path) => left_dirs.push(path),
                DiffStep::Failed(error) => self.fail(*error)?,
            }
        }
        if matches!(self.job.mode, ApplyMode::Mirror(Some(_))) {
            entries = self.with_target_entries(entries).await?;
        }
        let mut dirs = Vec::new();
        let mut files = Vec::new();
        let mut removals = Vec::new();
        for entry in entries {
            if is_dir(entry.info()) {
                dirs.push(entry);
            } else if let (Some(EntryInfo::File(old)), None) = (&entry.old, &entry.new) {
                // A user may remove a file whose ETag is withheld.
                let by_id = Precondition::Is(old.attrs.id);
                let op = Op::Remove {
                    path: self.job.target.path(&entry.path)?,
                    what: Removal::File,
                    precondition: old.visible_etag().map_or(by_id, Precondition::Matches),
                    purge: false,
                    posix: None,
                };
                removals.push(PlannedOp::new(&entry.path, Some(SyncChange::Delete), op));
            } else {
                files.push(entry);
            }
        }
        self.plan_dirs(&dirs, plan).await?;
        let (dir_removals, last_ops) = plan.leave(&left_dirs);
        self.send_top_down(take(&mut plan.updates)).await?;
        self.send(removals).await?;
        self.send_bottom_up(dir_removals).await?;
        self.send_top_down(take(&mut plan.creations)).await?;
        self.send_policies(take(&mut plan.policies)).await?;
        for file in files.extract_if(.., |file| self.is_kept(&file.path)) {
            self.fail(markers_in_the_way().at(self.job.target.path(&file.path)?))?;
        }
        self.apply_files(files).await?;
        self.send_bottom_up(last_ops).await?;
        for dir in &left_dirs {
            self.failed_dirs.lock().remove(dir);
            self.dir_ids.lock().remove(dir);
            // The next window may start with a file of the same name.
            if Some(dir) != left_dirs.last() {
                self.kept_dirs.lock().remove(dir);
            }
        }
        Ok(())
    }

    /// Returns the entry, unless nothing can be done about it.
    fn admit(&self, mut entry: EntryDiff) -> Result<Option<EntryDiff>> {
        let path = match self.job.target.path(&entry.path) {
            Ok(path) => path,
            // The clone cannot become complete under this name.
            Err(error) if matches!(self.job.mode, ApplyMode::Clone) => return Err(error),
            Err(error) => return self.fail(error).map(|()| None),
        };
        match &entry.new {
            // The walk reports that it cannot list this directory.
            Some(EntryInfo::Dir(dir)) if !dir.is_readable() => return Ok(None),
            Some(new) if !self.tree.admits(&path, new.kind())? => entry.new = None,
            _ => {}
        }
        if let Some(new) = &entry.new
            && !self.is_in_failed_dir(&entry.path)
            && let Err(error) = self.job.mapper.check_owner(new)
        {
            if is_dir(new) {
                self.fail_dir(&entry.path, error.at(&path))?;
            } else {
                self.fail(error.at(&path))?;
            }
            return Ok(None);
        }
        // A device stays, because the user could not create it again.
        let is_removable = |old: &EntryInfo| self.job.mapper.keeps(old.kind());
        let has_work = entry.new.is_some() || entry.old.as_ref().is_some_and(is_removable);
        Ok(has_work.then_some(entry))
    }

    /// Replaces the old entries, which are those of the source's base, with those that the target has
    /// now. A file that is a copy of neither the old nor the new entry is a conflict.
    async fn with_target_entries(&self, entries: Vec<EntryDiff>) -> Result<Vec<EntryDiff>> {
        let paths = Vec::from_iter(entries.iter().map(|entry| entry.path.clone()));
        let found = self.job.target.find_all(&paths).await?;
        let mut kept = Vec::with_capacity(entries.len());
        for (mut entry, present) in entries.into_iter().zip(found) {
            let present = match present {
                // The other half of a change between file and directory deals with the other kind.
                Ok(present) => present.filter(|it| is_dir(it) == is_dir(entry.info())),
                Err(error) if is_dir(entry.info()) => {
                    self.fail_dir(&entry.path, error)?;
                    continue;
                }
                Err(error) => {
                    self.fail(error)?;
                    continue;
                }
            };
            if let Some(EntryInfo::File(present)) = &present {
                let mut sources = entry.old.iter().chain(&entry.new);
                if !sources.any(|it| matches!(it, EntryInfo::File(it) if may_be_copy(it, present)))
                {
                    self.fail(conflict().at(self.job.target.path(&entry.path)?))?;
                    continue;
                }
            }
            entry.old = present;
            if entry.old.is_some() || entry.new.is_some() {
                kept.push(entry);
            }
        }
        Ok(kept)
    }
}
