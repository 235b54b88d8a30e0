//! Reads and changes of an open file's content.

use std::ops::Range;

use bytes::Bytes;
use dfs_client::{Code, Error, FileSlice};
use fuser::{Errno, FallocateFlags, OpenFlags, Whence, WriteFlags};
use tokio::sync::MutexGuard;

use super::file::{Content, Home, OpenFile, modified_at};
use super::follow::is_unresolved;
use super::table::{Descriptor, Files};
use crate::errno::{self, Result};
use crate::kernel::Caller;

/// A change of the content.
pub(super) enum ContentChange<'a> {
    Write(u64, &'a [u8]),
    /// The pages of a mapping.
    Pages(u64, &'a [u8]),
    Append(&'a [u8]),
    Copy(u64, FileSlice),
    PunchHole(Range<u64>),
    Resize(u64),
    /// Empties the file and starts a new generation, as `O_TRUNC` does.
    Replace,
}

impl ContentChange<'_> {
    /// Returns the size of the file afterwards, given the one before, and the bytes to be stored. `None`
    /// if it is never refused: it frees space, or its program could not be told and would lose the pages.
    fn demand(&self, size: u64) -> Option<(u64, u64)> {
        let ending = |offset: u64, len: u64| size.max(offset.saturating_add(len));
        Some(match self {
            ContentChange::Write(at, data) => (ending(*at, data.len() as u64), data.len() as u64),
            ContentChange::Append(data) => (ending(size, data.len() as u64), data.len() as u64),
            ContentChange::Copy(at, slice) => (ending(*at, slice.len()), 0),
            ContentChange::Resize(new) => (*new, 0),
            ContentChange::Pages(..) | ContentChange::PunchHole(_) | ContentChange::Replace => {
                return None;
            }
        })
    }
}

impl Files {
    /// Returns `size` bytes, or fewer at the end of the file, in consecutive parts.
    pub async fn read(&self, fh: u64, offset: u64, size: u32) -> Result<Vec<Bytes>> {
        let descriptor = self.descriptor(fh)?;
        // Before a read through the page cache, the kernel asks for attributes that have expired.
        if descriptor.is_direct {
            self.follow_if_due(&descriptor.file).await?;
        }
        let file = &descriptor.file;
        let slice = {
            let mut content = file.content.lock().await;
            // The commit may move appended bytes behind those of another mount.
            let end = offset.saturating_add(size.into());
            let is_placed = content.appended_from.is_none_or(|start| end <= start);
            if !is_placed && file.view.lock().home == Home::File {
                // A failure is logged, and reaches the writer at its next fsync or close.
                let _ = self.commit_content(file, &mut content).await;
            }
            descriptor.ensure_current()?;
            content.handle.note_fresh_pages(offset..end);
            content.handle.slice(offset, size.into())
        };
        let mut read = slice.read_parts().await;
        if read.as_ref().is_err_and(is_unresolved) {
            let mut content = self.readable(&descriptor).await?;
            content
                .handle
                .note_fresh_pages(offset..offset.saturating_add(size.into()));
            let slice = content.handle.slice(offset, size.into());
            drop(content);
            read = slice.read_parts().await;
        }
        read.map_err(|error| errno::report("read", &error))
    }

    /// Locks the content of a descriptor, and makes sure that it can be read.
    async fn readable<'a>(&self, descriptor: &'a Descriptor) -> Result<MutexGuard<'a, Content>> {
        let mut content = descriptor.file.content.lock().await;
        descriptor.ensure_current()?;
        let resolved = self.resolve(&descriptor.file, &mut content).await;
        resolved.map_err(|error| errno::report("read", &error))?;
        Ok(content)
    }

    /// Writes all of `data`, and returns its length.
    pub async fn write(
        &self,
        caller: &Caller,
        fh: u64,
        offset: u64,
        data: Bytes,
        write_flags: WriteFlags,
        flags: OpenFlags,
    ) -> Result<u32> {
        let descriptor = self.descriptor(fh)?;
        let file = &descriptor.file;
        // For the pages of a mapping, the kernel names any descriptor that can write.
        let is_mapped = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let appends = !is_mapped && flags.0 & libc::O_APPEND != 0;
        let is_positional = !is_mapped && !appends;
        if is_positional {
            self.follow_for_write(file).await?;
        }
        let mut content = file.content.lock().await;
        if is_positional {
            descriptor.ensure_current()?;
        }
        if !is_mapped {
            caller.ensure_waiting()?;
        } else if file.view.lock().has_only_stale_descriptors() {
            // The page is one of the generation that the file has left.
            let cause = Error::failed("another mount has rewritten a mapped file");
            let cause = cause.at(content.handle.path());
            Box::pin(self.divert(file, &mut content, &cause)).await;
        }
        // For an append, the kernel's offset is a size that it has cached.
        let size = content.handle.size();
        let is_misplaced = appends && offset != size;
        let change = if appends {
            ContentChange::Append(&data)
        } else if is_mapped {
            ContentChange::Pages(offset, &data)
        } else {
            ContentChange::Write(offset, &data)
        };
        let bypasses_pages = {
            let mut view = file.view.lock();
            let bypasses = descriptor.is_uncached && !is_mapped && view.cached_descriptors > 0;
            if bypasses {
                view.outdate_pages(appends || offset + data.len() as u64 > size);
            }
            bypasses
        };
        content.handle.set_role(descriptor.role);
        self.change(file, &mut content, change).await?;
        if appends {
            content.appended_from.get_or_insert(size);
        }
        if is_misplaced && !descriptor.is_direct {
            self.note_foreign_bytes(file);
        }
        // The kernel sends no FSYNC after a direct write. `O_SYNC` includes the bit of `O_DSYNC`.
        if !is_mapped && flags.0 & libc::O_DSYNC != 0 {
            self.commit_content(file, &mut content).await?;
            self.sync_queue(file.inode).await?;
        } else if !is_mapped {
            self.write_through(&descriptor, &mut content).await?;
        }
        drop(content);
        if bypasses_pages {
            // Drop the cached pages, which older kernels keep after such a write. A failure is only
            // logged, because the write has succeeded.
            let _ = Box::pin(self.refresh_pages(file)).await;
        }
        Ok(data.len() as u32)
    }

    /// Extends the file or punches a hole. Reserves no space, since each write stores new chunks.
    pub async fn fallocate(
        &self,
        caller: &Caller,
        fh: u64,
        offset: u64,
        len: u64,
        mode: FallocateFlags,
    ) -> Result<()> {
        let zeroing = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE;
        if !(zeroing | FallocateFlags::FALLOC_FL_KEEP_SIZE).contains(mode) {
            return Err(Errno::EOPNOTSUPP);
        }
        let end = offset.checked_add(len).ok_or(Errno::EFBIG)?;
        let descriptor = self.descriptor(fh)?;
        let file = &descriptor.file;
        self.follow_for_resize(file).await?;
        let mut content = file.content.lock().await;
        descriptor.ensure_current()?;
        caller.ensure_waiting()?;
        content.handle.set_role(descriptor.role);
        let size = content.handle.size();
        if !mode.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE) && end > size {
            self.change(file, &mut content, ContentChange::Resize(end))
                .await?;
        }
        if mode.intersects(zeroing) && offset < size {
            let hole = ContentChange::PunchHole(offset..end.min(size));
            self.change(file, &mut content, hole).await?;
        }
        self.write_through(&descriptor, &mut content).await
    }

    /// Finds the next data or hole. The kernel does the other kinds of seek itself.
    pub async fn lseek(&self, fh: u64, offset: u64, whence: Whence) -> Result<u64> {
        let descriptor = self.descriptor(fh)?;
        self.follow_if_due(&descriptor.file).await?;
        let content = self.readable(&descriptor).await?;
        let found = match whence {
            Whence::Data => self.bounded(content.handle.seek_data(offset)).await,
            Whence::Hole => self.bounded(content.handle.seek_hole(offset)).await,
        };
        let found = found.map_err(|error| errno::report("lseek", &error))?;
        found.ok_or(Errno::ENXIO)
    }

    /// Copies by reference, and returns the number of bytes: fewer at the end of the source.
    pub async fn copy_file_range(
        &self,
        caller: &Caller,
        fh_in: u64,
        offset_in: u64,
        fh_out: u64,
        offset_out: u64,
        len: u64,
    ) -> Result<u64> {
        let source = self.descriptor(fh_in)?;
        let target = self.descriptor(fh_out)?;
        self.follow_if_due(&source.file).await?;
        let slice = self.readable(&source).await?.handle.slice(offset_in, len);
        let copied = slice.len();
        if copied > 0 {
            self.follow_for_write(&target.file).await?;
            let mut content = target.file.content.lock().await;
            target.ensure_current()?;
            caller.ensure_waiting()?;
            content.handle.set_role(target.role);
            let copy = ContentChange::Copy(offset_out, slice);
            self.change(&target.file, &mut content, copy).await?;
            self.write_through(&target, &mut content).await?;
        }
        Ok(copied)
    }

    /// Commits a change on a strict mount. Under an exclusive lock, the unlock does that in time.
    pub(super) async fn write_through(
        &self,
        descriptor: &Descriptor,
        content: &mut Content,
    ) -> Result<()> {
        let file = &descriptor.file;
        let is_shared = || file.view.lock().home == Home::File;
        if descriptor.writes_through && is_shared() && file.owners.writers_tokens().is_empty() {
            self.commit_content(file, content).await?;
        }
        Ok(())
    }

    /// Makes a change, and stamps the modification time.
    pub(super) async fn change(
        &self,
        file: &OpenFile,
        content: &mut Content,
        change: ContentChange<'_>,
    ) -> Result<()> {
        if let (ContentChange::Copy(..), Some(writer)) = (&change, content.writer) {
            self.ensure_rescue_space(writer).await?;
        }
        let size = content.handle.size();
        if let Some((new_size, new_bytes)) = change.demand(size) {
            let admitted = self.admit(file, content, new_size, new_bytes).await;
            admitted.inspect_err(|errno| content.refusal = Some(*errno))?;
        }
        let handle = &mut content.handle;
        let is_void = match change {
            ContentChange::Resize(new) => new == size,
            // Truncating an empty file is no change. Many machines open a lock file with `O_TRUNC`
            // at once, which must not be a conflict.
            ContentChange::Replace => size == 0,
            _ => false,
        };
        let replaces = matches!(change, ContentChange::Replace);
        let written_bytes = match &change {
            ContentChange::Write(_, data)
            | ContentChange::Pages(_, data)
            | ContentChange::Append(data) => data.len() as u64,
            ContentChange::Copy(_, slice) => slice.len(),
            _ => 0,
        };
        let changed = self.bounded(async {
            match change {
                _ if is_void => Ok(()),
                ContentChange::Write(offset, data) => handle.write_at(offset, data).await,
                ContentChange::Pages(offset, data) => handle.write_pages(offset, data).await,
                ContentChange::Append(data) => handle.append(data).await,
                ContentChange::Copy(offset, slice) => handle.copy_from(offset, slice).await,
                ContentChange::PunchHole(hole) => {
                    (handle.punch_hole(hole.start, hole.end - hole.start)).await
                }
                ContentChange::Resize(size) => handle.truncate(size).await,
                ContentChange::Replace => handle.replace().await,
            }
        });
        if let Err(error) = changed.await {
            self.allowances.note_failure(&error);
            let errno = errno::report("write", &error);
            content.refusal = (error.code == Code::NoSpace).then_some(errno);
            return Err(errno);
        }
        content.refusal = None;
        if !is_void {
            content.is_unsaved = true;
            content.is_replacing |= replaces;
            self.hide_set_id(file);
        }
        // Without a change of the content, only the owner may set the time.
        let stamps = !is_void || self.inodes.ids.is_owner(&file.view.lock().stat);
        if stamps {
            self.stage(file, content, modified_at(self.inodes.now()));
        }
        let mut view = file.view.lock();
        view.growth = content.growth(content.handle.size());
        let activity = &mut view.activity;
        activity.written_bytes = activity.written_bytes.saturating_add(written_bytes);
        activity.changed_at = self.clock();
        activity.is_replaced = content.is_replacing;
        Ok(())
    }

    /// Shows at once that the commit will clear the set-user-id and set-group-id bits.
    fn hide_set_id(&self, file: &OpenFile) {
        let mut view = file.view.lock();
        if view.stat.mode & 0o6000 != 0 {
            view.stat.mode &= !0o6000;
            self.inodes.notifier.invalidate_attrs(file.inode);
        }
    }
}
