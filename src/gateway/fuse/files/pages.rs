//! Keeps the kernel's pages of an open file in step with its content.
//!
//! The kernel fills the last page of a file with zeros. When it learns a larger size, it raises its
//! own first and drops the page afterwards, and a read in between returns the zeros. So the pages are
//! dropped here before any reply shows that the file has grown.
//!
//! An invalidation makes the kernel ignore the replies to GETATTRs in flight, and the reads that have
//! sent them would end at the old size. So the mount then raises the kernel's size itself.
//!
//! The kernel starts to ignore those replies before it has dropped the pages, and a read in between
//! gets old bytes. So a reply with attributes waits for an invalidation that runs in the background.

use super::file::{OpenFile, View};
use super::table::Files;
use crate::errno::Result;

impl Files {
    /// Drops the pages if bytes have bypassed them, and raises the kernel's size if those have extended
    /// the file.
    ///
    /// The caller must not hold the file's content. Nor may it serve a request during which the kernel
    /// holds a page or stops write-back: a cached write, or a change of size.
    pub(super) async fn refresh_pages(&self, file: &OpenFile) -> Result<()> {
        let _refreshing = file.refreshing.lock().await;
        let content = file.content.lock().await;
        let (moves, has_grown) = {
            let view = file.view.lock();
            if view.moves == view.invalidated_moves {
                return Ok(());
            }
            (view.moves, view.has_grown)
        };
        let end = content.handle.size().saturating_sub(1);
        let last = content.handle.slice(end, has_grown.into());
        drop(content);
        // If the byte cannot be read, the kernel learns the size from its next GETATTR.
        let last = (last.read().await)
            .inspect_err(|error| tracing::debug!(%error, "cannot read the end of an open file"));
        let notifier = &self.inodes.notifier;
        let tail = last.unwrap_or_default();
        notifier.invalidate_pages(file.inode, end, tail).await?;
        let mut content = file.content.lock().await;
        let mut view = file.view.lock();
        if view.moves == moves {
            content.handle.note_fresh_pages(0..u64::MAX);
        }
        view.invalidated_moves = moves;
        view.has_grown &= view.moves != moves;
        view.is_kernel_behind &= view.moves != moves;
        Ok(())
    }

    /// Invalidates the file's pages in the background, because they lack another writer's bytes.
    pub(super) fn note_foreign_bytes(&self, file: &OpenFile) {
        self.invalidate_later(file.inode, &mut file.view.lock());
    }

    /// Like [`Files::note_foreign_bytes`], for a caller that has locked the view.
    pub(super) fn invalidate_later(&self, inode: u64, view: &mut View) {
        view.outdate_pages(false);
        view.invalidation = Some(self.inodes.notifier.invalidate_pages_later(inode));
    }
}
