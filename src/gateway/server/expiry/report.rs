//! Pure: what a run has done.

use dfs_client::{Error, Result};

/// The most errors that a report keeps. The others are only counted.
const ERRORS_MAX: usize = 10;

/// What a run has done, or a dry run would do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Keys that were deleted.
    pub expired: u64,
    /// Noncurrent versions that were erased.
    pub erased_versions: u64,
    /// Delete markers that were erased.
    pub erased_markers: u64,
    /// Multipart uploads that were aborted.
    pub aborted_uploads: u64,
    /// Versions that are due, but have a retention or a legal hold.
    pub retained: u64,
    /// Versions, uploads and directories that were skipped after an error.
    pub failed: u64,
    /// The first of those errors.
    pub errors: Vec<Error>,
}

/// What has happened to one version or upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It is not due, or has changed since it was listed.
    Kept,
    Expired,
    ErasedVersion,
    ErasedMarker,
    Aborted,
    Retained,
}

/// Receives a line of text for each version, key `d/` or upload that is due.
#[derive(Clone, Copy, Default)]
pub(super) struct Observer(pub Option<fn(&str)>);

impl Observer {
    /// Returns the function that reports the outcome for one item. `name` is called only if needed.
    pub fn of(self, name: &dyn Fn() -> String) -> impl FnOnce(&Outcome) + Send + use<> {
        let target = self.0.map(|print| (print, name()));
        move |outcome: &Outcome| {
            let action = match outcome {
                Outcome::Kept => return,
                Outcome::Expired => "expire",
                Outcome::ErasedVersion => "erase",
                Outcome::ErasedMarker => "erase the marker",
                Outcome::Aborted => "abort an upload to",
                Outcome::Retained => "keep the locked",
            };
            if let Some((print, name)) = target {
                print(&format!("{action} {name}"));
            }
        }
    }
}

impl Report {
    /// Returns each count with its name.
    pub fn counts(&self) -> [(&'static str, u64); 6] {
        [
            ("expired", self.expired),
            ("erased_versions", self.erased_versions),
            ("erased_markers", self.erased_markers),
            ("aborted_uploads", self.aborted_uploads),
            ("retained", self.retained),
            ("failed", self.failed),
        ]
    }

    pub(super) fn add(&mut self, outcome: Result<Outcome>) {
        match outcome {
            Ok(Outcome::Kept) => {}
            Ok(Outcome::Expired) => self.expired += 1,
            Ok(Outcome::ErasedVersion) => self.erased_versions += 1,
            Ok(Outcome::ErasedMarker) => self.erased_markers += 1,
            Ok(Outcome::Aborted) => self.aborted_uploads += 1,
            Ok(Outcome::Retained) => self.retained += 1,
            Err(error) => {
                self.failed += 1;
                self.errors.push(error);
                self.errors.truncate(ERRORS_MAX);
            }
        }
    }
}
