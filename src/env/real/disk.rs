//! The production `Disk`, backed by the operating system's files. Each call is one job on a thread
//! pool.
//!
//! Dropping a future does not cancel its operation: the operation completes and its result is
//! discarded.

use crate::disk::{Disk, DiskFile, OpenMode, Space};
use crate::real::pool::{Pool, abort_process};
use crate::real::{file, seeks};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

/// Only the node's user may access its files and directories.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;
/// Below this, the copy into the page cache costs less than a separate wait for the device.
const DIRECT_BYTES_MIN: usize = 128 << 10;

/// The node's file system.
pub struct RealDisk {
    pub(super) pools: Arc<Pools>,
}

pub(super) struct Pools {
    /// Runs all operations except `write_sync` and `write_bulk_sync`.
    pub(super) disk: Pool,
    /// Runs `write_sync`, so that log appends do not queue behind large writes.
    pub(super) log: Pool,
    /// Runs `write_bulk_sync`, so that neither log appends nor reads queue behind it.
    pub(super) bulk: Pool,
    /// Held while the requests of one read-ahead are queued, so that they reach the disk in a row.
    reading_ahead: Arc<Mutex<()>>,
}

impl RealDisk {
    /// `log_threads` run only `write_sync`. `disk_threads` run `write_bulk_sync`, and as many again
    /// all other operations.
    pub fn new(disk_threads: usize, log_threads: usize) -> Self {
        RealDisk {
            pools: Arc::new(Pools {
                disk: Pool::new("dfs-disk", disk_threads, abort_process),
                log: Pool::new("dfs-log", log_threads, abort_process),
                bulk: Pool::new("dfs-bulk", disk_threads, abort_process),
                reading_ahead: Arc::default(),
            }),
        }
    }

    fn run<'a, T: Send + 'static>(
        &'a self,
        path: &'a Path,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'a, io::Result<T>> {
        async move {
            let path = path.to_owned();
            run_on(&self.pools.disk, move || work(&path)).await
        }
        .boxed()
    }
}

/// Runs `work` on a thread of the pool and waits for it.
async fn run_on<T: Send + 'static>(
    pool: &Pool,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (send, receive) = oneshot::channel();
    pool.submit(Box::new(move || {
        // The receiver may be gone (a cancelled request); the result is then not needed.
        let _ = send.send(work());
    }));
    receive
        .await
        .expect("a disk job either sends its result or aborts the process")
}

impl Disk for RealDisk {
    fn open<'a>(
        &'a self,
        path: &'a Path,
        mode: OpenMode,
    ) -> BoxFuture<'a, io::Result<Arc<dyn DiskFile>>> {
        let pools = self.pools.clone();
        self.run(path, move |path| {
            let file = open_file(path, mode)?;
            let file: Arc<dyn DiskFile> = Arc::new(RealFile {
                file: Arc::new(file),
                direct: Arc::default(),
                pools,
            });
            Ok(file)
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let to = to.to_owned();
        self.run(from, move |from| fs::rename(from, to))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.run(path, |path| fs::remove_file(path))
    }

    fn create_dir<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.run(path, create_dir_durably)
    }

    fn list<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Vec<PathBuf>>> {
        self.run(path, |path| {
            let mut names = fs::read_dir(path)?
                .map(|entry| Ok(PathBuf::from(entry?.file_name())))
                .collect::<io::Result<Vec<_>>>()?;
            names.sort();
            Ok(names)
        })
    }

    fn sync_dir<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.run(path, sync_dir)
    }

    fn space<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Space>> {
        self.run(path, |path| {
            let stat = rustix::fs::statvfs(path)?;
            Ok(Space {
                total: stat.f_blocks.saturating_mul(stat.f_frsize),
                available: stat.f_bavail.saturating_mul(stat.f_frsize),
            })
        })
    }

    fn exists<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<bool>> {
        self.run(path, |path| path.try_exists())
    }

    fn seeks<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, bool> {
        let found = self.run(dir, |dir| Ok(seeks::disk_seeks(dir)));
        found.map(|found| found.unwrap_or(false)).boxed()
    }
}

fn open_file(path: &Path, mode: OpenMode) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).mode(FILE_MODE);
    match mode {
        // The flag has no effect on a file, and keeps a FIFO in its place from blocking the thread.
        OpenMode::Read => options.custom_flags(libc::O_NONBLOCK),
        OpenMode::Write => options.write(true),
        OpenMode::CreateNew => options.write(true).create_new(true),
    };
    options.open(path)
}

pub(super) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Creates the directory and its parents, and syncs the parent of each new directory.
pub(super) fn create_dir_durably(path: &Path) -> io::Result<()> {
    let mut missing: Vec<&Path> = Vec::new();
    for dir in path.ancestors() {
        // The parent of a relative path's first name is "", the working directory.
        if dir.as_os_str().is_empty() || dir.try_exists()? {
            break;
        }
        missing.push(dir);
    }
    for dir in missing.into_iter().rev() {
        match fs::DirBuilder::new().mode(DIR_MODE).create(dir) {
            // Created concurrently by another caller, but perhaps not yet durable.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            other => other?,
        }
        match dir.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent)?,
            _ => sync_dir(Path::new("."))?,
        }
    }
    if path.is_dir() {
        return Ok(());
    }
    Err(io::Error::new(
        ErrorKind::NotADirectory,
        "the path exists and is not a directory",
    ))
}

/// One open file.
struct RealFile {
    file: Arc<File>,
    /// The same file opened with `O_DIRECT`, set on the first aligned write. `None` if the file
    /// system does not support direct I/O.
    direct: Arc<OnceLock<Option<File>>>,
    pools: Arc<Pools>,
}

impl RealFile {
    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        let file = self.file.clone();
        run_on(&self.pools.disk, move || work(&file)).boxed()
    }
}

impl DiskFile for RealFile {
    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        self.run(move |file| file::read(file, offset, len))
    }

    fn read_once(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        self.run(move |file| {
            if let Some(read) = file::read_direct(file, offset, len)? {
                return Ok(read);
            }
            let read = file::read(file, offset, len)?;
            file::drop_cache(file, offset, offset + read.len() as u64);
            Ok(read)
        })
    }

    fn read_ahead(&self, range: Range<u64>) -> BoxFuture<'_, ()> {
        let reading_ahead = self.pools.reading_ahead.clone();
        let started = self.run(move |file| {
            let _alone = reading_ahead.lock();
            file::read_ahead(file, range);
            Ok(())
        });
        started.map(drop).boxed()
    }

    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        self.run(move |file| file::write(file, offset, &parts).map(drop))
    }

    fn write_behind(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        let direct = self.direct.clone();
        self.run(move |file| {
            if write_direct(file, &direct, offset, &parts)?.is_none() {
                let end = file::write(file, offset, &parts)?;
                file::begin_writeback(file, offset, end);
            }
            Ok(())
        })
    }

    fn drop_cache(&self, from: u64, to: u64) {
        file::drop_cache(&self.file, from, to);
    }

    fn write_sync(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        let file = self.file.clone();
        run_on(&self.pools.log, move || {
            file::write(&file, offset, &parts)?;
            file.sync_data()
        })
        .boxed()
    }

    fn write_bulk_sync(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        let file = self.file.clone();
        run_on(&self.pools.bulk, move || {
            write_in_runs(&file, offset, parts)?;
            file.sync_data()
        })
        .boxed()
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        self.run(File::sync_data)
    }

    fn len(&self) -> BoxFuture<'_, io::Result<u64>> {
        self.run(|file| Ok(file.metadata()?.len()))
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.run(move |file| file.set_len(len))
    }

    fn zero(&self, offset: u64, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.run(move |file| file::zero(file, offset, len))
    }

    fn allocate(&self, end: u64, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.run(move |file| file::allocate(file, end, len))
    }
}

/// Writes with `O_DIRECT` and returns the end offset; `None` if the caller must write the parts.
fn write_direct(
    file: &File,
    direct: &OnceLock<Option<File>>,
    offset: u64,
    parts: &[Bytes],
) -> io::Result<Option<u64>> {
    if !file::is_aligned(offset, parts) {
        return Ok(None);
    }
    let Some(direct) =
        direct.get_or_init(|| file::reopen_direct(file, OpenOptions::new().write(true)))
    else {
        return Ok(None);
    };
    match file::write(direct, offset, parts) {
        // The device needs a larger alignment.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(None),
        written => written.map(Some),
    }
}

/// Writes each long run of aligned parts directly, and the others through the page cache.
fn write_in_runs(file: &File, mut offset: u64, mut parts: Vec<Bytes>) -> io::Result<()> {
    parts.retain(|part| !part.is_empty());
    // Closed afterwards, because a pack stays open for long after its last write.
    let direct = OnceLock::new();
    let mut rest = &parts[..];
    while !rest.is_empty() {
        let (run, later) = rest.split_at(first_run_len(offset, rest));
        let is_long = run.iter().map(Bytes::len).sum::<usize>() >= DIRECT_BYTES_MIN;
        offset = if is_long && let Some(end) = write_direct(file, &direct, offset, run)? {
            end
        } else {
            file::write(file, offset, run)?
        };
        rest = later;
    }
    Ok(())
}

/// Returns the number of leading parts that are all aligned or all unaligned; at least one.
fn first_run_len(mut offset: u64, parts: &[Bytes]) -> usize {
    let mut aligned = parts.iter().map(|part| {
        let is_aligned = file::is_aligned(offset, std::slice::from_ref(part));
        offset = offset.saturating_add(part.len() as u64);
        is_aligned
    });
    let first = aligned.next();
    1 + aligned.take_while(|next| Some(*next) == first).count()
}
