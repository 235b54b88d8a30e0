//! MKDIR, MKNOD and SYMLINK. CREATE opens its file, and belongs to `files`.

use super::state::Namespace;
use crate::attr::{Stat, device};
use crate::errno::{self, Result};
use crate::kernel::{Caller, Entry};
use bytes::Bytes;
use dfs_client::types::{DfsPath, FileId, Kind, Name, Precondition, Special};
use dfs_client::{AttrChanges, Body, Data, Error};
use dfs_client::{Op, PosixOptions, Target, Write};
use fuser::{Errno, FileType};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// What to create.
pub(super) enum New {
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
                    posix: None,
                };
            }
            New::EmptyFile => Body::Replace {
                data: Data::default(),
                hash: None,
                checksum: None,
            },
            New::Special(special) => Body::Special(special.clone()),
        };
        Op::Write(Box::new(Write {
            target: Target::Path(path),
            precondition: Precondition::Absent,
            attrs,
            body,
            skip_if_equal: false,
            posix: None,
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
        let (attrs, acls) = attrs.map_err(|error| errno::report(call, &error))?;
        let created = self.send(dir, &name, attrs, new).await;
        let created = created.map(|stat| Stat {
            acls: acls.for_child(stat.kind),
            ..stat
        });
        self.finish(call, dir, &name, created, true)
    }

    pub(super) async fn send(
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
        let client = &self.inodes.acting();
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
    pub(super) fn finish(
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
        if stat.kind == Kind::Dir {
            self.files.note_new_dir(dir, stat.id);
        }
        let known = self.inodes.created(dir, name, stat, is_exact);
        Ok(self.inodes.entry(dir, name, &known))
    }
}

pub(super) fn no_attrs() -> Error {
    Error::failed("unexpected response from the node (expected attributes)").unknown_outcome()
}
