//! Finds the file of a handle whose inode the kernel has forgotten.

use super::cache::LookedUp;
use super::export::{Export, Progress};
use super::snapshots::is_in_snapshots;
use super::state::{Held, Inodes};
use crate::kernel::{Caller, Entry};
use dfs_client::types::{DfsPath, FileId};
use dfs_client::{Error, Located, Reason, Result};
use fuser::INodeNo;
use std::sync::Arc;
use std::time::Duration;

/// Paths that are tried for one handle. Each further one needs another rename to have intervened.
const HINTS_MAX: usize = 8;
/// How long a thread of the NFS server waits for a search. The server has few, so its client waits instead.
const NFSD_WAIT_MAX: Duration = Duration::from_secs(2);

impl Inodes {
    /// Puts a node id into the table, unless it is there.
    ///
    /// # Errors
    /// `StalePath` or `OpenFileLost` if it names no file below the mounted directory; `unavailable` if
    /// that is not known yet.
    pub async fn enter_handle(self: &Arc<Self>, inode: u64) -> Result<Held> {
        let id = self.file_id(inode);
        // A rename between the search and the check of its result fails an attempt. Under a stream of
        // renames most attempts fail, and the kernel reports any error to a program as ESTALE.
        let deadline = self.start() + self.search_timeout();
        loop {
            let held = self.hold(inode);
            if id == self.root || held.is_held() {
                return Ok(held);
            }
            // Local ids and aliases mean nothing once they have left the table.
            if id.0 != inode || is_in_snapshots(id) {
                return Err(Reason::StalePath.into());
            }
            let Located::At(path) = self.locate_by_hints(id).await? else {
                return Err(Reason::StalePath.into());
            };
            if let Some(_attached) = self.attach(id, &path).await? {
                return Ok(self.hold(inode));
            }
            if self.start() >= deadline {
                return Err(keeps_moving());
            }
        }
    }

    fn search_timeout(&self) -> Duration {
        if Caller::is_nfsd() {
            NFSD_WAIT_MAX
        } else {
            self.options.timeout
        }
    }

    /// Finds a file from the paths that the index and the scans have for it.
    pub(super) async fn locate_by_hints(&self, id: FileId) -> Result<Located> {
        let Some(export) = &self.export else {
            return Ok(Located::Unknown);
        };
        let wait = self.search_timeout();
        let mut tried = Vec::new();
        while tried.len() < HINTS_MAX {
            let hint = tokio::time::timeout(wait, self.next_hint(export, id, &tried)).await;
            let scanning = |_| Error::unavailable("the export is being scanned for a file handle");
            let Some(hint) = hint.map_err(scanning)? else {
                return Ok(Located::Unknown);
            };
            match self.client.fs().locate(id, &hint).await? {
                // A hint may be older than the changelog.
                Located::Unknown | Located::AncestorRemoved => tried.push(hint),
                located => return Ok(located),
            }
        }
        Err(keeps_moving())
    }

    /// Returns `None` once a scan has missed the file.
    async fn next_hint(&self, export: &Export, id: FileId, tried: &[DfsPath]) -> Option<DfsPath> {
        loop {
            let changed = export.searches.changed.notified();
            let stored = export.index.get(id).await;
            if let Some(path) = stored.filter(|path| !tried.contains(path)) {
                return Some(path);
            }
            match export.searches.poll(id, tried, self.start()) {
                Progress::Found(path) => return Some(path),
                Progress::Missing => return None,
                Progress::Pending => changed.await,
            }
        }
    }

    /// Returns the reply to a lookup that has led to the mounted directory.
    pub fn root_entry(&self, found: &LookedUp) -> Entry {
        let mut entry = self.uncounted_entry(found);
        entry.attr.ino = INodeNo::ROOT;
        // The next GETATTR has the true `st_ino`.
        entry.attr_ttl = Duration::ZERO;
        entry
    }

    /// Returns whether the NFS server uses a node id that lookups no longer return, because its file was
    /// replaced. Only ESTALE makes its clients look the name up again.
    pub fn is_stale_handle(&self, inode: u64) -> bool {
        let is_retired = |id| self.inode_of(id) != inode && !self.is_removed(id);
        Caller::is_nfsd() && is_retired(self.file_id(inode))
    }

    /// Remembers the present path of a file for its handles.
    pub(super) fn record_path(&self, id: FileId) {
        if let Some(export) = self.export.as_ref().filter(|_| !is_in_snapshots(id))
            && let Ok(path) = self.path(id)
        {
            export.index.record(id, path);
        }
    }
}

fn keeps_moving() -> Error {
    Error::unavailable("the file of a handle keeps being renamed")
}
