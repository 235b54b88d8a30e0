//! What the phases of a job share: sends their operations, and counts the results.

use crate::api::error::has_versions;
use crate::snapshot::diff::apply::job::{ApplyJob, ApplyReport};
use crate::snapshot::diff::apply::transfer::ContentTransfer;
use crate::snapshot::diff::tree::is_fatal;
use crate::sync::{SyncChange, SyncProgress, is_concurrent_change};
use crate::transfer::progress::Progress;
use crate::transfer::report::{NotKept, PutReport};
use crate::upload::tree::writer::TreeWriter;
use crate::upload::write::target::in_dir;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, FileId, Precondition};
use dfs_proto::{EntryInfo, Op};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// The state of a running job. An `Err` of any method ends the job; the failure of a single entry
/// is reported and counted instead.
pub(super) struct Applier<'a> {
    pub(super) job: &'a ApplyJob<'a>,
    pub(super) tally: &'a ApplyTally<'a>,
    pub(super) tree: &'a TreeWriter<'a>,
    /// `None`: content is copied by reference.
    pub(super) transfer: Option<&'a ContentTransfer<'a>>,
    /// The relative paths of the open directories that could not be created or updated.
    pub(super) failed_dirs: Mutex<BTreeSet<DfsPath>>,
    /// The relative paths of the open directories that delete markers keep from being removed.
    pub(super) kept_dirs: Mutex<BTreeSet<DfsPath>>,
    /// The ids of the open directories of the target, by relative path.
    pub(super) dir_ids: Mutex<BTreeMap<DfsPath, FileId>>,
}

/// An operation without content.
pub(super) struct PlannedOp {
    /// The relative path of its entry.
    pub(super) path: DfsPath,
    /// `None`: it is only a step of another change, and is neither announced nor counted.
    pub(super) change: Option<SyncChange>,
    pub(super) op: Op,
}

/// Counts the results of a job, including the failures that the tree writer reports.
pub(super) struct ApplyTally<'a> {
    pub(super) progress: &'a dyn SyncProgress,
    pub(super) report: Mutex<ApplyReport>,
}

impl PlannedOp {
    pub(super) fn new(path: &DfsPath, change: Option<SyncChange>, op: Op) -> PlannedOp {
        let path = path.clone();
        PlannedOp { path, change, op }
    }
}

impl Applier<'_> {
    /// Sends operations. Only those on the same entry keep their order.
    pub(super) async fn send(&self, planned: Vec<PlannedOp>) -> Result<()> {
        let failures = self.try_send(planned).await?;
        failures
            .into_iter()
            .try_for_each(|(_, error)| self.fail(error))
    }

    /// Like [`send`](Self::send), but returns the failures with their relative paths.
    pub(super) async fn try_send(
        &self,
        mut planned: Vec<PlannedOp>,
    ) -> Result<Vec<(DfsPath, Error)>> {
        let mut failures = Vec::new();
        planned.retain(|it| !self.is_in_failed_dir(&it.path));
        planned.retain(|it| it.change != Some(SyncChange::Delete) || !self.is_kept(&it.path));
        for PlannedOp { path, change, .. } in &planned {
            if let Some(change) = change {
                self.announce(*change, path);
            }
        }
        if self.job.options.dry_run {
            return Ok(failures);
        }
        let ops = Vec::from_iter(planned.iter().map(|it| self.with_ids(it)));
        let results = Box::pin(self.tree.writer.send_unnamed(ops)).await?;
        for (PlannedOp { path, change, .. }, result) in planned.into_iter().zip(results) {
            if let (Ok(done), Some(SyncChange::Mkdir)) = (&result, change) {
                self.dir_ids.lock().insert(path.clone(), done.etag.id);
            }
            match (result, change) {
                (Ok(_), Some(change)) => self.count(change),
                (Ok(_), None) => {}
                (Err(error), Some(SyncChange::Delete)) if error.code == Code::NotFound => {}
                (Err(error), Some(SyncChange::Delete)) if has_versions(&error) => {
                    self.keep_dir(&path)
                }
                (Err(error), _) => failures.push((path, error)),
            }
        }
        Ok(failures)
    }

    /// Returns the operation with conditions on the ids of directories, which a plan lacks for new
    /// ones. Without them, a user who may rename a directory could put another in its place.
    fn with_ids(&self, planned: &PlannedOp) -> Op {
        let mut op = planned.op.clone();
        if matches!(op, Op::Mkdir { .. }) {
            return in_dir(op, self.parent_id(&planned.path));
        }
        if let Op::SetAttrs { precondition, .. } = &mut op
            && *precondition == Precondition::Any
            && let Some(id) = self.dir_ids.lock().get(&planned.path)
        {
            *precondition = Precondition::Is(*id);
        }
        op
    }

    /// Returns the id of the directory that must hold an entry. `None` for the top.
    pub(super) fn parent_id(&self, path: &DfsPath) -> Option<FileId> {
        self.dir_ids.lock().get(&path.parent()?).copied()
    }

    /// Announces a change. A dry run also counts it.
    pub(super) fn announce(&self, change: SyncChange, path: &DfsPath) {
        let text = if path.is_root() {
            "."
        } else {
            &path.as_str()[1..]
        };
        self.job.progress.planned(change, text);
        if self.job.options.dry_run {
            self.count(change);
        }
    }

    pub(super) fn count(&self, change: SyncChange) {
        self.tally
            .report
            .lock()
            .changes
            .count(change, NotKept::default());
    }

    /// Counts an entry of the source that the tree writer does not write.
    pub(super) fn count_visited(&self, info: &EntryInfo) {
        let size = match info {
            EntryInfo::File(file) => file.size,
            _ => 0,
        };
        self.tally.report.lock().tree.count(info.kind(), size);
    }

    /// Reports and counts the failure of one entry.
    pub(super) fn fail(&self, error: Error) -> Result<()> {
        if is_fatal(&error) {
            return Err(error);
        }
        self.tally.failed(&error);
        Ok(())
    }

    /// Reports that a directory cannot be created or updated, and skips everything below it.
    pub(super) fn fail_dir(&self, path: &DfsPath, error: Error) -> Result<()> {
        if path.is_root() {
            return Err(error);
        }
        self.failed_dirs.lock().insert(path.clone());
        self.fail(error)
    }

    /// Leaves a directory with delete markers in place, and so its ancestors too.
    pub(super) fn keep_dir(&self, path: &DfsPath) {
        let dirs = std::iter::successors(Some(path.clone()), DfsPath::parent);
        self.kept_dirs.lock().extend(dirs);
    }

    pub(super) fn is_kept(&self, path: &DfsPath) -> bool {
        self.kept_dirs.lock().contains(path)
    }

    pub(super) fn is_in_failed_dir(&self, path: &DfsPath) -> bool {
        let failed = self.failed_dirs.lock();
        failed.iter().any(|dir| path.is_at_or_below(dir))
    }
}

impl Progress for ApplyTally<'_> {
    fn advance(&self, bytes: u64) {
        self.progress.advance(bytes);
    }

    fn put(&self, report: &PutReport) {
        self.progress.put(report);
    }

    fn failed(&self, error: &Error) {
        let mut error = error.clone();
        let is_changed = is_concurrent_change(&error) || error.is(Reason::StalePath);
        if error.is(Reason::HasSnapshots) {
            error = error.hint(
                "to keep them, move the directory out of the tree, or back in place of its new \
                 copy if it was renamed; otherwise use `dfs snapshot rm -r --all`",
            );
        } else if is_changed {
            error = conflict().at(error.path.unwrap_or_default());
        }
        match error.code {
            Code::Conflict => self.report.lock().changes.conflicts += 1,
            _ => self.report.lock().changes.failed += 1,
        }
        self.progress.failed(&error);
    }

    fn warn(&self, text: &str) {
        self.progress.warn(text);
    }

    fn note(&self, text: &str) {
        self.progress.note(text);
    }
}

/// Returns the error for an entry that another writer has changed.
pub(super) fn conflict() -> Error {
    Error::new(
        Code::Conflict,
        "it changed while the command ran, and was left alone",
    )
    .hint("stop the other writer, and run the command again")
}
