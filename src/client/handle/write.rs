//! The changes of a handle. None reads stored content, and each takes effect entirely or not at all.

use crate::handle::file::FileHandle;
use crate::handle::pieces::Piece;
use crate::handle::slice::{self, FileSlice};
use crate::handle::source::ContentSource;
use dfs_access::Acls;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::FILE_BYTES_MAX;
use dfs_core::types::SET_ID_BITS;
use dfs_proto::{AttrChanges, RequestedRole};
use futures::future::BoxFuture;
use std::ops::Range;
use std::sync::Arc;

impl FileHandle {
    /// Writes at `offset`. A gap after the end of the file becomes a hole.
    ///
    /// # Errors
    /// `usage` if the file would be too large; those of an upload, if the memory for written bytes
    /// is full; `unavailable` while the outcome of a commit is unknown.
    pub async fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        self.prepare_change(offset, data.len() as u64).await?;
        let has_slices = Arc::strong_count(&self.path) > 1;
        if has_slices || data.is_empty() || !self.content.write_in_place(offset, data) {
            let pieces = self.buffer(data).await?;
            self.content.write(offset, pieces);
        }
        Ok(())
    }

    /// Prepares the handle for [`write_pages`](FileHandle::write_pages).
    #[doc(hidden)]
    pub fn allow_mappings(&mut self) {
        self.stale_pages.get_or_insert_default();
    }

    /// Records that the kernel has no page of this range from before the handle's last move.
    #[doc(hidden)]
    pub fn note_fresh_pages(&mut self, bytes: Range<u64>) {
        if let Some(stale) = &mut self.stale_pages {
            stale.forget(bytes);
        }
    }

    /// Like [`write_at`](FileHandle::write_at), for the pages of a mapping. The bytes that the program
    /// has left as they were neither undo another writer's nor conflict with them.
    #[doc(hidden)]
    pub async fn write_pages(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        let len = data.len() as u64;
        self.settle().await?;
        if let Some(merged) = Box::pin(self.merge_pages(offset, data)).await {
            let pages = self.buffer(data).await?;
            self.write_at(offset, &merged).await?;
            self.stale_pages.get_or_insert_default().put(offset, pages);
        } else {
            self.write_at(offset, data).await?;
        }
        self.content.mark_mapped(offset, len);
        Ok(())
    }

    /// Returns the pages with the bytes of other writers that they have missed, if there are any.
    async fn merge_pages(&self, offset: u64, data: &[u8]) -> Option<Vec<u8>> {
        let bytes = offset..self.size().min(offset + data.len() as u64);
        let stale = self.stale_pages.as_ref().map(|stale| stale.within(bytes));
        let mut merged = None;
        for (start, piece) in stale.unwrap_or_default() {
            let current = slice::read(self.content.pieces(start..start + piece.len));
            let (earlier, current) = match tokio::try_join!(slice::read(vec![piece]), current) {
                Ok(both) => both,
                Err(error) => {
                    // The kernel would not send the page again.
                    tracing::warn!(%error, path = %self.path, "cannot compare a page; writing all of it");
                    continue;
                }
            };
            for (at, (earlier, current)) in
                ((start - offset) as usize..).zip(earlier.iter().zip(current))
            {
                if data[at] == *earlier && data[at] != current {
                    merged.get_or_insert_with(|| data.to_vec())[at] = current;
                }
            }
        }
        merged
    }

    /// Writes at the end of the file. With [`HandleOptions::posix`](crate::HandleOptions::posix),
    /// the commit moves the bytes behind those that others have added meanwhile. Fails like
    /// [`write_at`](FileHandle::write_at).
    pub async fn append(&mut self, data: &[u8]) -> Result<()> {
        self.prepare_change(self.size(), data.len() as u64).await?;
        let pieces = self.buffer(data).await?;
        self.content.append(pieces);
        Ok(())
    }

    /// Cuts the file to this size, or extends it with a hole. Fails like
    /// [`write_at`](FileHandle::write_at).
    pub async fn truncate(&mut self, size: u64) -> Result<()> {
        self.prepare_change(size, 0).await?;
        self.note_fresh_pages(size..u64::MAX);
        self.content.resize(size);
        Ok(())
    }

    /// Empties the file, as `O_TRUNC` does. Unlike after a truncation, the commit starts a new
    /// generation. Fails like [`write_at`](FileHandle::write_at).
    pub async fn replace(&mut self) -> Result<()> {
        self.prepare_change(0, 0).await?;
        self.filling.end();
        self.note_fresh_pages(0..u64::MAX);
        self.content.replace();
        Ok(())
    }

    /// Turns a range into a hole, without changing the size. Fails like
    /// [`write_at`](FileHandle::write_at).
    pub async fn punch_hole(&mut self, offset: u64, len: u64) -> Result<()> {
        self.prepare_change(0, 0).await?;
        let len = len.min(self.size().saturating_sub(offset));
        if len > 0 {
            self.note_fresh_pages(offset..offset + len);
            self.content.write(offset, vec![Piece::hole(offset, len)]);
        }
        Ok(())
    }

    /// Writes a slice of any handle of the same client at `offset`, by reference. The commit
    /// transfers only the ranges of 4 KiB that the slice has in part. Fails like
    /// [`write_at`](FileHandle::write_at), and like [`read_at`](FileHandle::read_at) of the source.
    pub fn copy_from(&mut self, offset: u64, slice: FileSlice) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.prepare_change(offset, slice.len()).await?;
            let mut pieces = Vec::with_capacity(slice.pieces.len());
            for piece in slice.pieces {
                match &piece.source {
                    ContentSource::Hole => {}
                    ContentSource::Buffer(buffer) => buffer.seal(),
                    ContentSource::Version(version) => {
                        // Resolved now, because the source may lose its name before the commit.
                        let reader = version.reader().await?.clone();
                        // A reference would keep an inline content in memory, outside of the budget.
                        if reader.version.is_inline() {
                            let data = slice::read(vec![piece]).await?;
                            pieces.extend(self.buffer(&data).await?);
                            continue;
                        }
                    }
                }
                pieces.push(piece);
            }
            self.content.write(offset, pieces);
            Ok(())
        })
    }

    /// Adds to the attribute changes of the next commit. A change of extended attributes or ACLs takes the
    /// place of an earlier one. Of another user's file, a commit of content changes only the
    /// modification time and the extended attributes.
    pub fn set_attrs(&mut self, changes: AttrChanges) {
        let staged = &mut self.attrs;
        if changes.uid.is_some() || changes.gid.is_some() {
            staged.mode.set &= !SET_ID_BITS;
        }
        staged.mode.clear |= changes.mode.clear;
        staged.mode.set = changes.mode.apply(staged.mode.set);
        staged.uid = changes.uid.or(staged.uid);
        staged.gid = changes.gid.or(staged.gid);
        staged.mtime = changes.mtime.or(staged.mtime);
        staged.atime = changes.atime.or(staged.atime);
        staged.xattrs = changes.xattrs.or(staged.xattrs.take());
        staged.acls = changes.acls.or(staged.acls.take());
        staged.umask |= changes.umask;
    }

    /// Completes the attributes of a file that the handle has just created, in a directory with these ACLs.
    /// The shard's reply has only the mode.
    #[doc(hidden)]
    pub fn inherit_acls(&mut self, parent: &Acls) {
        if let Some(file) = &mut self.info {
            parent.for_child(file.kind()).store_in(&mut file.attrs);
        }
    }

    /// Sets the role in which further commits are made, instead of the client's.
    #[doc(hidden)]
    pub fn set_role(&mut self, role: RequestedRole) {
        self.role = Some(role);
    }

    /// Returns the attribute changes of the next commit.
    pub fn staged_attrs(&self) -> &AttrChanges {
        &self.attrs
    }

    /// Removes and returns them.
    pub fn take_attrs(&mut self) -> AttrChanges {
        std::mem::take(&mut self.attrs)
    }

    async fn prepare_change(&mut self, offset: u64, len: u64) -> Result<()> {
        if offset.saturating_add(len) > FILE_BYTES_MAX {
            return Err(Reason::FileTooLarge.at(&*self.path));
        }
        self.note_fresh_pages(offset..offset + len);
        self.place.set_change_end(offset + len);
        self.settle().await
    }

    /// Copies bytes into buffers.
    pub(super) async fn buffer(&mut self, mut data: &[u8]) -> Result<Vec<Piece<ContentSource>>> {
        let mut pieces = Vec::new();
        while !data.is_empty() {
            let pushed = (self.options.dirty).push(&self.place, &mut self.filling, data);
            let Piece { source, at, len } = pushed.await.map_err(|e| e.at(&self.path))?;
            let source = ContentSource::Buffer(source);
            pieces.push(Piece { source, at, len });
            data = &data[len as usize..];
        }
        Ok(pieces)
    }
}
