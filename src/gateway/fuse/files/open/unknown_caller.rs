//! Opens by a thread outside the mount's pid namespace, as when the mount runs in a container.
//!
//! An open that the kernel has prepared with outdated attributes usually gets ESTALE, and its second
//! attempt is recognized by the thread's id. Without one, the two attempts must be treated alike.
//! See `retries::shared`.

use std::sync::Arc;
use std::time::Duration;

use dfs_client::types::FileId;
use fuser::{Errno, OpenFlags};
use tokio::time::sleep;

use super::{access_mask, is_write_only};
use crate::attr::Stat;
use crate::errno::{self, Result};
use crate::files::file::OpenFile;
use crate::files::table::{Files, Use};
use crate::inodes::MAX_AGE;
use crate::kernel::Caller;

impl Files {
    /// Opens the version that a lookup has just found, for an open that `arrived` then and has failed with
    /// ESTALE. It may be the second attempt.
    pub(super) async fn join_looked_up(
        &self,
        caller: &Caller,
        id: FileId,
        reserved: &Use,
        flags: OpenFlags,
        arrived: Duration,
    ) -> Result<Arc<OpenFile>> {
        let newest = self.retries.shared.lock().take_version(self.clock(), id);
        let newest = newest.ok_or(Errno::ESTALE)?;
        self.check_access(&newest, flags).await?;
        let stat = newest.stat.clone();
        let (file, _) = self.join(reserved, newest).await?;
        if !(self.inodes.ids).surely_allows(caller, &stat, access_mask(flags)) {
            self.ensure_kernel_has_checked(&file, &stat, arrived)
                .await?;
        }
        // The caller's own lookup may have shown a smaller size.
        if stat.size > 0 && !is_write_only(flags) {
            self.raise_kernels_size(&file).await?;
        }
        Ok(file)
    }

    /// Fails with ESTALE if the kernel may have checked an open that `arrived` then against other
    /// permissions than those in `newest`. It waits first, so that the second attempt passes unless they
    /// change again.
    pub(super) async fn ensure_kernel_has_checked(
        &self,
        file: &OpenFile,
        newest: &Stat,
        arrived: Duration,
    ) -> Result<()> {
        let settled = self.inodes.show_permissions(newest);
        if settled <= arrived {
            return Ok(());
        }
        self.inodes.notifier.invalidate_attrs(file.inode);
        sleep(settled.saturating_sub(self.clock())).await;
        Err(Errno::ESTALE)
    }

    /// Waits until the kernel has forgotten the former name of the file that has taken that of `replaced`.
    /// The second attempt could otherwise have come by that name, and would get ESTALE too.
    pub(super) async fn await_former_name(&self, id: FileId, replaced: FileId) {
        let now = self.clock();
        let can_fall_back = self.retries.shared.lock().stat(now, replaced).is_some();
        if id != replaced && !can_fall_back && self.inodes.is_name_cached(id, now) {
            sleep(MAX_AGE).await;
        }
    }

    /// Tells the kernel that the file has grown. `copy_file_range` and `sendfile` would stop at the
    /// size that it knows.
    pub(super) async fn raise_kernels_size(&self, file: &OpenFile) -> Result<()> {
        let content = file.content.lock().await;
        let end = content.handle.size().saturating_sub(1);
        let last = content.handle.slice(end, 1);
        drop(content);
        match self.bounded(last.read()).await {
            Ok(tail) => (self.inodes.notifier.invalidate_pages(file.inode, end, tail)).await,
            // The rest may be intact. The kernel's lookup then gets the size that this open has cached.
            Err(error) => {
                errno::report("open", &error);
                Err(Errno::ESTALE)
            }
        }
    }
}
