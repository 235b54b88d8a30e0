//! Reads a directory of the previous backup in step with its listing in the cluster.

use crate::format::BackupEntry;
use crate::repository::BlobReader;
use dfs_core::error::{Code, Result};
use dfs_core::types::{Kind, Name};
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

    /// Returns the entry with this name. The names of consecutive calls must ascend.
    pub(super) async fn take(&mut self, name: &Name) -> Result<Option<BackupEntry>> {
        loop {
            match self.entries.front() {
                Some(entry) if entry.name > *name => return Ok(None),
                Some(entry) if entry.name == *name => return Ok(self.entries.pop_front()),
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
