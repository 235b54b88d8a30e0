//! What a sync reports while it runs, and at its end.

use crate::transfer::progress::{NoProgress, Progress};
use crate::transfer::report::{GetReport, NotKept, PutReport, TreeReport};
use dfs_core::error::{Code, Error, Reason};
use parking_lot::Mutex;

/// The result of a sync; of a dry run, what it would be. Each conflict and failure that it counts
/// was passed to [`Progress::failed`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncReport {
    /// Files, links and special files that were written.
    pub copied: u64,
    /// Files, links and special files that needed no change.
    pub unchanged: u64,
    /// Entries that were removed, including directories.
    pub deleted: u64,
    /// Entries that were left alone because they changed during the sync, or are a directory on
    /// only one side.
    pub conflicts: u64,
    /// Bytes of content that were sent from the source to the target. 0 in a dry run.
    pub sent_bytes: u64,
    /// Entries, including directories, of which only the attributes were changed.
    pub updated: u64,
    /// Directories that were created.
    pub created_dirs: u64,
    /// Entries that failed for any other reason than a conflict.
    pub failed: u64,
    /// What was left out, and what the entries that were written lack.
    pub not_kept: NotKept,
}

/// A change of one entry of the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncChange {
    /// A file, link or special file is written.
    Copy,
    /// A directory is created.
    Mkdir,
    /// Only attributes change.
    Update,
    /// The entry is removed.
    Delete,
}

/// Receives the progress of a sync.
pub trait SyncProgress: Progress {
    /// Announces a change before it is made. `path` is below the root, which itself is `.`.
    fn planned(&self, _change: SyncChange, _path: &str) {}
}

impl SyncProgress for NoProgress {}

/// Counts the results of a sync, including the failures that uploads and downloads report.
pub(super) struct Tally<'a> {
    pub(super) progress: &'a dyn SyncProgress,
    pub(super) report: Mutex<SyncReport>,
    /// `Some` if the sync is of one file, whose failure is returned instead of being reported.
    pub(super) sole_failure: Option<Mutex<Option<Error>>>,
}

impl SyncReport {
    /// Counts a change that was made.
    pub fn count(&mut self, change: SyncChange, not_kept: NotKept) {
        self.not_kept += not_kept;
        match change {
            SyncChange::Copy => self.copied += 1,
            SyncChange::Mkdir => self.created_dirs += 1,
            SyncChange::Update => self.updated += 1,
            SyncChange::Delete => self.deleted += 1,
        }
    }

    /// Counts an entry as a conflict or as failed, and returns the error to report.
    pub fn count_failure(&mut self, error: Error) -> Error {
        let error = reword(error);
        match error.code {
            Code::Conflict => self.conflicts += 1,
            _ => self.failed += 1,
        }
        error
    }

    /// Counts the files that an upload or a download has written.
    pub(crate) fn add_copies(&mut self, tree: &TreeReport) {
        self.copied += tree.files + tree.symlinks + tree.special_files;
        self.sent_bytes += tree.transferred_bytes;
        self.not_kept += tree.not_kept;
    }
}

impl Progress for Tally<'_> {
    fn advance(&self, bytes: u64) {
        self.progress.advance(bytes);
    }

    fn put(&self, report: &PutReport) {
        self.progress.put(report);
    }

    fn got(&self, report: &GetReport) {
        self.progress.got(report);
    }

    fn failed(&self, error: &Error) {
        let error = self.report.lock().count_failure(error.clone());
        match &self.sole_failure {
            Some(failure) => *failure.lock() = Some(error),
            None => self.progress.failed(&error),
        }
    }

    fn warn(&self, text: &str) {
        self.progress.warn(text);
    }

    fn note(&self, text: &str) {
        self.progress.note(text);
    }
}

/// Returns whether a conditional change has failed because of another writer.
pub(crate) fn is_concurrent_change(error: &Error) -> bool {
    matches!(error.code, Code::Exists | Code::NotEmpty)
        || error.current_etag().is_some()
        || error.is(Reason::ExpectedFileGone)
        || error.is(Reason::DirReplaced)
        || error.is(Reason::IsDir)
}

/// Words a condition that has failed as a conflict, without the hints that suit `put` and `get`.
fn reword(error: Error) -> Error {
    if !is_concurrent_change(&error) {
        return error;
    }
    let Error {
        code,
        message,
        hint,
        ..
    } = left_alone();
    Error {
        code,
        message,
        hint,
        ..error
    }
}

/// Returns the conflict of an entry that another writer has changed.
pub(super) fn left_alone() -> Error {
    Error::new(
        Code::Conflict,
        "it changed during the sync, and was left alone",
    )
    .hint("another sync would discard that change")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflict_loses_the_hint_for_a_put() {
        let error = reword(Reason::ExpectedFileGone.at("/f"));
        assert_eq!(error.code, Code::Conflict);
        assert!(error.hint.unwrap().contains("another sync"));
    }
}
