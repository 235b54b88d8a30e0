//! Reads a directory or a history of the previous backup in step with that in the cluster.

use crate::format::{BackupEntry, BlobRef, Rank, decode_versions};
use crate::repository::BlobReader;
use dfs_core::error::{Code, Result};
use dfs_core::types::{FileVersion, Kind, Name};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use std::collections::VecDeque;

/// A cursor in a listing. It holds one decoded part at a time.
pub(super) struct PreviousListing {
    parts: BoxStream<'static, Result<Vec<BackupEntry>>>,
    entries: VecDeque<BackupEntry>,
}

impl PreviousListing {
    /// Starts at the first entry of `dir`. The listing is empty unless that is a directory.
    pub(super) fn new(reader: &BlobReader, dir: Option<&BackupEntry>) -> PreviousListing {
        let parts = match dir {
            Some(dir) if dir.kind == Kind::Dir => reader.entries(dir).fuse().boxed(),
            _ => stream::empty().boxed(),
        };
        let entries = VecDeque::new();
        PreviousListing { parts, entries }
    }

    /// Returns the entry at a [position](BackupEntry::position). Those of consecutive calls must ascend.
    pub(super) async fn take(&mut self, position: (&Name, Rank)) -> Result<Option<BackupEntry>> {
        loop {
            match self.entries.front() {
                Some(entry) if entry.position() > position => return Ok(None),
                Some(entry) if entry.position() == position => return Ok(self.entries.pop_front()),
                Some(_) => drop(self.entries.pop_front()),
                None => match self.parts.next().await {
                    // The entries of a lost part count as new, and are stored again.
                    Some(Err(error)) if error.code == Code::Corrupt => {}
                    Some(part) => self.entries = part?.into(),
                    None => return Ok(None),
                },
            }
        }
    }
}

/// A cursor in the old versions of a name. It holds one decoded part at a time.
pub(super) struct PreviousHistory<'a> {
    reader: &'a BlobReader,
    /// The version that was the latest, whose slices the next backup can recognize.
    latest: Option<&'a BackupEntry>,
    parts: &'a [BlobRef],
    before: FileVersion,
    versions: VecDeque<BackupEntry>,
}

impl<'a> PreviousHistory<'a> {
    pub(super) fn new(reader: &'a BlobReader, latest: Option<&'a BackupEntry>) -> Self {
        PreviousHistory {
            reader,
            latest,
            parts: latest.map_or(&[], BackupEntry::history),
            before: FileVersion(u64::MAX),
            versions: VecDeque::new(),
        }
    }

    /// Returns the version with this number. Those of consecutive calls must descend.
    pub(super) async fn take(&mut self, number: FileVersion) -> Result<Option<BackupEntry>> {
        let number_of = |entry: &BackupEntry| entry.version.as_ref().map(|it| it.id.version);
        if let Some(latest) = self.latest.filter(|it| number_of(it) == Some(number)) {
            return Ok(Some(latest.clone()));
        }
        loop {
            match self.versions.front().and_then(number_of) {
                Some(next) if next < number => return Ok(None),
                Some(next) if next == number => return Ok(self.versions.pop_front()),
                Some(_) => drop(self.versions.pop_front()),
                None => {
                    let Some(part) = self.parts.split_off_first() else {
                        return Ok(None);
                    };
                    let bytes = self.reader.read(*part).await;
                    match bytes.and_then(|bytes| decode_versions(&bytes, &mut self.before)) {
                        Err(error) if error.code == Code::Corrupt => {}
                        versions => self.versions = versions?.into(),
                    }
                }
            }
        }
    }
}
