//! LOOKUP of `.` and `..`, with which the kernel resolves the file handles of an exported mount.

use super::state::Namespace;
use crate::errno::{self, Result};
use crate::inodes::LookedUp;
use crate::kernel::{Entry, Pid};
use dfs_client::types::FileId;
use fuser::Errno;

impl Namespace {
    /// Returns whether the NFS server may export the mount.
    pub fn is_exported(&self) -> bool {
        self.inodes.export.is_some()
    }

    /// Returns whether a thread belongs to the server that exports the mount.
    pub fn is_nfsd(&self, thread: Option<Pid>) -> bool {
        (self.inodes.export.as_ref()).is_some_and(|export| export.is_nfsd(thread))
    }

    /// Looks up an inode that the kernel has forgotten, or has never known.
    pub(super) async fn lookup_self(&self, inode: u64) -> Result<Entry> {
        let held = self.inodes.enter_handle(inode).await;
        let _held = held.map_err(|error| errno::report("lookup", &error))?;
        self.entry_by_id(self.inodes.file_id(inode)).await
    }

    /// Looks up the directory that has an inode. That of the mounted directory is never shown.
    pub(super) async fn lookup_parent(&self, inode: u64) -> Result<Entry> {
        let id = self.inodes.file_id(inode);
        // This moves the inode if another client has moved its file.
        let known = self.inodes.stat(id).await;
        known.map_err(|error| errno::report("lookup", &error))?;
        let parent = self.inodes.place(id).map_or(id, |(parent, _)| parent);
        let _held = self.inodes.hold(self.inodes.inode_of(parent));
        self.entry_by_id(parent).await
    }

    async fn entry_by_id(&self, id: FileId) -> Result<Entry> {
        let known = self.inodes.stat(id).await;
        let known = known.map_err(|error| errno::report("lookup", &error))?;
        let entry_ttl = known.ttl;
        let found = LookedUp { known, entry_ttl };
        if id == self.inodes.root {
            return Ok(self.inodes.root_entry(&found));
        }
        let (dir, name) = self.inodes.place(id).ok_or(Errno::ESTALE)?;
        Ok(self.entry(dir, &name, found).await)
    }
}
