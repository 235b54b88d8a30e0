//! Passes each FUSE request to its handler.
//!
//! Requests that are not listed get ENOSYS. The kernel then fails O_TMPFILE with EOPNOTSUPP. Its
//! requests to clear set-id bits are ignored: every write and chown clears them.

use super::metrics::METRICS_NAME;
use super::pause::LockRequest;
use super::replies::{Entries, Reply, ReplyEntries, ReplyOpenDir, ReplySized};
use super::requests::Abandon::{AfterWriteBack, Never, OnExit, OnStop};
use super::requests::{KernelInit, Requests};
use crate::kernel::{Lock, SetAttr};
use bytes::Bytes;
use dfs_client::RangeMode;
use fuser::{
    AccessFlags, CopyFileRangeFlags, Errno, FallocateFlags, FileHandle, FileType, INodeNo,
};
use fuser::{InitFlags, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags};
use fuser::{ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory};
use fuser::{ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLock, ReplyLseek, ReplyOpen};
use fuser::{ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request, RequestId};
use fuser::{SecurityContext, StatxMask, Whence, WriteFlags, XattrFlags};
use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Without these, O_TRUNC would publish an empty file, locks would stay on this machine, and reads
/// would return old pages.
const REQUIRED: InitFlags = InitFlags::FUSE_ATOMIC_O_TRUNC
    .union(InitFlags::FUSE_POSIX_LOCKS)
    .union(InitFlags::FUSE_FLOCK_LOCKS)
    .union(InitFlags::FUSE_AUTO_INVAL_DATA);

/// Used if the kernel has them. WRITEBACK_CACHE is left out, because the kernel then ignores a size
/// that another machine has changed.
const WANTED: InitFlags = InitFlags::FUSE_DO_READDIRPLUS
    .union(InitFlags::FUSE_PARALLEL_DIROPS)
    // Linux has V2 from 5.11 on. Without either, a write clears set-id bits with a chmod, which only
    // the owner may send.
    .union(InitFlags::FUSE_HANDLE_KILLPRIV)
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2)
    // The umask does not apply in a directory with a default ACL.
    .union(InitFlags::FUSE_DONT_MASK)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    .union(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);

/// What fuser would ask for by default. A takeover fails between versions that negotiate different flags.
///
/// - ASYNC_DIO sends the parts of one direct write at once. They could be applied out of order, which
///   would reorder an append, and a later part could succeed after an earlier one has failed.
/// - SETXATTR_EXT only tells when an ACL must clear the set-group-id bit. `set_acl` decides that itself,
///   as it must before Linux 5.13.
const UNWANTED: InitFlags = InitFlags::FUSE_ASYNC_DIO.union(InitFlags::FUSE_SETXATTR_EXT);

/// The largest WRITE: the kernel's default limit of 256 pages.
const WRITE_BYTES_MAX: u32 = 1 << 20;

/// Read-ahead, write-back and RELEASE requests in flight. More wait in the kernel.
const BACKGROUND_REQUESTS_MAX: u16 = 64;

/// The most that one COPY_FILE_RANGE copies, which bounds its work. The caller asks for the rest.
const COPY_BYTES_MAX: u64 = 1 << 31;

/// What fuser calls for each request.
pub struct Filesystem(pub Arc<Requests>);

impl Filesystem {
    fn list(&self, req: &Request, inode: INodeNo, fh: FileHandle, offset: u64, entries: Entries) {
        let plus = matches!(entries, Entries::Plus(_));
        let reply = ReplyEntries::new(entries);
        let buffer = reply.clone();
        self.0
            .serve("readdir", req, OnStop, reply, |fs, _| async move {
                let add =
                    &mut |offset: u64, name: &OsStr, entry: &_| buffer.add(offset, name, entry);
                fs.namespace.readdir(inode.0, fh.0, offset, plus, add).await
            });
    }

    fn lock(&self, req: &Request, request: LockRequest, wait: bool, reply: ReplyEmpty) {
        let operation = if request.is_flock { "flock" } else { "setlk" };
        // An unlock may go on without its caller. A request for a lock handles signals itself.
        let abandon = request.lock.mode.map_or(OnExit, |_| Never);
        if wait && request.lock.mode.is_some() {
            let requests = self.0.clone();
            let handler =
                |fs: Arc<_>, c| async move { requests.lock_waits.serve(&fs, &c, request).await };
            self.0.start(operation, req, abandon, reply, handler);
        } else {
            let handler = |fs: Arc<_>, c| async move { request.run(&fs, &c, wait).await };
            self.0.serve(operation, req, abandon, reply, handler);
        }
    }
}

// One line for each of fuser's arguments would double the length.
#[rustfmt::skip]
impl fuser::Filesystem for Filesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let fuser::Version(major, minor) = config.kernel_abi();
        let capabilities = config.capabilities().bits();
        self.0.init.get_or_init(|| KernelInit { major, minor, capabilities });
        config.remove_capabilities(UNWANTED);
        let wanted = REQUIRED | (WANTED & config.capabilities());
        let unsupported = |what: &str| io::Error::other(format!("the kernel's FUSE lacks {what}"));
        config.add_capabilities(wanted).map_err(|_| unsupported("locks or atomic truncation"))?;
        // This turns on the kernel's checks, which would overrule an Allow on a user's own mount.
        if self.0.handlers().namespace.kernel_checks() {
            config.add_capabilities(InitFlags::FUSE_POSIX_ACL).map_err(|_| unsupported("ACLs"))?;
        }
        if self.0.handlers().namespace.is_exported() {
            config.add_capabilities(InitFlags::FUSE_EXPORT_SUPPORT).map_err(|_| unsupported("exports"))?;
        } else {
            // From Linux 6.9 on, no server then gets handles that would go stale at any time.
            let _ = config.add_capabilities(InitFlags::FUSE_NO_EXPORT_SUPPORT);
        }
        config.set_max_write(WRITE_BYTES_MAX).map_err(|_| unsupported("large writes"))?;
        config.set_max_background(BACKGROUND_REQUESTS_MAX).map_err(|_| unsupported("read-ahead"))?;
        Ok(())
    }

    fn interrupt(&self, _: &Request, id: RequestId) -> Result<(), Errno> {
        self.0.interrupt(id);
        Ok(())
    }

    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.to_owned();
        self.0.serve("lookup", req, OnStop, reply, |fs, c| async move {
            fs.namespace.lookup(&c, parent.0, &name).await
        });
    }

    fn forget(&self, _: &Request, inode: INodeNo, count: u64) {
        self.0.handlers().namespace.forget(inode.0, count);
    }

    fn getattr(&self, req: &Request, inode: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        self.0.serve("getattr", req, OnStop, reply, |fs, _| async move {
            fs.namespace.getattr(inode.0, fh.map(|fh| fh.0)).await
        });
    }

    fn statx(
        &self, req: &Request, inode: INodeNo, fh: Option<FileHandle>, _: StatxMask, reply: ReplyStatx,
    ) {
        self.0.serve("getattr", req, OnStop, reply, |fs, _| async move {
            fs.namespace.getattr(inode.0, fh.map(|fh| fh.0)).await
        });
    }

    fn setattr(
        &self, req: &Request, inode: INodeNo, changes: fuser::SetAttr, fh: Option<FileHandle>,
        _kill_suid_gid: bool, reply: ReplyAttr,
    ) {
        let fuser::SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        let mode = mode.map(bits);
        let handle = fh.map(|fh| fh.0);
        let changes = SetAttr { mode, uid, gid, size, atime, mtime, handle };
        let abandon = if size.is_some() { OnExit } else { OnStop };
        self.0.serve("setattr", req, abandon, reply, |fs, c| async move {
            fs.namespace.setattr(&c, inode.0, changes).await
        });
    }

    fn access(&self, req: &Request, inode: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        self.0.serve("access", req, OnStop, reply, |fs, _| async move {
            fs.namespace.access(inode.0, mask.bits()).await
        });
    }

    fn statfs(&self, req: &Request, _: INodeNo, reply: ReplyStatfs) {
        self.0.serve("statfs", req, OnStop, reply, |fs, _| async move { fs.namespace.statfs().await });
    }

    fn readlink(&self, req: &Request, inode: INodeNo, reply: ReplyData) {
        self.0.serve("readlink", req, OnStop, reply, |fs, _| async move {
            fs.namespace.readlink(inode.0).await.map(|target| vec![target.into()])
        });
    }

    fn mknod(
        &self, req: &Request, parent: INodeNo, name: &OsStr, kind: FileType, mode: Mode, umask: Mode,
        rdev: u32, _: Owner, _: &[SecurityContext<'_>], reply: ReplyEntry,
    ) {
        let name = name.to_owned();
        self.0.serve("mknod", req, OnStop, reply, |fs, c| async move {
            let c = c.with_umask(bits(umask));
            fs.namespace.mknod(&c, parent.0, &name, kind, bits(mode), rdev).await
        });
    }

    fn mkdir(
        &self, req: &Request, parent: INodeNo, name: &OsStr, mode: Mode, umask: Mode, _: Owner,
        _: &[SecurityContext<'_>], reply: ReplyEntry,
    ) {
        let name = name.to_owned();
        self.0.serve("mkdir", req, OnStop, reply, |fs, c| async move {
            fs.namespace.mkdir(&c.with_umask(bits(umask)), parent.0, &name, bits(mode)).await
        });
    }

    fn symlink(
        &self, req: &Request, parent: INodeNo, name: &OsStr, target: &Path, _: Owner,
        _: &[SecurityContext<'_>], reply: ReplyEntry,
    ) {
        let name = name.to_owned();
        let target = target.to_owned();
        self.0.serve("symlink", req, OnStop, reply, |fs, c| async move {
            fs.namespace.symlink(&c, parent.0, &name, &target).await
        });
    }

    fn link(&self, req: &Request, inode: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.to_owned();
        self.0.serve("link", req, OnStop, reply, |fs, _| async move {
            fs.namespace.link(inode.0, parent.0, &name).await
        });
    }

    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        self.0.serve("unlink", req, OnStop, reply, |fs, c| async move {
            fs.namespace.unlink(&c, parent.0, &name).await
        });
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        self.0.serve("rmdir", req, OnStop, reply, |fs, c| async move {
            fs.namespace.rmdir(&c, parent.0, &name).await
        });
    }

    fn rename(
        &self, req: &Request, parent: INodeNo, name: &OsStr, new_parent: INodeNo, new_name: &OsStr,
        flags: RenameFlags, _: Option<Owner>, reply: ReplyEmpty,
    ) {
        let name = name.to_owned();
        let new_name = new_name.to_owned();
        self.0.serve("rename", req, OnStop, reply, |fs, c| async move {
            fs.namespace.rename(&c, parent.0, &name, new_parent.0, &new_name, flags).await
        });
    }

    fn opendir(&self, req: &Request, inode: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.0.serve("opendir", req, OnStop, ReplyOpenDir(reply), |fs, _| async move {
            fs.namespace.opendir(inode.0).await
        });
    }

    fn readdir(
        &self, req: &Request, inode: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectory,
    ) {
        self.list(req, inode, fh, offset, Entries::Plain(reply));
    }

    fn readdirplus(
        &self, req: &Request, inode: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectoryPlus,
    ) {
        self.list(req, inode, fh, offset, Entries::Plus(reply));
    }

    fn releasedir(&self, _: &Request, _: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.0.handlers().namespace.releasedir(fh.0);
        reply.ok();
    }

    fn getxattr(&self, req: &Request, inode: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        if inode == INodeNo::ROOT && name == METRICS_NAME {
            return ReplySized(reply, size).send(Ok(self.0.metrics.value(size)));
        }
        let takeover = self.0.takeover.get().filter(|_| inode == INodeNo::ROOT);
        if let Some(value) = takeover.and_then(|it| it.attribute(name)) {
            ReplySized(reply, size).send(Ok(value));
            return self.0.readers.park_if_paused();
        }
        let name = name.to_owned();
        self.0.serve("getxattr", req, OnStop, ReplySized(reply, size), |fs, _| async move {
            fs.namespace.getxattr(inode.0, &name).await
        });
    }

    fn listxattr(&self, req: &Request, inode: INodeNo, size: u32, reply: ReplyXattr) {
        self.0.serve("listxattr", req, OnStop, ReplySized(reply, size), |fs, c| async move {
            fs.namespace.listxattr(&c, inode.0).await
        });
    }

    fn setxattr(
        &self, req: &Request, inode: INodeNo, name: &OsStr, value: &[u8], flags: XattrFlags,
        _position: u32, _kill_sgid: bool, reply: ReplyEmpty,
    ) {
        let name = name.to_owned();
        let value = value.to_vec();
        self.0.serve("setxattr", req, OnStop, reply, |fs, c| async move {
            fs.namespace.setxattr(&c, inode.0, &name, &value, flags).await
        });
    }

    fn removexattr(&self, req: &Request, inode: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        self.0.serve("removexattr", req, OnStop, reply, |fs, c| async move {
            fs.namespace.removexattr(&c, inode.0, &name).await
        });
    }

    fn create(
        &self, req: &Request, parent: INodeNo, name: &OsStr, mode: Mode, umask: Mode, flags: OpenFlags,
        _kill_suid_gid: bool, _: Owner, _: &[SecurityContext<'_>], reply: ReplyCreate,
    ) {
        let name = name.to_owned();
        self.0.serve("create", req, OnStop, reply, |fs, c| async move {
            fs.files.create(&c.with_umask(bits(umask)), parent.0, &name, bits(mode), flags).await
        });
    }

    fn open(
        &self, req: &Request, inode: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen,
    ) {
        self.0.serve("open", req, OnStop, reply, |fs, c| async move {
            fs.files.open(&c, inode.0, flags).await
        });
    }

    fn read(
        &self, req: &Request, _: INodeNo, fh: FileHandle, offset: u64, size: u32, _: OpenFlags,
        _: Option<LockOwner>, reply: ReplyData,
    ) {
        self.0.serve("read", req, OnStop, reply, |fs, _| async move {
            fs.files.read(fh.0, offset, size).await
        });
    }

    fn write(
        &self, req: &Request, _: INodeNo, fh: FileHandle, offset: u64, data: &[u8],
        write_flags: WriteFlags, flags: OpenFlags, _: Option<LockOwner>, reply: ReplyWrite,
    ) {
        let data = Bytes::copy_from_slice(data);
        let is_mapped = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let abandon = if is_mapped { AfterWriteBack } else { OnExit };
        self.0.serve("write", req, abandon, reply, |fs, c| async move {
            fs.files.write(&c, fh.0, offset, data, write_flags, flags).await
        });
    }

    fn flush(&self, req: &Request, _: INodeNo, fh: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        self.0.serve("flush", req, OnExit, reply, |fs, c| async move {
            fs.files.flush(&c, fh.0, owner.0).await
        });
    }

    fn fsync(&self, req: &Request, _: INodeNo, fh: FileHandle, _data_only: bool, reply: ReplyEmpty) {
        self.0.serve("fsync", req, OnStop, reply, |fs, _| async move { fs.files.fsync(fh.0).await });
    }

    fn fsyncdir(&self, req: &Request, dir: INodeNo, _: FileHandle, _data_only: bool, reply: ReplyEmpty) {
        self.0.serve("fsyncdir", req, OnStop, reply, |fs, _| async move { fs.files.sync_queue(dir.0).await });
    }

    fn release(
        &self, req: &Request, _: INodeNo, fh: FileHandle, _: OpenFlags, _: Option<LockOwner>,
        _flush: bool, reply: ReplyEmpty,
    ) {
        self.0.serve("release", req, Never, reply, |fs, _| async move {
            fs.files.release(fh.0).await
        });
    }

    fn fallocate(
        &self, req: &Request, _: INodeNo, fh: FileHandle, offset: u64, length: u64,
        mode: FallocateFlags, reply: ReplyEmpty,
    ) {
        self.0.serve("fallocate", req, OnExit, reply, |fs, c| async move {
            fs.files.fallocate(&c, fh.0, offset, length, mode).await
        });
    }

    fn lseek(
        &self, req: &Request, _: INodeNo, fh: FileHandle, offset: u64, whence: Whence, reply: ReplyLseek,
    ) {
        self.0.serve("lseek", req, OnStop, reply, |fs, _| async move {
            fs.files.lseek(fh.0, offset, whence).await
        });
    }

    fn copy_file_range(
        &self, req: &Request, _: INodeNo, from: FileHandle, from_offset: u64, _: INodeNo,
        to: FileHandle, to_offset: u64, length: u64, _: CopyFileRangeFlags, reply: ReplyCopyFileRange,
    ) {
        let length = length.min(COPY_BYTES_MAX);
        self.0.serve("copy_file_range", req, OnExit, reply, |fs, c| async move {
            fs.files.copy_file_range(&c, from.0, from_offset, to.0, to_offset, length).await
        });
    }

    fn getlk(
        &self, req: &Request, _: INodeNo, fh: FileHandle, owner: LockOwner, start: u64, end: u64,
        kind: LockType, reply: ReplyLock,
    ) {
        self.0.serve("getlk", req, OnStop, reply, |fs, _| async move {
            let lock = Lock { owner: owner.0, start, end, mode: lock_mode(kind), pid: 0 };
            let conflict = fs.files.getlk(fh.0, lock).await?;
            Ok(conflict.unwrap_or(Lock { mode: None, ..lock }))
        });
    }

    fn setlk(
        &self, req: &Request, inode: INodeNo, fh: FileHandle, owner: LockOwner, start: u64, end: u64,
        kind: LockType, pid: u32, wait: bool, reply: ReplyEmpty,
    ) {
        let mode = lock_mode(kind);
        let lock = Lock { owner: owner.0, start, end, mode, pid };
        self.lock(req, LockRequest::new(req, inode.0, fh.0, lock), wait, reply);
    }

    fn flock(
        &self, req: &Request, inode: INodeNo, fh: FileHandle, owner: LockOwner, kind: LockType,
        pid: u32, wait: bool, reply: ReplyEmpty,
    ) {
        let mode = lock_mode(kind);
        let lock = Lock { owner: owner.0, start: 0, end: i64::MAX as u64, mode, pid };
        let request = LockRequest { is_flock: true, ..LockRequest::new(req, inode.0, fh.0, lock) };
        self.lock(req, request, wait, reply);
    }
}

fn bits(mode: Mode) -> u32 {
    mode.bits().into()
}

fn lock_mode(kind: LockType) -> Option<RangeMode> {
    match kind {
        LockType::Read => Some(RangeMode::Shared),
        LockType::Write => Some(RangeMode::Exclusive),
        LockType::Unlock => None,
    }
}
