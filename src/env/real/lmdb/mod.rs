//! The LMDB implementation of `KvEngine`: one environment, one database, every commit synced.
//! Created by `node`. LMDB trusts its file, so `fault` notes when a corrupt page kills the process,
//! and `pages` validates the file before the next open. `overflow` checks the pages of a long value
//! before they are freed. LMDB never shrinks its file, so `release`
//! returns its free pages to the file system. `lock_file` keeps readers independent of a hung disk.
//!
//! Invariants:
//! 1. A commit that has returned survives a power loss: the data pages, the meta page and the
//!    file's directory entry are all synced (`NOSYNC`, `NOMETASYNC` and `WRITEMAP` are never set).
//! 2. After a failed sync, all commits and reads fail (LMDB itself would continue).
//! 3. The meta pages are rewritten and synced on open, because they may exist only in the page
//!    cache (`resync_meta_pages`).
//! 4. Only one process uses the environment: the caller holds the data directory's lock.

#![allow(unsafe_code, reason = "maps a file and handles faults in it")]

mod errors;
mod fault;
mod lock_file;
mod overflow;
mod pages;
mod release;

use crate::engine::{KvEngine, KvOp, KvRead, Produce, Visit, check_op, check_range};
use crate::real::disk::{create_dir_durably, sync_dir};
use crate::real::lmdb::errors::{REJOIN_HINT, commit_error, open_error, read_error, resync_error};
use crate::real::lmdb::release::{Reader, Readers};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use heed::types::Bytes as Raw;
use heed::{CommitOrAbort, Database, Env, EnvOpenOptions, MdbError, RoTxn, RwTxn, WithoutTls};
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Bound;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum number of concurrent readers, over all threads. Each takes 64 bytes of the lock file.
const READERS_MAX: u32 = 1_024;
/// Map size of the metadata database in bytes, which is also its maximum size. It reserves only
/// address space (a process has 128 TiB and one such environment); the file grows as needed. It is
/// never changed while the environment is open, because LMDB forbids that while there are readers.
pub const META_MAP_BYTES: usize = 1 << 43;

/// LMDB's file in an environment's directory.
const DATA_FILE: &str = "data.mdb";
/// Marker file that records why the database was found corrupt.
const CORRUPTION_MARKER: &str = "damaged";
/// Marker file left by a process that died of a memory fault while the database was open.
const FAULT_MARKER: &str = "fault";
/// Largest page that LMDB uses, bytes.
const PAGE_BYTES_MAX: u64 = 64 << 10;
/// Offset of the page size in the first meta page: after the page header (16 bytes) and the magic,
/// version, address and map size (24 bytes).
const PAGE_SIZE_OFFSET: u64 = 40;

/// Size of the allocation that tells a full disk from a failed one. A short write leaves less than
/// one large page free.
const PROBE_BYTES: u64 = 4 << 20;
/// The file that is allocated for that.
const PROBE_FILE: &str = "probe";

/// A KV engine backed by the LMDB environment in one directory.
pub struct LmdbEngine {
    env: Env<WithoutTls>,
    db: Database<'static, Raw, Raw>,
    path: PathBuf,
    page_bytes: usize,
    /// Set once a commit has failed (invariant 2).
    failed: AtomicBool,
    readers: Readers,
    /// Whether `pages` may parse the file.
    parses_pages: bool,
    _fault_watch: Option<fault::FaultWatch>,
}

impl LmdbEngine {
    /// Opens the environment in the directory `path`, creating both if needed. `map_bytes` is the
    /// maximum size of the database. Blocks.
    ///
    /// # Errors
    /// `corrupt` if the database is corrupt or not an LMDB file; otherwise the error that prevented
    /// the open. All errors name the path.
    pub fn open(path: &Path, map_bytes: usize) -> Result<LmdbEngine> {
        Self::open_with(path, map_bytes, true)
    }

    /// Like [`LmdbEngine::open`]. Unless `parse_pages` is set, the engine handles no memory fault,
    /// validates no page and releases no free space.
    pub fn open_with(path: &Path, map_bytes: usize, parse_pages: bool) -> Result<LmdbEngine> {
        create_dir_durably(path)
            .map_err(|error| Error::io("create the directory", path, &error))?;
        ensure_not_marked_corrupt(path)?;
        let parse_pages = parse_pages && can_parse_pages(path);
        if parse_pages {
            validate_after_fault(path)?;
        }
        resync_meta_pages(&path.join(DATA_FILE)).map_err(|error| resync_error(path, &error))?;
        let link = lock_file::LockFileLink::create(path)
            .map_err(|error| Error::io("replace the lock file", path, &error))?;
        let open = || -> heed::Result<_> {
            // SAFETY: the files are memory-mapped, so nothing else may modify them. The directory
            // belongs to this node and is locked (invariant 4), and this process opens an
            // environment only once (heed rejects a second open).
            let env = unsafe {
                EnvOpenOptions::new()
                    .read_txn_without_tls()
                    .map_size(map_bytes)
                    .max_readers(READERS_MAX)
                    .open(path)
            }?;
            drop(link);
            extend_to_last_page(path, &env)?;
            let created = env.create_databases_and_commit(env.write_txn()?, |opener, txn| {
                let db = opener.create_database(txn, None);
                db.map(CommitOrAbort::<_, ()>::Commit)
            })?;
            let db = created.unwrap_commit();
            Ok((env, db))
        };
        let (env, db) = open().map_err(|error| open_error(path, &error))?;
        sync_dir(path).map_err(|error| Error::io("sync the directory", path, &error))?;
        // Check again, because the open may have created the file.
        let parses_pages = parse_pages && can_parse_pages(path);
        Ok(LmdbEngine {
            page_bytes: env.unnamed_database_stat().page_size as usize,
            env,
            db,
            path: path.to_owned(),
            failed: AtomicBool::new(false),
            readers: Readers::default(),
            parses_pages,
            _fault_watch: parses_pages.then(|| fault::watch(&path.join(FAULT_MARKER))),
        })
    }

    fn check_alive(&self) -> Result<()> {
        if self.failed.load(Ordering::Acquire) {
            return Err(
                Error::failed("an earlier commit failed, so the state on disk is unknown")
                    .at(self.path.display())
                    .hint("check the disk, then restart the node"),
            );
        }
        Ok(())
    }

    /// Runs one transaction. The inner error is that of `produce`, which aborts it.
    fn apply(&self, produce: &mut Produce<'_>) -> heed::Result<Result<()>> {
        let mut txn = self.env.write_txn()?;
        let mut failure = None;
        let produced = produce(&mut |op| {
            check_op(&op)?;
            self.apply_op(&mut txn, &op).unwrap_or_else(|error| {
                failure = Some(error);
                Err(Error::failed("the transaction has failed"))
            })
        });
        match (failure, produced) {
            (Some(error), _) => Err(error),
            (None, Ok(())) => txn.commit().map(Ok),
            (None, aborted) => Ok(aborted),
        }
    }

    fn apply_op(&self, txn: &mut RwTxn<'_>, op: &KvOp) -> heed::Result<Result<()>> {
        let (KvOp::Put(key, _) | KvOp::Delete(key)) = op;
        if let Some(old) = self.db.get(txn, key)?
            && overflow::is_long(key, old, self.page_bytes)
        {
            if self.parses_pages && !overflow::is_safe_to_free(key, old, self.page_bytes) {
                let why = "the database is corrupt (the first page of a long value)";
                return Ok(Err(Error::corrupt(why).at(self.path.display())));
            }
            // Otherwise a shorter value could keep all pages, which the check would not expect.
            self.db.delete(txn, key)?;
        }
        match op {
            KvOp::Put(key, value) => self.db.put(txn, key, value)?,
            KvOp::Delete(key) => drop(self.db.delete(txn, key)?),
        }
        Ok(Ok(()))
    }

    /// Returns true if LMDB still accepts writes. A failed write of the meta page cannot be undone,
    /// and LMDB rejects every later transaction after one.
    fn can_still_write(&self) -> bool {
        self.env.write_txn().is_ok()
    }
}

impl KvEngine for LmdbEngine {
    fn begin_read(&self) -> Result<Box<dyn KvRead>> {
        self.check_alive()?;
        let txn = self.readers.begin(&self.env).map_err(|error| match error {
            heed::Error::Mdb(MdbError::ReadersFull) => Error::new(
                Code::Busy,
                format!("too many concurrent reads (at most {READERS_MAX})"),
            ),
            error => read_error(&error),
        });
        let db = self.db;
        let path = self.path.clone();
        match txn {
            Ok((txn, _reader)) => Ok(Box::new(LmdbRead {
                txn,
                _reader,
                db,
                path,
            })),
            Err(error) => Err(error.at(self.path.display())),
        }
    }

    fn commit(&self, mut ops: Vec<KvOp>) -> Result<()> {
        self.commit_with(&mut |emit| ops.drain(..).try_for_each(emit))
    }

    fn commit_with(&self, produce: &mut Produce<'_>) -> Result<()> {
        self.check_alive()?;
        let error = match self.apply(produce) {
            Ok(result) => return result,
            Err(error) => error,
        };
        let error = if is_short_write(&error, &self.path) {
            io::Error::from(io::ErrorKind::StorageFull).into()
        } else {
            error
        };
        if is_full(&error) && self.can_still_write() {
            return Err(
                Error::new(Code::NoSpace, format!("cannot commit ({error})"))
                    .at(self.path.display())
                    .hint("free space on the disk, or delete files"),
            );
        }
        self.failed.store(true, Ordering::Release);
        let error = commit_error(&error).at(self.path.display());
        if error.code == Code::Corrupt {
            write_corruption_marker(&self.path, &error.message);
        }
        Err(error)
    }

    fn mark_corrupt(&self, why: &str) {
        write_corruption_marker(&self.path, why);
    }

    fn used_bytes(&self) -> Result<u64> {
        let data = self.path.join(DATA_FILE);
        let found = (data.metadata()).map_err(|error| Error::io("inspect", &data, &error))?;
        // Blocks have 512 bytes here. Some file systems allocate beyond the end of a file.
        Ok(found.len().min(found.blocks() * 512))
    }

    fn free_bytes(&self) -> Result<u64> {
        let tree = self.env.unnamed_database_stat();
        let pages = (2 + tree.branch_pages + tree.leaf_pages + tree.overflow_pages) as u64;
        Ok((self.used_bytes()?).saturating_sub(pages * u64::from(tree.page_size)))
    }

    fn release_free_space(&self) -> Result<()> {
        self.check_alive()?;
        if !self.parses_pages {
            return Ok(());
        }
        let data = self.path.join(DATA_FILE);
        release::release(&self.env, &self.readers, &data)
            .map_err(|error| Error::io("release the free pages", &data, &error))
    }
}

/// A read transaction of the environment.
struct LmdbRead {
    txn: RoTxn<'static, WithoutTls>,
    _reader: Reader,
    db: Database<'static, Raw, Raw>,
    path: PathBuf,
}

impl KvRead for LmdbRead {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if key.is_empty() {
            return Ok(None);
        }
        let found = self.db.get(&self.txn, key);
        found
            .map(|value| value.map(Bytes::copy_from_slice))
            .map_err(|error| read_error(&error).at(self.path.display()))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<()> {
        if check_range(from, to).is_none() {
            return Ok(());
        }
        // LMDB rejects the empty key; it sorts before all keys, so the range is unbounded.
        let lower = match from {
            [] => Bound::Unbounded,
            from => Bound::Included(from),
        };
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        let failed = |error: heed::Error| read_error(&error).at(self.path.display());
        let range = (lower, upper);
        for entry in self.db.range(&self.txn, &range).map_err(failed)? {
            let (key, value) = entry.map_err(failed)?;
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

/// Rewrites and syncs both meta pages of an environment, one after the other.
///
/// A commit writes and syncs its data pages, then a meta page. If the meta page write fails or the
/// process is killed during it, the page cache and the disk may hold different versions of that
/// page. If the disk has the older version, a power loss would undo a commit that was already read
/// and relied on. If the disk has the newer version, the next commit would reuse pages that still
/// belong to it. After the rewrite, the disk matches what is read, and the data pages of both
/// versions were synced earlier.
///
/// Data pages need no rewrite: pages that no meta page references are never read, and they are
/// written before a meta page references them.
///
/// # Errors
/// `InvalidData` if the disk cannot read the meta pages.
fn resync_meta_pages(data: &Path) -> io::Result<()> {
    use io::ErrorKind::NotFound;
    let opened = OpenOptions::new().read(true).write(true).open(data);
    let file = match opened {
        Err(error) if error.kind() == NotFound => return Ok(()),
        other => other?,
    };
    let len = file.metadata()?.len();
    let mut size = [0; 4];
    if len < PAGE_SIZE_OFFSET + size.len() as u64 {
        return Ok(());
    }
    read_meta(&file, &mut size, PAGE_SIZE_OFFSET)?;
    let size = u64::from(u32::from_le_bytes(size));
    // Not an LMDB file; the open that follows reports it.
    if !size.is_power_of_two() || size > PAGE_BYTES_MAX || len < 2 * size {
        return Ok(());
    }
    let mut page = vec![0; size as usize];
    for at in [0, size] {
        read_meta(&file, &mut page, at)?;
        file.write_all_at(&page, at)?;
        file.sync_data()?;
    }
    Ok(())
}

/// Reads part of a meta page, retrying for one second because disk errors can be transient. A
/// persistent error is reported as corruption, since every restart would hit it again.
fn read_meta(file: &impl FileExt, part: &mut [u8], at: u64) -> io::Result<()> {
    let mut retries_left = pages::READ_RETRIES;
    match pages::read_with_retries(file, part, at, &mut retries_left) {
        Err(error) if pages::is_media_error(&error) => {
            let what = "the disk cannot read its meta pages";
            Err(io::Error::new(io::ErrorKind::InvalidData, what))
        }
        read => read,
    }
}

/// Returns true if the map or the disk is full. That happens before the meta page is written, so
/// nothing has changed.
fn is_full(error: &heed::Error) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    match error {
        heed::Error::Mdb(MdbError::MapFull) => true,
        heed::Error::Io(error) => matches!(error.kind(), StorageFull | QuotaExceeded),
        _ => false,
    }
}

/// Returns true if the error is a write that a full disk or quota cut short. LMDB reports that as
/// EIO, like a failed disk. It too happens before the meta page is written.
fn is_short_write(error: &heed::Error, path: &Path) -> bool {
    if !matches!(error, heed::Error::Io(error) if pages::is_media_error(error)) {
        return false;
    }
    let probe = path.join(PROBE_FILE);
    let allocated = File::create(&probe).and_then(|file| {
        let flags = rustix::fs::FallocateFlags::empty();
        Ok(rustix::fs::fallocate(&file, flags, 0, PROBE_BYTES)?)
    });
    // A file that stays is replaced by the next probe.
    let _ = std::fs::remove_file(&probe);
    allocated.is_err_and(|error| is_full(&error.into()))
}

/// Writes the corruption marker. The next open relies on it, because an open does not check all
/// pages.
fn write_corruption_marker(path: &Path, why: &str) {
    let marker = path.join(CORRUPTION_MARKER);
    let written = std::fs::write(&marker, why).and_then(|()| File::open(&marker)?.sync_all());
    if let Err(error) = written.and_then(|()| sync_dir(path)) {
        tracing::warn!(
            %error,
            "cannot write the corruption marker; the next startup will not know that the \
             database is corrupt"
        );
    }
}

/// Returns false, with a warning, if the database has a format that `pages` does not know.
fn can_parse_pages(path: &Path) -> bool {
    let is_unknown = pages::has_unknown_format(&path.join(DATA_FILE));
    if is_unknown {
        tracing::warn!(
            path = %path.display(),
            "the database has an unknown page format; its pages are neither validated nor released"
        );
    }
    !is_unknown
}

/// Validates all pages before LMDB uses them, if a memory fault killed the previous process.
fn validate_after_fault(path: &Path) -> Result<()> {
    let fault = path.join(FAULT_MARKER);
    let data = path.join(DATA_FILE);
    if !fault.exists() || !data.exists() {
        return Ok(());
    }
    tracing::warn!(
        path = %path.display(),
        "a memory fault killed the previous process; validating all database pages"
    );
    let found = pages::find_corruption(&data).map_err(|error| Error::io("read", &data, &error))?;
    let Some(what) = found else {
        return std::fs::remove_file(&fault).map_err(|e| Error::io("remove", &fault, &e));
    };
    let why = format!("the database is corrupt (validation failed at {what})");
    write_corruption_marker(path, &why);
    Err(Error::corrupt(why).at(path.display()).hint(REJOIN_HINT))
}

fn ensure_not_marked_corrupt(path: &Path) -> Result<()> {
    match std::fs::read_to_string(path.join(CORRUPTION_MARKER)) {
        Ok(why) => Err(Error::corrupt(why).at(path.display()).hint(format!(
            "{REJOIN_HINT}; to salvage what is still readable, delete the file `{CORRUPTION_MARKER}` in that \
             directory and restart"
        ))),
        Err(_) => Ok(()),
    }
}

/// Extends a truncated file to the length that its meta page declares, before any page is accessed.
/// An access past the end of a mapped file kills the process, whereas zeroed pages are detected as
/// corrupt. An intact file may also be short, by pages that were never used; extending it is
/// harmless.
fn extend_to_last_page(path: &Path, env: &Env<WithoutTls>) -> heed::Result<()> {
    let pages = env.info().last_page_number as u64 + 1;
    let needed = pages.saturating_mul(u64::from(env.unnamed_database_stat().page_size));
    let data = path.join(DATA_FILE);
    let len = std::fs::metadata(&data)?.len();
    if len < needed {
        tracing::warn!(
            file = %data.display(), len, needed,
            "the database file is shorter than its page count; extending it"
        );
        let file = std::fs::OpenOptions::new().write(true).open(&data)?;
        file.set_len(needed)?;
        file.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes as Buffer;
    use std::sync::atomic::AtomicU32;
    use std::time::SystemTime;

    /// LMDB holds 4,095 dirty pages, and writes the others before the commit.
    #[test]
    fn a_transaction_may_change_more_pages_than_fit_in_memory() {
        const KEYS: u32 = 30_000;
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), 1 << 30).unwrap();
        let key = |n: u32| Buffer::copy_from_slice(&n.to_be_bytes());
        let put = |fill: u8| move |n| KvOp::Put(key(n), vec![fill; 1_300].into());
        let count = |read: &dyn KvRead, fill: u8| {
            let mut count = 0;
            let mut visit = |_: &[u8], value: &[u8]| {
                count += u32::from(value == [fill; 1_300]);
                true
            };
            read.scan(&[], None, &mut visit).unwrap();
            count
        };
        let unordered = || (0..KEYS).map(|n| n * 7_919 % KEYS);
        let commit = |ops: &mut dyn Iterator<Item = KvOp>| engine.commit(ops.collect());
        commit(&mut (0..KEYS).map(put(1))).unwrap();
        let invalid = KvOp::Delete(Buffer::new());
        let mut aborted = (0..KEYS).map(put(2)).chain([invalid]);
        commit(&mut aborted).unwrap_err();
        let before = engine.begin_read().unwrap();
        commit(&mut unordered().map(put(3))).unwrap();
        assert_eq!(count(&*before, 1), KEYS);
        assert_eq!(count(&*engine.begin_read().unwrap(), 3), KEYS);
        let mut deletes = (0..KEYS).map(|n| KvOp::Delete(key(n)));
        commit(&mut deletes).unwrap();
        assert_eq!(count(&*engine.begin_read().unwrap(), 3), 0);
        let found = pages::find_corruption(&dir.path().join(DATA_FILE));
        assert!(found.unwrap().is_none());
    }

    #[test]
    fn resync_rewrites_meta_pages_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let put = |value: &'static str| KvOp::Put(Buffer::from("key"), Buffer::from(value));
        let engine = LmdbEngine::open(dir.path(), 1 << 20).unwrap();
        engine.commit(vec![put("one")]).unwrap();
        engine.commit(vec![put("two")]).unwrap();
        drop(engine);
        let data = dir.path().join(DATA_FILE);
        let before = std::fs::read(&data).unwrap();
        let file = OpenOptions::new().write(true).open(&data).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        resync_meta_pages(&data).unwrap();
        assert!(file.metadata().unwrap().modified().unwrap() > SystemTime::UNIX_EPOCH);
        assert_eq!(std::fs::read(&data).unwrap(), before);
        let engine = LmdbEngine::open(dir.path(), 1 << 20).unwrap();
        let found = engine.begin_read().unwrap().get(b"key").unwrap();
        assert_eq!(found.as_deref(), Some(&b"two"[..]));
    }

    /// A file whose reads fail the given number of times and then return bytes of value 7.
    struct FlakyFile(AtomicU32);

    impl FileExt for FlakyFile {
        fn read_at(&self, part: &mut [u8], _: u64) -> io::Result<usize> {
            match self.0.load(Ordering::Relaxed) {
                0 => {
                    part.fill(7);
                    Ok(part.len())
                }
                left => {
                    self.0.store(left - 1, Ordering::Relaxed);
                    Err(io::Error::from_raw_os_error(libc::EIO))
                }
            }
        }

        fn write_at(&self, part: &[u8], _: u64) -> io::Result<usize> {
            Ok(part.len())
        }
    }

    #[test]
    fn persistently_unreadable_meta_page_is_reported_as_corrupt() {
        let read = |fails| {
            let mut part = [0; 4];
            let read = read_meta(&FlakyFile(AtomicU32::new(fails)), &mut part, 0);
            read.map(|()| part)
        };
        assert_eq!(read(1).unwrap(), [7; 4]);
        let error = resync_error(Path::new("/node/meta"), &read(u32::MAX).unwrap_err());
        assert_eq!(error.code, Code::Corrupt, "{error}");
        assert_eq!(error.path.as_deref(), Some("/node/meta"));
        let full = io::Error::from_raw_os_error(libc::ENOSPC);
        assert_eq!(
            resync_error(Path::new("/node/meta"), &full).code,
            Code::NoSpace
        );
    }

    #[test]
    fn corruption_found_by_a_commit_is_reported_and_persisted() {
        const PAGE: usize = 4_096;
        let dir = tempfile::tempdir().unwrap();
        let put = |key: u32| KvOp::Put(key.to_be_bytes().to_vec().into(), Buffer::from("value"));
        let engine = LmdbEngine::open(dir.path(), 64 << 20).unwrap();
        engine.commit((0..5_000).map(put).collect()).unwrap();
        drop(engine);
        let data = dir.path().join(DATA_FILE);
        let mut bytes = std::fs::read(&data).unwrap();
        // These page flags identify a leaf.
        let leaves = bytes.chunks_mut(PAGE).filter(|page| page[10..12] == [2, 0]);
        let zeroed = leaves.map(|page| page.fill(0)).count();
        assert!(zeroed > 10, "{zeroed}");
        std::fs::write(&data, bytes).unwrap();
        let engine = LmdbEngine::open(dir.path(), 64 << 20).unwrap();
        let error = engine.commit(vec![put(77)]).unwrap_err();
        assert_eq!(error.code, Code::Corrupt, "{error}");
        assert!(error.to_string().contains("join again"), "{error}");
        // This process commits nothing more.
        engine.commit(vec![put(5_000)]).unwrap_err();
        drop(engine);
        // Without the marker, the next process would not notice until its first commit.
        let opened = LmdbEngine::open(dir.path(), 64 << 20);
        assert_eq!(opened.err().map(|error| error.code), Some(Code::Corrupt));
    }

    #[test]
    fn another_format_version_is_not_taken_for_corruption() {
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), 1 << 20).unwrap();
        assert!(engine.parses_pages, "LMDB has changed its format");
        let page_bytes = u64::from(engine.env.unnamed_database_stat().page_size);
        drop(engine);
        let data = dir.path().join(DATA_FILE);
        let file = OpenOptions::new().write(true).open(data).unwrap();
        for meta_page in [0, page_bytes] {
            file.write_all_at(&[2], meta_page + 20).unwrap();
        }
        File::create(dir.path().join(FAULT_MARKER)).unwrap();
        let error = LmdbEngine::open(dir.path(), 1 << 20).err().unwrap();
        assert_eq!(error.code, Code::Failed, "{error}");
        assert!(!dir.path().join(CORRUPTION_MARKER).exists());
    }

    #[test]
    fn without_the_parser_no_page_is_validated_or_released() {
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), 64 << 20).unwrap();
        let put = KvOp::Put("key".into(), vec![7; 100_000].into());
        engine.commit(vec![put]).unwrap();
        engine.commit(vec![KvOp::Delete("key".into())]).unwrap();
        drop(engine);
        File::create(dir.path().join(FAULT_MARKER)).unwrap();
        let engine = LmdbEngine::open_with(dir.path(), 64 << 20, false).unwrap();
        assert!(dir.path().join(FAULT_MARKER).exists());
        let read = || std::fs::read(dir.path().join(DATA_FILE)).unwrap();
        let before = read();
        engine.release_free_space().unwrap();
        assert!(read() == before);
    }

    #[test]
    fn resync_ignores_a_file_without_meta_pages() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join(DATA_FILE);
        resync_meta_pages(&data).unwrap();
        assert!(!data.exists());
        let mut half = vec![0; 6_000];
        half[40..44].copy_from_slice(&4_096u32.to_le_bytes());
        for content in [vec![], vec![7; 43], vec![7; 300_000], half] {
            std::fs::write(&data, &content).unwrap();
            resync_meta_pages(&data).unwrap();
            assert_eq!(std::fs::read(&data).unwrap(), content);
        }
    }
}
