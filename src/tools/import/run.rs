//! What all steps of an import share, and how they count their results.

use crate::source::Source;
use dfs_client::types::{DfsPath, Timestamp, Uid, WallTime};
use dfs_client::{Client, Code, Error, MemoryShare, Pacer, Reason, Result, as_conflict, ends_tree};
use dfs_client::{Progress, SyncOptions, TreeChange, TreeReport};
use parking_lot::Mutex;
use std::sync::Arc;

/// Objects in flight for each job. A job of any other sync is a whole batch of small files.
const OBJECTS_PER_JOB: usize = 4;

/// The result of an import; of a dry run, what it would be.
#[derive(Clone, Debug, Default)]
pub struct ImportReport {
    /// What every sync counts. Its directories are the keys that end in `/`.
    pub sync: TreeReport,
    /// Copied objects of which only the length could be verified. 0 in a dry run.
    pub unverified: u64,
    /// Keys that a tree cannot hold. They also count as failed.
    pub invalid_keys: u64,
    /// Copied objects that have a retention or a legal hold in the source. 0 in a dry run.
    pub locks_not_copied: u64,
}

/// One import. Its methods are in the files of their steps.
pub(crate) struct Run<'a> {
    pub(crate) client: &'a Client,
    pub(crate) source: Arc<Source>,
    pub(crate) target: &'a DfsPath,
    pub(crate) options: &'a SyncOptions,
    pub(crate) progress: &'a dyn Progress,
    /// When it started, by the cluster's clock. `None`: a dry run has found no target.
    pub(crate) started: Option<WallTime>,
    /// The users to whom the target may belong, and whose earlier copies are believed.
    pub(crate) trusted: Vec<Uid>,
    /// Limits the rate of reads from the source.
    pub(crate) pacer: Arc<Pacer>,
    /// Bounds the ranges that have been requested, and are in no chunk yet.
    pub(crate) memory: MemoryShare,
    pub(crate) report: Mutex<ImportReport>,
}

impl Run<'_> {
    pub(crate) fn objects_in_flight(&self) -> usize {
        self.options.jobs.max(1) * OBJECTS_PER_JOB
    }

    /// Announces a change, makes it unless this is a dry run, and counts it.
    pub(crate) async fn change<T>(
        &self,
        change: TreeChange,
        key: &str,
        make: impl Future<Output = Result<T>>,
    ) -> Result<()> {
        self.progress.planned(change, key);
        if !self.options.dry_run {
            make.await?;
        }
        self.report.lock().sync.count_change(change);
        Ok(())
    }

    /// Reports and counts the failure of one key. Returns an error that all others would get too.
    pub(crate) fn fail(&self, error: Error) -> Result<()> {
        if ends_tree(&error) || error.code == Code::NoSpace {
            return Err(error);
        }
        let error = as_conflict(error);
        self.report.lock().sync.count_failure(&error);
        self.progress.failed(&error);
        Ok(())
    }

    /// Returns an error that is reported as a concurrent change, unless `time` precedes the import.
    /// A condition on the ETag covers only the time since the stat.
    pub(crate) fn ensure_before_start(&self, path: &DfsPath, time: Timestamp) -> Result<()> {
        if Some(time.wall_time()) > self.started {
            return Err(Reason::ExpectedFileGone.at(path));
        }
        Ok(())
    }
}
