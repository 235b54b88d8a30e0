//! OPENDIR, READDIR, READDIRPLUS and RELEASEDIR. A reader holds one page, whatever the directory's size.
//!
//! A reader sees every entry that exists from its `opendir` or `rewinddir` until it gets there, once.

use super::offsets::FIRST_ENTRY;
use super::state::{Namespace, OpenDir};
use crate::attr::Stat;
use crate::errno::{self, Result};
use crate::inodes::{Known, LookedUp, MAX_AGE, Page};
use crate::kernel::{Caller, Entry, Opened};
use dfs_client::limits::PAGE_ENTRIES_MAX;
use dfs_client::names;
use dfs_client::types::{FileId, Kind, Name};
use fuser::{Errno, FopenFlags};
use std::ffi::OsStr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Entries to read in place of a page that is outdated. The reader is then slow or changes the
/// directory, so a full page would soon be outdated too.
const REREAD_ENTRIES: usize = 256;
/// Entries of a later page for the NFS server, which closes the directory after about as many.
const NFS_PAGE_ENTRIES: usize = 1_024;

/// Adds an entry to the reply, with the offset at which the listing continues after it. Returns false
/// if the reply is full.
type Add<'a> = &'a mut (dyn FnMut(u64, &OsStr, &Entry) -> bool + Send);

/// A page from which a reply is made.
struct Current {
    page: Arc<Page>,
    validated: Duration,
    /// It was read for this very request, so it is not outdated by definition.
    is_new: bool,
}

impl Namespace {
    /// Opens a directory. Always makes a linearizable read, which also validates a cached listing.
    pub async fn opendir(&self, inode: u64) -> Result<Opened> {
        let inodes = &self.inodes;
        let opened = self.inodes.start();
        let id = inodes.file_id(inode);
        // The kernel lists a directory as empty once it has removed it.
        if !inodes.is_removed(id) {
            let fetch = async {
                let known = inodes.fetch(id).await?;
                inodes.path_by_name(id).map(|_| known)
            };
            let known = (fetch.await).map_err(|error| errno::report("opendir", &error))?;
            inodes.check(&known.stat, None, libc::R_OK).await?;
        }
        let dir = OpenDir {
            opened,
            ..OpenDir::default()
        };
        let handle = self.next_dir_handle.fetch_add(1, Ordering::Relaxed);
        self.dirs.lock().insert(handle, (id, Arc::new(dir.into())));
        let flags = FopenFlags::empty();
        Ok(Opened { handle, flags })
    }

    /// Closes a directory.
    pub fn releasedir(&self, handle: u64) {
        self.dirs.lock().remove(&handle);
    }

    /// Passes the entries from `offset` on to `add`, until that is full. Passes none at the end. With
    /// `plus`, counts a lookup for each that was added.
    pub async fn readdir(
        &self,

        inode: u64,
        handle: u64,
        offset: u64,
        plus: bool,
        add: Add<'_>,
    ) -> Result<()> {
        let dir = self.dirs.lock().get(&handle).cloned();
        let (_, dir) = dir.ok_or(Errno::EBADF)?;
        let id = self.inodes.file_id(inode);
        let mut dir = dir.lock().await;
        if offset == 0 && dir.was_read {
            *dir = OpenDir::default();
            dir.opened = self.inodes.start();
        }
        dir.was_read = true;
        let has_cookies = Caller::is_nfsd();
        let (mut position, mut after) = if has_cookies {
            (offset, Box::pin(self.name_of_cookie(id, offset)).await?)
        } else {
            dir.offsets.seek(offset)
        };
        let Current {
            page,
            validated,
            is_new,
        } = loop {
            let current = self.page(id, &mut dir, after.as_ref()).await?;
            let entries = current.page.after(after.as_ref());
            let skipped = offset.saturating_sub(position).min(entries.len() as u64);
            if let Some(last) = entries[..skipped as usize].last() {
                position += skipped;
                after = Some(last.name.clone());
            }
            if skipped == 0 || !current.page.more && position < offset {
                break current;
            }
        };
        if !self.add_dots(id, offset, add) {
            return Ok(());
        }
        for (index, listed) in page.after(after.as_ref()).iter().enumerate() {
            // Stop before an outdated entry, which the next request reads again. Never stop at the
            // first: an empty reply would end the listing.
            if index > 0 && !is_new && self.inodes.is_outdated(id, listed, validated) {
                break;
            }
            let found = self.inodes.listed(id, &page, validated, listed);
            let entry = if plus {
                self.entry(id, &listed.name, found).await
            } else {
                self.inodes.uncounted_entry(&found)
            };
            position = if has_cookies {
                self.give_cookie(id, &listed.name)
            } else {
                position + 1
            };
            if !add(position, &names::to_local(listed.name.as_str()), &entry) {
                self.inodes.forget(entry.attr.ino.0, plus.into());
                break;
            }
            if !has_cookies {
                dir.offsets.record(position, &listed.name);
            }
        }
        Ok(())
    }

    /// Adds those of `.` and `..` that are at or after `offset`. Returns false if the reply is full.
    fn add_dots(&self, id: FileId, offset: u64, add: Add<'_>) -> bool {
        let parent = self.inodes.place(id).map_or(id, |(parent, _)| parent);
        let dots = [(1, ".", id), (FIRST_ENTRY, "..", parent)].into_iter();
        (dots.filter(|(next, ..)| offset < *next)).all(|(next, name, id)| {
            // The kernel uses only their numbers and types, and counts no lookup.
            let stat = Stat::bare(id, Kind::Dir);
            let ttl = Duration::ZERO;
            let known = Known { stat, ttl };
            let entry_ttl = ttl;
            let entry = self.inodes.uncounted_entry(&LookedUp { known, entry_ttl });
            add(next, OsStr::new(name), &entry)
        })
    }

    /// Returns a page whose first entry after a name is current, or which ends the directory there.
    async fn page(&self, id: FileId, dir: &mut OpenDir, after: Option<&Name>) -> Result<Current> {
        let inodes = &self.inodes;
        let held = dir.page.take().filter(|(page, _)| page.continues(after));
        let mut limit = match after {
            Some(_) if Caller::is_nfsd() => NFS_PAGE_ENTRIES,
            _ => PAGE_ENTRIES_MAX,
        };
        if let Some((page, validated)) = held.or_else(|| inodes.cached_page(id, after, dir.opened))
        {
            let is_current = page.after(after).first().is_none_or(|next| {
                inodes.start() < validated + MAX_AGE && !inodes.is_outdated(id, next, validated)
            });
            if is_current {
                dir.page = Some((page.clone(), validated));
                let is_new = false;
                return Ok(Current {
                    page,
                    validated,
                    is_new,
                });
            }
            limit = REREAD_ENTRIES;
        }
        let page = Box::pin(inodes.fetch_page(id, after, limit)).await;
        let page = page.map_err(|error| errno::report("readdir", &error))?;
        let validated = page.read_at;
        dir.page = Some((page.clone(), validated));
        let is_new = true;
        Ok(Current {
            page,
            validated,
            is_new,
        })
    }
}
