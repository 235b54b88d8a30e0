//! Opens and creates files.
//!
//! - `by_id`: opens through a handle or `/proc/PID/fd`
//! - `second_attempt`: calls that the kernel repeats after ESTALE
//! - `unknown_caller`: opens from outside the mount's pid namespace

mod by_id;
mod second_attempt;
mod unknown_caller;

use std::ffi::OsStr;
use std::sync::Arc;
use std::time::Duration;

use dfs_client::types::{DfsPath, FileId, Name};
use dfs_client::{Code, FileHandle, Follow, Reason, Refreshed};
use fuser::{Errno, FopenFlags, OpenFlags};

use crate::attr::Stat;
use crate::errno::{self, Result};
use crate::files::file::{Home, OpenFile};
use crate::files::io::ContentChange;
use crate::files::retries::{Attempt, FirstAttempt, Newest};
use crate::files::table::{Descriptor, Files, Use};
use crate::inodes::{Known, is_in_snapshots};
use crate::kernel::{Caller, Entry, Opened};

/// The kernel's `__FMODE_EXEC`: the open is for `execve`.
const O_EXEC: i32 = 0x20;

/// Attempts of a create without `O_EXCL`, while others keep creating and removing the name.
const CREATES_MAX: usize = 16;

impl Files {
    /// Opens the newest version of a regular file.
    ///
    /// # Errors
    /// ESTALE if the kernel must look the name up again, which it does unseen by the program.
    pub async fn open(&self, caller: &Caller, inode: u64, flags: OpenFlags) -> Result<Opened> {
        let id = if access_mask(flags) & libc::W_OK == 0 {
            self.inodes.file_id(inode)
        } else {
            self.inodes.id_to_change(inode)?
        };
        let reserved = self.reserve(id, inode);
        let open = self.file(id, inode);
        let attempt = if caller.is_nfsd {
            Attempt::ById
        } else {
            self.retries.take(caller.pid, self.clock(), inode, id)
        };
        if let Some(file) = &open {
            let view = file.view.lock().clone();
            // Only `/proc/PID/fd` leads to a file without a name.
            let is_nameless = view.home == Home::Unlinked
                || (!view.can_follow() && matches!(attempt, Attempt::ById));
            let has_joined = matches!(attempt, Attempt::Found(None));
            if is_nameless || has_joined {
                self.inodes
                    .check(&view.stat, None, access_mask(flags))
                    .await?;
                return self.describe(caller, file.clone(), reserved, flags).await;
            }
        }
        let newest = match attempt {
            // Without a cached name, that lookup was part of this system call.
            Attempt::LookedUp(newest) if !self.inodes.is_name_cached(id, self.clock()) => *newest,
            Attempt::First | Attempt::Late | Attempt::LookedUp(_) => {
                let may_retry = !matches!(attempt, Attempt::Late);
                let arrived = self.clock();
                let joined = self.join_by_name(caller, inode, &reserved, flags, may_retry);
                let file = match joined.await {
                    Err(Errno::ESTALE) if caller.pid.is_none() => {
                        Box::pin(self.join_looked_up(caller, id, &reserved, flags, arrived)).await?
                    }
                    joined => joined?,
                };
                return self.describe(caller, file, reserved, flags).await;
            }
            Attempt::Found(Some(newest)) => *newest,
            Attempt::Found(None) | Attempt::ById => self.open_without_name(caller, id).await?,
        };
        self.check_access(&newest, flags).await?;
        // This may join an older version, which was the newest during the same system call.
        let (file, _) = self.join(&reserved, newest).await?;
        self.describe(caller, file, reserved, flags).await
    }

    /// Makes the first attempt of an open.
    async fn join_by_name(
        &self,
        caller: &Caller,
        inode: u64,
        reserved: &Use,
        flags: OpenFlags,
        may_retry: bool,
    ) -> Result<Arc<OpenFile>> {
        let id = self.inodes.file_id(inode);
        let open_size = self.file(id, inode).map(|file| file.view.lock().stat.size);
        let known_size = open_size.or_else(|| Some(self.inodes.cached(id)?.stat.size));
        let newest = self.open_by_name(caller, inode).await?;
        let stat = newest.stat.clone();
        let arrived = newest.asked;
        self.check_access(&newest, flags).await?;
        // The kernel has checked the caller against attributes that may be a second old. And
        // `copy_file_range` and `sendfile` stop at its size without asking for a newer one. Only a
        // lookup replaces them before the open returns.
        let is_checked = (self.inodes.ids).surely_allows(caller, &stat, access_mask(flags));
        let may_retry = may_retry && caller.pid.is_some();
        let needs_lookup =
            |size| may_retry && (!is_checked || known_size.is_some_and(|it| it < size));
        if open_size.is_none() && needs_lookup(stat.size) {
            let place = self.inodes.place(id);
            return Err(self.retry(caller, inode, place, Some((stat, Some(newest)))));
        }
        let (file, is_newest) = self.join(reserved, newest).await?;
        if !is_newest {
            // The node id is retired now, so this finds the version for the second attempt.
            self.open_by_name(caller, inode).await?;
            return Err(Errno::ESTALE);
        }
        let size = file.view.lock().stat.size;
        if caller.pid.is_none() {
            if !is_checked {
                Box::pin(self.ensure_kernel_has_checked(&file, &stat, arrived)).await?;
            }
            if known_size.is_some_and(|it| it < size.min(stat.size)) && !is_write_only(flags) {
                Box::pin(self.raise_kernels_size(&file)).await?;
            }
        }
        if needs_lookup(size.min(stat.size)) {
            Err(self.retry(caller, inode, self.inodes.place(id), Some((stat, None))))
        } else {
            Ok(file)
        }
    }

    /// Opens what the inode's name leads to. Fails with ESTALE unless the inode can show that.
    async fn open_by_name(&self, caller: &Caller, inode: u64) -> Result<Newest> {
        let id = self.inodes.file_id(inode);
        let place = self.inodes.place(id);
        let path = self.inodes.path_by_name(id);
        let opened = self.newest(async { self.open_at(&path?).await });
        let opened = opened.await;
        let (errno, newest) = match opened {
            Ok(newest) if newest.stat.id == id => {
                if self.inodes.inode_of(id) == inode {
                    return Ok(newest);
                } else {
                    (Errno::ESTALE, Some(newest))
                }
            }
            Ok(other) => {
                let path = other.handle.path().clone();
                let errno = self
                    .inodes
                    .stale_open(id, Reason::StalePath.at(&path))
                    .await;
                // The other file counts only if it is in the same directory. Below `.snap`, it
                // belongs to another snapshot.
                let parent = place.as_ref().map(|(parent, _)| self.inodes.path(*parent));
                let is_beside = !is_in_snapshots(id)
                    && parent.is_some_and(|parent| parent.ok() == path.parent());
                (errno, is_beside.then_some(other))
            }
            Err(error) => (self.inodes.stale_open(id, error).await, None),
        };
        if errno == Errno::ESTALE {
            if let Some(other) = newest.as_ref().filter(|_| caller.pid.is_none()) {
                Box::pin(self.await_former_name(other.stat.id, id)).await;
            }
            let found = newest.map(|newest| (newest.stat.clone(), Some(newest)));
            self.retry(caller, inode, place, found);
        }
        Err(errno)
    }

    /// Prepares the second attempt of an open, and returns the error that makes the kernel start it.
    fn retry(
        &self,
        caller: &Caller,
        inode: u64,
        place: Option<(FileId, Name)>,
        found: Option<(Stat, Option<Newest>)>,
    ) -> Errno {
        let found = found
            .zip(place)
            .map(|((stat, newest), place)| FirstAttempt {
                place,
                stat,
                newest: newest.map(Box::new),
            });
        (self.retries).expect_open(caller.pid, self.clock(), inode, found);
        Errno::ESTALE
    }

    /// Runs a request that opens a file, and records what it shows.
    pub(super) async fn newest(
        &self,
        open: impl Future<Output = dfs_client::Result<FileHandle>>,
    ) -> dfs_client::Result<Newest> {
        let asked = self.clock();
        let started = self.inodes.start();
        let handle = open.await?;
        let stat = self.stat_of(&handle)?;
        self.inodes.learn(started, stat.clone());
        Ok(Newest {
            handle,
            stat,
            asked,
        })
    }

    /// Checks the rights for an open. The cluster lets an owner read and write whatever the mode, and
    /// would reject another writer only at its commit.
    async fn check_access(&self, newest: &Newest, flags: OpenFlags) -> Result<()> {
        let path = Some(newest.handle.path().clone());
        self.inodes
            .check(&newest.stat, path, access_mask(flags))
            .await
    }

    /// Returns the open file of the reserved inode, and whether it is at this version or a later one.
    async fn join(&self, reserved: &Use, newest: Newest) -> Result<(Arc<OpenFile>, bool)> {
        if !self.is_reserved_for(reserved, newest.stat.id) {
            return Err(Errno::ESTALE);
        }
        let (file, unused) = self.install(reserved, newest.handle, &newest.stat, newest.asked);
        let Some(handle) = unused else {
            return Ok((file, true));
        };
        let mut content = file.content.lock().await;
        let home = file.view.lock().home;
        let is_newest = match home {
            Home::File => {
                let how = Follow::SameGeneration;
                let adopted = self.adopt(&file, &mut content, handle, how, newest.asked);
                let adopted = adopted.await;
                adopted.map_err(|error| errno::report("open", &error))? != Refreshed::Kept
            }
            Home::Unlinked | Home::Snapshot => true,
            Home::Copy => false,
        };
        drop(content);
        Ok((file, is_newest))
    }

    /// Adds a descriptor to an open file.
    async fn describe(
        &self,
        caller: &Caller,
        file: Arc<OpenFile>,
        reserved: Use,
        flags: OpenFlags,
    ) -> Result<Opened> {
        let access = flags.0 & libc::O_ACCMODE;
        let truncates = flags.0 & libc::O_TRUNC != 0;
        let can_write = access != libc::O_RDONLY || truncates;
        if can_write {
            self.ensure_writable(&file).await?;
        }
        // Bypass the page cache. Pages are of no use to a descriptor that cannot read, and wrong
        // for one that appends. But Linux 6.1 splits each direct write of the NFS server into pages.
        let is_write_only = access == libc::O_WRONLY && !caller.is_nfsd;
        let is_uncached = is_write_only || flags.0 & libc::O_APPEND != 0;
        let mut content = file.content.lock().await;
        if can_write {
            content.writer = Some(self.writer_after_open(caller, &file, &content, flags));
        }
        if truncates {
            caller.ensure_waiting()?;
            content.handle.set_role(self.inodes.role());
            self.change(&file, &mut content, ContentChange::Replace)
                .await?;
        }
        if access == libc::O_RDWR {
            content.handle.allow_mappings();
        }
        // `cp`, `tar` and the like expect no other writer, and must not wait at each write.
        let is_alone = truncates || caller.is(file.view.lock().creator);
        let opened_at = content.handle.etag().filter(|_| !content.handle.is_dirty());
        // A mapping may have filled a hole, which `SEEK_DATA` would skip. The kernel writes such pages
        // back when the open drops them.
        let may_hide_data =
            content.handle.hole_bytes() > 0 && file.view.lock().cached_descriptors > 0;
        let epoch = {
            let mut view = file.view.lock();
            let is_fresh = view.is_new && view.descriptors == 0;
            if can_write && !is_fresh {
                // The handle outlives a writer while any other process has the file open.
                content.handle.keep_last_commit();
            }
            // An open drops the kernel's pages, but not the size that it has cached.
            if std::mem::take(&mut view.is_kernel_behind) && !is_fresh {
                self.inodes.notifier.invalidate_attrs(file.inode);
            }
            view.descriptors += 1;
            view.cached_descriptors += usize::from(!is_uncached);
            view.epoch
        };
        drop(content);

        let mut reply = FopenFlags::empty();
        reply.set(FopenFlags::FOPEN_DIRECT_IO, is_uncached);
        let has_pages = opened_at.is_some() && self.cached_pages.get(&file.inode) == opened_at;
        if !has_pages {
            // Forget which version the kernel has cached. Its pages will be of another one, and the
            // recorded version can become current again.
            self.cached_pages.remove(&file.inode);
        }
        reply.set(FopenFlags::FOPEN_KEEP_CACHE, has_pages && !may_hide_data);
        let handle = self.add_descriptor(Descriptor {
            place: self.inodes.place(file.id.get()),
            writes_through: self.inodes.options.strict && !is_alone,
            file,
            can_write,
            can_map: access == libc::O_RDWR,
            role: self.inodes.role(),
            is_uncached,
            is_direct: is_uncached || flags.0 & libc::O_DIRECT != 0,
            opener: caller.pid,
            opened_at,
            epoch: epoch.into(),
            _use: reserved,
        });
        Ok(Opened {
            handle,
            flags: reply,
        })
    }

    /// Creates an empty file in the cluster and opens it. Without `O_EXCL`, opens the file that
    /// another client has created since the kernel's lookup.
    pub async fn create(
        &self,
        caller: &Caller,
        parent: u64,
        name: &OsStr,
        mode: u32,
        flags: OpenFlags,
    ) -> Result<(Entry, Opened)> {
        let parent = self.inodes.id_to_change(parent)?;
        let name = errno::name(name)?;
        let attrs = self.inodes.for_new(caller, parent, Some(mode)).await;
        let (attrs, acls) = attrs.map_err(|error| errno::report("create", &error))?;
        let create = |path: DfsPath| {
            let mut handle = self
                .inodes
                .client
                .files()
                .create(&path, &self.handle_options);
            handle.set_parent(parent);
            handle.set_role(self.inodes.role());
            handle.set_attrs(attrs.clone());
            async move { handle.commit().await.map(|_| handle) }
        };
        for _ in 0..CREATES_MAX {
            caller.ensure_waiting()?;
            let asked = self.clock();
            let error = match self.inodes.in_dir(parent, &name, create).await {
                Ok(mut handle) => {
                    handle.inherit_acls(&acls);
                    let stat = self
                        .stat_of(&handle)
                        .map_err(|e| errno::report("create", &e))?;
                    self.inodes.created(parent, &name, stat.clone(), true);
                    let newest = Newest {
                        handle,
                        stat,
                        asked,
                    };
                    return self.enter(caller, parent, &name, newest, flags, true).await;
                }
                Err(error) => error,
            };
            self.inodes.expire_name(parent, &name);
            let is_taken = error.code == Code::Exists || error.is(Reason::IsDir);
            match (is_taken, flags.0 & libc::O_EXCL != 0) {
                (false, _) => return Err(errno::report("create", &error)),
                (true, true) => return Err(Errno::EEXIST),
                (true, false) => {}
            }
            if let Some(newest) = self.open_taken(caller, parent, &name, flags).await? {
                let entered = self.enter(caller, parent, &name, newest, flags, false);
                return entered.await;
            }
        }
        Err(Errno::ESTALE)
    }

    /// Opens the file that has taken a name. Returns `None` if that is free again.
    async fn open_taken(
        &self,
        caller: &Caller,
        parent: FileId,
        name: &Name,
        flags: OpenFlags,
    ) -> Result<Option<Newest>> {
        let open = async { self.open_at(&self.inodes.child_path(parent, name)?).await };
        let newest = match self.newest(open).await {
            Ok(newest) => newest,
            Err(error) if error.is(Reason::NoSuchEntry) => return Ok(None),
            // After ESTALE the kernel finds the link, directory or special file, and opens that.
            Err(error) if error.code == Code::Conflict => return Err(Errno::ESTALE),
            Err(error) => return Err(errno::report("open", &error)),
        };
        self.check_access(&newest, flags).await?;
        // The kernel checks no permission on a file that it takes for newly created.
        if (self.inodes.ids).surely_allows(caller, &newest.stat, access_mask(flags)) {
            Ok(Some(newest))
        } else {
            Err(Errno::ESTALE)
        }
    }

    /// Gives the kernel an entry and a descriptor for a file that a CREATE has made or found.
    async fn enter(
        &self,
        caller: &Caller,
        parent: FileId,
        name: &Name,
        newest: Newest,
        mut flags: OpenFlags,
        is_new: bool,
    ) -> Result<(Entry, Opened)> {
        let is_creator = is_new && flags.0 & (libc::O_EXCL | libc::O_TRUNC) != 0;
        if is_new {
            flags.0 &= !libc::O_TRUNC;
        }
        let stat = newest.stat.clone();
        let ttl = Duration::ZERO;
        let mut entry = self.inodes.entry(parent, name, &Known { stat, ttl });
        let inode = entry.attr.ino.0;
        let opened = async {
            let reserved = self.reserve(newest.stat.id, inode);
            let (file, true) = self.join(&reserved, newest).await? else {
                return Err(Errno::ESTALE);
            };
            file.view.lock().is_new = is_new;
            file.view.lock().creator = caller.pid.filter(|_| is_creator && !caller.is_nfsd);
            let opened = self.describe(caller, file.clone(), reserved, flags).await?;
            let view = file.view.lock();
            entry.attr = self.inodes.ids.file_attr(&view.stat);
            entry.entry_ttl = self.ttl(&view);
            self.note_cached_name(view.stat.id);
            if entry.attr.ino.0 == inode {
                entry.attr_ttl = entry.entry_ttl;
            }
            entry.attr.ino.0 = inode;
            Ok(opened)
        };
        let opened = opened.await.inspect_err(|_| self.inodes.forget(inode, 1))?;
        Ok((entry, opened))
    }
}

/// Returns whether an open can read nothing of the present content.
fn is_write_only(flags: OpenFlags) -> bool {
    flags.0 & libc::O_ACCMODE == libc::O_WRONLY || flags.0 & libc::O_TRUNC != 0
}

/// Returns the rights that an open needs.
fn access_mask(flags: OpenFlags) -> i32 {
    let mask = match flags.0 & libc::O_ACCMODE {
        _ if flags.0 & O_EXEC != 0 => libc::X_OK,
        libc::O_RDONLY => libc::R_OK,
        libc::O_WRONLY => libc::W_OK,
        _ => libc::R_OK | libc::W_OK,
    };
    match flags.0 & libc::O_TRUNC {
        0 => mask,
        _ => mask | libc::W_OK,
    }
}
