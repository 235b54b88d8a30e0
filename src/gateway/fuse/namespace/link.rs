//! LINK: a hard link within a directory, and a copy by reference where the cluster cannot make one.

use super::create::{New, no_attrs};
use super::state::{LinkCopy, Namespace};
use crate::attr::{Stat, device};
use crate::errno::{self, Result};
use crate::inodes::{Known, LookedUp, is_in_snapshots};
use crate::kernel::{Attr, Entry};
use dfs_client::types::{DfsPath, FileId, Kind, Name, SET_ID_BITS, Special};
use dfs_client::{AttrChanges, FileHandle, HandleOptions, ModeChange};
use dfs_client::{Op, OpOutput, PosixOptions, Reason, XattrChange};
use fuser::{Errno, INodeNo};
use std::ffi::OsStr;
use std::time::Duration;

/// How long a copy shows the inode number of its source. git compares them right after the call.
const SAME_INODE_FOR: Duration = Duration::from_secs(5);
/// How long a writer may take to disappear, and how often that is checked. `close` returns before the
/// mount has handled its RELEASE.
const RELEASE_WAIT_MAX: Duration = Duration::from_millis(500);
const RELEASE_POLL: Duration = Duration::from_millis(1);

impl Namespace {
    /// Gives a file a further name, or copies it there. Either fails if the name is taken.
    pub async fn link(&self, inode: u64, parent: u64, name: &OsStr) -> Result<Entry> {
        let dir = self.inodes.id_to_change(parent)?;
        let id = self.inodes.file_id(inode);
        if is_in_snapshots(id) {
            return Err(Errno::EXDEV);
        }
        let name = errno::name(name)?;
        // Commit first, so that a file does not get its final name before its content.
        self.files.commit(id).await?;
        let known = self.inodes.stat(id).await;
        let mut stat = known.map_err(|error| errno::report("link", &error))?.stat;
        if stat.nlink == 0 {
            return Err(Errno::ENOENT);
        }
        let linked = match Box::pin(self.send_link(id, dir, &name)).await {
            Err(error) if error.is(Reason::CannotLink) => {
                return Box::pin(self.link_by_copy(stat, dir, &name)).await;
            }
            linked => linked,
        };
        self.inodes.expire_name(dir, &name);
        self.inodes.changed(id, None);
        self.files.attrs_changed(id);
        stat.set(&linked.map_err(|error| errno::report("link", &error))?);
        stat.nlink += 1;
        self.inodes.linked(id);
        let ttl = Duration::ZERO;
        let known = Known { stat, ttl };
        let entry_ttl = ttl;
        Ok(self.entry(dir, &name, LookedUp { known, entry_ttl }).await)
    }

    async fn send_link(
        &self,
        id: FileId,
        dir: FileId,
        name: &Name,
    ) -> dfs_client::Result<OpOutput> {
        let inodes = &self.inodes;
        let options = PosixOptions {
            dir: Some(dir),
            entry: Some(id),
            ..PosixOptions::default()
        };
        let op = || -> dfs_client::Result<Op> {
            let from = inodes.path_by_name(id)?;
            if inodes.place(id).is_none_or(|(own, _)| own != dir) {
                return Err(Reason::CannotLink.at(&from));
            }
            let to = inodes.child_path(dir, name)?;
            Ok(Op::Link {
                from,
                to,
                posix: None,
            }
            .posix(options))
        };
        // Only the outer error makes `with_entry` look for the file.
        let request = |_| {
            let op = op();
            async move {
                match op {
                    Ok(op) => inodes.acting().fs().change_shared(op).await.map(Ok),
                    Err(error) => Ok(Err(error)),
                }
            }
        };
        inodes.with_entry(id, request).await?
    }

    /// Returns whether a copy may take the place of a hard link to a file. It would miss the later writes
    /// of a descriptor that is open now.
    pub(super) async fn may_copy(&self, id: FileId) -> bool {
        if self.inodes.options.strict_links {
            if let Ok(path) = self.inodes.path(id) {
                tracing::warn!(%path, "a hard link would be a copy, which --strict-links forbids");
            }
            return false;
        }
        let deadline = self.inodes.start() + RELEASE_WAIT_MAX;
        while self.files.has_writer(id) {
            if self.inodes.start() >= deadline {
                if let Ok(path) = self.inodes.path(id) {
                    tracing::warn!(%path, "a hard link would be a copy, but the file is open for writing");
                }
                return false;
            }
            tokio::time::sleep(RELEASE_POLL).await;
        }
        true
    }

    async fn link_by_copy(&self, stat: Stat, dir: FileId, name: &Name) -> Result<Entry> {
        let ids = &self.inodes.ids;
        let is_permitted = ids.is_owner(&stat)
            || self
                .inodes
                .check(&stat, None, libc::R_OK | libc::W_OK)
                .await
                .is_ok();
        if !is_permitted || !self.may_copy(stat.id).await {
            return Err(Errno::EPERM);
        }
        // The last writer may have left changes meanwhile.
        self.files.commit(stat.id).await?;
        let attrs = self.copied_attrs(&stat).await?;
        // The reply does not name the extended attributes and the ACL of the copy.
        let is_exact = attrs.xattrs.is_none() && stat.acls.is_empty();
        let copy = match special_of(&stat) {
            Some(special) => self.send(dir, name, attrs, New::Special(special)).await,
            None => Box::pin(self.copy_content(stat.id, dir, name, attrs)).await,
        };
        if let Ok(copy) = &copy {
            let mut copies = self.link_copies.lock();
            let noted = LinkCopy {
                source: stat.id,
                shown: copies.get(&stat.id).map_or(stat.id, |it| it.shown),
                source_ctime: stat.ctime,
                ctime: copy.ctime,
                until: self.inodes.start() + SAME_INODE_FOR,
            };
            copies.insert(copy.id, noted);
        }
        let mut entry = self.finish("link", dir, name, copy, is_exact)?;
        entry.attr_ttl = Duration::ZERO;
        Ok(entry)
    }

    /// Gives a fresh copy the inode number of its source, while neither has changed.
    pub(super) fn show_source(&self, stat: &Stat, reply: &mut Attr) {
        let Some(copy) = self.link_copies.lock().get(&stat.id).copied() else {
            return;
        };
        let source = self.inodes.cached(copy.source);
        if self.inodes.start() < copy.until
            && stat.ctime == copy.ctime
            && source.is_some_and(|source| source.stat.ctime == copy.source_ctime)
            && !self.files.has_writer(copy.source)
            && !self.files.has_writer(stat.id)
        {
            reply.attr.ino = INodeNo(copy.shown.0);
            reply.ttl = Duration::ZERO;
        } else {
            self.link_copies.lock().remove(&stat.id);
        }
    }

    /// Returns as many attributes of a file as the identity may give to its copy.
    async fn copied_attrs(&self, stat: &Stat) -> Result<AttrChanges> {
        let is_admin = self.inodes.ids.is_admin();
        let mut xattrs = (*self.xattrs_of("link", stat).await?).clone();
        (xattrs.0).retain(|name, _| is_admin || name.starts_with("user."));
        let dropped_bits = if is_admin { 0 } else { SET_ID_BITS };
        Ok(AttrChanges {
            mode: ModeChange::to(stat.mode & !dropped_bits),
            uid: is_admin.then_some(stat.uid),
            gid: self.inodes.ids.may_choose(stat.gid).then_some(stat.gid),
            mtime: Some(stat.mtime),
            acls: Some(Box::new(stat.acls.clone().into())),
            xattrs: (!xattrs.0.is_empty()).then(|| Box::new(XattrChange::Replace(xattrs))),
            ..AttrChanges::default()
        })
    }

    /// Copies a regular file by reference.
    async fn copy_content(
        &self,
        id: FileId,
        dir: FileId,
        name: &Name,
        attrs: AttrChanges,
    ) -> dfs_client::Result<Stat> {
        let client = &self.inodes.acting();
        let options = &HandleOptions {
            posix: true,
            ..HandleOptions::default()
        };
        let open = |path: DfsPath| async move {
            let source = client.files().open(&path, options).await?;
            if source.etag().is_some_and(|etag| etag.id == id) {
                Ok(source)
            } else {
                Err(Reason::StalePath.at(&path))
            }
        };
        let source: &FileHandle = &self.inodes.with_entry(id, open).await?;
        let attrs = &attrs;
        let write = |path: DfsPath| async move {
            let mut copy = client.files().create(&path, options);
            copy.set_parent(dir);
            copy.copy_from(0, source.slice(0, source.size())).await?;
            copy.set_attrs(attrs.clone());
            copy.commit().await?;
            copy.info().map(Stat::of_file).ok_or_else(no_attrs)
        };
        self.inodes.in_dir(dir, name, write).await
    }
}

/// Returns `None` for a regular file and a directory.
fn special_of(stat: &Stat) -> Option<Special> {
    Some(match stat.kind {
        Kind::Symlink => Special::Symlink(stat.target.clone().unwrap_or_default()),
        Kind::Fifo => Special::Fifo,
        Kind::Socket => Special::Socket,
        Kind::CharDevice => Special::CharDevice(device(stat.rdev)),
        Kind::BlockDevice => Special::BlockDevice(device(stat.rdev)),
        Kind::File | Kind::Dir | Kind::DeleteMarker => return None,
    })
}
