//! MKDIR, MKNOD, SYMLINK and LINK. CREATE opens its file, and belongs to `files`.

use super::state::Namespace;
use crate::attr::{Stat, device};
use crate::errno::{self, Result};
use crate::inodes::is_in_snapshots;
use crate::kernel::{Caller, Entry};
use bytes::Bytes;
use dfs_client::types::{DfsPath, FileId, Kind, Name, Precondition, SET_ID_BITS, Special};
use dfs_client::{AttrChanges, Body, Data, Error, FileHandle, HandleOptions, ModeChange};
use dfs_client::{Op, PosixOptions, Reason, Target, Write, XattrChange};
use fuser::{Errno, FileType};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// What to create.
enum New {
    Dir,
    EmptyFile,
    Special(Special),
}

impl New {
    fn op(&self, path: DfsPath, attrs: AttrChanges) -> Op {
        let body = match self {
            New::Dir => {
                let parents = false;
                return Op::Mkdir {
                    path,
                    parents,
                    attrs,
                };
            }
            New::EmptyFile => Body::Replace {
                data: Data::default(),
                hash: None,
            },
            New::Special(special) => Body::Special(special.clone()),
        };
        Op::Write(Box::new(Write {
            target: Target::Path(path),
            precondition: Precondition::Absent,
            attrs,
            body,
            skip_if_equal: false,
        }))
    }

    /// Returns the attributes that the cluster's reply lacks.
    fn stat(&self, id: FileId) -> Stat {
        match self {
            New::Dir => Stat {
                nlink: 2,
                ..Stat::bare(id, Kind::Dir)
            },
            New::EmptyFile => Stat::bare(id, Kind::File),
            New::Special(special) => {
                let mut stat = Stat::bare(id, special.kind());
                stat.set_special(special);
                stat
            }
        }
    }
}

impl Namespace {
    /// Creates a directory.
    pub async fn mkdir(
        &self,
        caller: &Caller,
        parent: u64,
        name: &OsStr,
        mode: u32,
    ) -> Result<Entry> {
        (self.create("mkdir", caller, parent, name, Some(mode), New::Dir)).await
    }

    /// Creates an empty file, a FIFO, a socket or a device.
    pub async fn mknod(
        &self,
        caller: &Caller,
        parent: u64,
        name: &OsStr,
        kind: FileType,
        mode: u32,
        rdev: u32,
    ) -> Result<Entry> {
        let new = match kind {
            FileType::RegularFile => New::EmptyFile,
            FileType::NamedPipe => New::Special(Special::Fifo),
            FileType::Socket => New::Special(Special::Socket),
            FileType::CharDevice => New::Special(Special::CharDevice(device(rdev))),
            FileType::BlockDevice => New::Special(Special::BlockDevice(device(rdev))),
            FileType::Directory | FileType::Symlink => return Err(Errno::EINVAL),
        };
        (self.create("mknod", caller, parent, name, Some(mode), new)).await
    }

    /// Creates a symbolic link.
    pub async fn symlink(
        &self,
        caller: &Caller,
        parent: u64,
        name: &OsStr,
        target: &Path,
    ) -> Result<Entry> {
        let target = Bytes::copy_from_slice(target.as_os_str().as_bytes());
        let new = New::Special(Special::Symlink(target));
        (self.create("symlink", caller, parent, name, None, new)).await
    }

    /// Fails with `EPERM`, as link(2) does on every file system without hard links. With
    /// `--copy-links`, makes a copy that shares the chunks of the original.
    pub async fn link(&self, inode: u64, parent: u64, name: &OsStr) -> Result<Entry> {
        let dir = self.inodes.id_to_change(parent)?;
        if !self.inodes.options.copy_links {
            return Err(Errno::EPERM);
        }
        let id = self.inodes.file_id(inode);
        if is_in_snapshots(id) {
            return Err(Errno::EXDEV);
        }
        let name = errno::name(name)?;
        self.files.commit(id).await?;
        let stat = self.known("link", inode, None).await?.stat;
        if stat.nlink == 0 {
            return Err(Errno::ENOENT);
        }
        let attrs = self.copied_attrs(&stat).await?;
        // The reply does not name the extended attributes of the copy.
        let is_exact = attrs.xattrs.is_none();
        let special = match stat.kind {
            Kind::File => {
                let copy = Box::pin(self.copy(id, dir, &name, attrs)).await;
                return self.finish("link", dir, &name, copy, is_exact);
            }
            Kind::Symlink => Special::Symlink(stat.target.unwrap_or_default()),
            Kind::Fifo => Special::Fifo,
            Kind::Socket => Special::Socket,
            Kind::CharDevice => Special::CharDevice(device(stat.rdev)),
            Kind::BlockDevice => Special::BlockDevice(device(stat.rdev)),
            Kind::Dir | Kind::DeleteMarker => return Err(Errno::EPERM),
        };
        let created = self.send(dir, &name, attrs, New::Special(special)).await;
        self.finish("link", dir, &name, created, is_exact)
    }

    async fn create(
        &self,
        call: &str,
        caller: &Caller,
        parent: u64,
        name: &OsStr,
        mode: Option<u32>,
        new: New,
    ) -> Result<Entry> {
        let dir = self.inodes.id_to_change(parent)?;
        let name = errno::name(name)?;
        let attrs = self.inodes.for_new(caller, dir, mode).await;
        let attrs = attrs.map_err(|error| errno::report(call, &error))?;
        let created = self.send(dir, &name, attrs, new).await;
        self.finish(call, dir, &name, created, true)
    }

    async fn send(
        &self,
        dir: FileId,
        name: &Name,
        attrs: AttrChanges,
        new: New,
    ) -> dfs_client::Result<Stat> {
        let options = PosixOptions {
            dir: Some(dir),
            ..PosixOptions::default()
        };
        let client = &self.inodes.client;
        let request = |path| {
            client
                .fs()
                .change_shared(new.op(path, attrs.clone()).posix(options))
        };
        let output = self.inodes.in_dir(dir, name, request).await?;
        let mut stat = new.stat(output.etag.id);
        if !stat.set(&output) {
            return Err(no_attrs());
        }
        stat.created = stat.ctime;
        stat.atime = stat.ctime;
        Ok(stat)
    }

    /// Records the result of a creation, and returns the reply.
    fn finish(
        &self,
        call: &str,
        dir: FileId,
        name: &Name,
        created: dfs_client::Result<Stat>,
        is_exact: bool,
    ) -> Result<Entry> {
        let stat = created.map_err(|error| {
            self.inodes.expire_name(dir, name);
            errno::report(call, &error)
        })?;
        let known = self.inodes.created(dir, name, stat, is_exact);
        Ok(self.inodes.entry(dir, name, &known))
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
            gid: is_admin.then_some(stat.gid),
            mtime: Some(stat.mtime),
            atime: None,
            xattrs: (!xattrs.0.is_empty()).then(|| Box::new(XattrChange::Replace(xattrs))),
        })
    }

    /// Copies a regular file by reference.
    async fn copy(
        &self,
        id: FileId,
        dir: FileId,
        name: &Name,
        attrs: AttrChanges,
    ) -> dfs_client::Result<Stat> {
        let client = &self.inodes.client;
        let options = &HandleOptions::default();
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

fn no_attrs() -> Error {
    Error::failed("unexpected response from the node (expected attributes)").unknown_outcome()
}
