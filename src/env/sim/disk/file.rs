//! One open file of the simulated disk.

use crate::disk::DiskFile;
use crate::sim::disk::SimDisk;
use crate::sim::disk::content::PAGE_BYTES;
use crate::sim::disk::fault::{OpKind, Verdict, crashed};
use crate::sim::disk::inode::UnsyncedChange;
use crate::sim::disk::tree::InodeRef;
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Largest offset (8 EiB minus one page), so that adding a length to an offset cannot overflow.
const OFFSET_MAX: u64 = i64::MAX as u64 - PAGE_BYTES;

pub struct SimFile {
    disk: SimDisk,
    /// The path that the file was opened with. Faults are matched against it.
    path: PathBuf,
    inode: InodeRef,
    writable: bool,
}

impl SimFile {
    pub fn new(disk: SimDisk, path: &Path, inode: InodeRef, writable: bool) -> Self {
        SimFile {
            disk,
            path: path.to_owned(),
            inode,
            writable,
        }
    }

    /// Checks that the file is writable and that the range is valid.
    fn check(&self, offset: u64, len: u64) -> io::Result<()> {
        if !self.writable {
            return Err(rustix::io::Errno::BADF.into());
        }
        match offset.checked_add(len) {
            Some(end) if end <= OFFSET_MAX => Ok(()),
            _ => Err(ErrorKind::InvalidInput.into()),
        }
    }

    fn change(&self, op: OpKind, change: UnsyncedChange) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        state.change(op, &self.path, &self.inode, change)
    }

    fn write_now(&self, offset: u64, parts: &[Bytes]) -> io::Result<()> {
        let data = match parts {
            [part] => part.clone(),
            parts => {
                let mut all = BytesMut::new();
                parts.iter().for_each(|part| all.extend_from_slice(part));
                all.freeze()
            }
        };
        self.check(offset, data.len() as u64)?;
        self.change(OpKind::Write, UnsyncedChange::Write { offset, data })
    }

    async fn sync_now(&self) -> io::Result<()> {
        // A sync makes durable only the writes that preceded the call.
        let upto = self.inode.lock().changes();
        let latency = self.disk.state.lock().latency;
        if !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }
        self.disk.wait_while_hung(&self.path).await;
        let mut state = self.disk.state.lock();
        let state = &mut *state;
        let mut inode = self.inode.lock();
        match state.plan.admit(OpKind::Sync, &self.path)? {
            Verdict::Proceed => {
                inode.sync(upto);
                Ok(())
            }
            Verdict::Fail(error) => {
                inode.fail_sync(upto, &mut state.rng);
                Err(error.into())
            }
            Verdict::PowerCut => Err(crashed()),
        }
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        async move {
            self.disk.wait_while_hung(&self.path).await;
            let mut state = self.disk.state.lock();
            state.plan.admit(OpKind::Read, &self.path)?.into_result()?;
            state.plan.admit_read(&self.path, offset, len)?;
            Ok(Bytes::from(self.inode.lock().live().read(offset, len)))
        }
        .boxed()
    }

    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        async move {
            self.disk.wait_while_hung(&self.path).await;
            self.write_now(offset, &parts)
        }
        .boxed()
    }

    fn write_sync(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        async move {
            self.disk.wait_while_hung(&self.path).await;
            self.write_now(offset, &parts)?;
            self.sync_now().await
        }
        .boxed()
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        self.sync_now().boxed()
    }

    fn len(&self) -> BoxFuture<'_, io::Result<u64>> {
        async move {
            self.disk.wait_while_hung(&self.path).await;
            let mut state = self.disk.state.lock();
            state.plan.admit(OpKind::Len, &self.path)?.into_result()?;
            Ok(self.inode.lock().live().len())
        }
        .boxed()
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        async move {
            self.disk.wait_while_hung(&self.path).await;
            self.check(0, len)?;
            self.change(OpKind::SetLen, UnsyncedChange::SetLen(len))
        }
        .boxed()
    }

    fn zero(&self, offset: u64, len: u64) -> BoxFuture<'_, io::Result<()>> {
        async move {
            self.disk.wait_while_hung(&self.path).await;
            self.check(offset, len)?;
            self.change(OpKind::Zero, UnsyncedChange::Zero { offset, len })
        }
        .boxed()
    }
}
