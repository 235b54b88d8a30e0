//! Progress callbacks for transfers. The command line implements them with progress bars.

use crate::transfer::report::{GetReport, PutReport, TreeChange, TreeReport};
use dfs_core::error::Error;

/// Receives the progress of a transfer. The methods are called often, from the transfer's task, and
/// must not block. Each does nothing by default.
pub trait Progress: Send + Sync {
    /// Returns whether the expected total is worth a separate walk of a local tree.
    fn shows_total(&self) -> bool {
        false
    }
    /// Adds files and bytes to the expected total. The total grows while a tree is walked; a pipe
    /// announces nothing.
    fn expect(&self, _files: u64, _bytes: u64) {}
    /// Adds bytes of content that were sent, fetched, or found to be present already.
    fn advance(&self, _bytes: u64) {}
    /// Announces a change of a tree before it is made. `path` is below the root, which itself is `.`.
    /// A root that is no directory has the full name of its target.
    fn planned(&self, _change: TreeChange, _path: &str) {}
    /// Like [`planned`](Self::planned), for a rename.
    fn planned_rename(&self, _from: &str, to: &str) {
        self.planned(TreeChange::Rename, to);
    }
    /// Reports that one file was committed.
    fn put(&self, _report: &PutReport) {}
    /// Reports that one file was downloaded completely.
    fn got(&self, _report: &GetReport) {}
    /// Reports that one item of a tree failed; the transfer continues. The error names the path.
    fn failed(&self, _error: &Error) {}
    /// Reports what the copy of a tree has done, before it fails because its target is full.
    fn stopped(&self, _report: &TreeReport) {}
    /// Reports an informational event, such as a resumed download. The CLI prints it to stderr with
    /// `-v`.
    fn note(&self, _text: &str) {}
    /// Reports something that the user must know, but that is no failure. The CLI prints it unless `-q`.
    fn warn(&self, text: &str) {
        self.note(text);
    }
}

/// A [`Progress`] that ignores all events.
pub struct NoProgress;

impl Progress for NoProgress {}
