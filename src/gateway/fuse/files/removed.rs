//! Open files that another client has removed. As on a local disk, their descriptors keep working.

use std::time::Duration;

use dfs_client::{AttrChanges, Code};

use super::file::OpenFile;
use super::table::{Descriptor, Files};
use crate::kernel::Caller;

impl Files {
    /// Asks the cluster whether the file was removed.
    pub(super) async fn is_removed(&self, file: &OpenFile) -> bool {
        let opened = Box::pin(self.open_by_id(file.id.get())).await;
        opened.is_err_and(|error| error.code == Code::NotFound)
    }

    /// Records that another client has removed the file.
    pub(super) fn mark_gone(&self, file: &OpenFile) {
        file.view.lock().is_gone = true;
        self.inodes.changed(file.id.get(), None);
        self.expire_name(file.id.get());
    }

    /// Makes the next `stat` and `fstat` show it if the file has lost the name by which it was opened.
    /// A program that has got a lock checks that, and would otherwise run beside the holder of the
    /// new lock file.
    pub(super) async fn show_lost_name(&self, descriptor: &Descriptor) {
        let file = &descriptor.file;
        let is_gone = file.view.lock().is_gone;
        if let Some((dir, name)) = &descriptor.place
            && (is_gone || self.inodes.place(file.id.get()) != descriptor.place)
        {
            let notifier = &self.inodes.notifier;
            self.inodes.expire_name(*dir, name);
            notifier.invalidate_attrs(file.inode);
            let parent = self.inodes.inode_of(*dir);
            notifier.drop_entry(parent, name).await;
        }
    }

    /// Changes the attributes of an open file in memory, after a request that was `started` then has not
    /// found it. Returns false unless it was removed, and the call has probably used a descriptor: the
    /// kernel sends `fchmod` like `chmod`, which must reach the file that has the name now.
    pub async fn setattr_removed(
        &self,
        caller: &Caller,
        inode: u64,
        changes: &AttrChanges,
        started: Duration,
    ) -> bool {
        let id = self.inodes.file_id(inode);
        let Some(file) = self.file(id, inode) else {
            return false;
        };
        let may_be_by_name =
            self.inodes.is_name_cached(id, started) && !self.is_opener(caller, inode);
        if may_be_by_name || !self.is_removed(&file).await {
            return false;
        }
        self.mark_gone(&file);
        file.view.lock().stat.apply(changes, self.inodes.now());
        true
    }
}
