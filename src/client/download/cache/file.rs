//! The file of a disk cache, and its index in memory. Everything but the index does blocking I/O.
//!
//! Invariants:
//! 1. The file is never longer than its capacity: the ring overwrites its oldest segment.
//! 2. Only this local user can access the file, and only this process uses it.
//! 3. No file is ever removed, and no other file is written.

use super::format::{self, HEADER_BYTES, SEGMENT_BYTES, TABLE_BYTES, Table, fingerprint};
use bytes::Bytes;
use dfs_core::types::{ChunkRange, ClusterId};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// File names to try, and so the mounts of one user and cluster that can share a directory.
const FILES_MAX: u32 = 64;
/// The file stops growing to leave this much free, or a tenth of a smaller disk. Logs and conflict
/// copies may need the same disk.
const FREE_BYTES_MIN: u64 = 1 << 30;

pub(super) struct CacheFile {
    file: File,
    segments_max: usize,
    /// The position of each record by its fingerprint. Never locked during I/O. A hash table would
    /// stop all readers while it grows.
    index: Mutex<BTreeMap<u64, u64>>,
    /// Only the writer locks it.
    ring: Mutex<Ring>,
    used_bytes: AtomicU64,
}

struct Ring {
    tables: Vec<Table>,
    /// The segment that is being filled; `None` in an empty file.
    current: Option<usize>,
}

impl CacheFile {
    /// Opens or creates the first file in `dir` that is not in use, and reads its tables.
    pub(super) fn open(dir: &Path, cluster: ClusterId, capacity_bytes: u64) -> io::Result<Self> {
        let file = lock_any(dir, cluster)?;
        let segments_max = (capacity_bytes / SEGMENT_BYTES) as usize;
        let len = file.metadata()?.len().min(start_of(segments_max));
        file.set_len(len)?;
        let mut buffer = vec![0; TABLE_BYTES];
        let read = |start| {
            let read = file.read_exact_at(&mut buffer, start).ok();
            let table = read.and_then(|()| Table::decode(&buffer));
            table.unwrap_or_default()
        };
        let tables: Vec<Table> = (0..len).step_by(SEGMENT_BYTES as usize).map(read).collect();
        // A group is stored again if its record was corrupt, so the newest record must win.
        let mut by_age = Vec::from_iter(0..tables.len());
        by_age.sort_by_key(|segment| tables[*segment].sequence);
        let mut index = BTreeMap::new();
        for &segment in &by_age {
            index.extend(positions(segment, &tables[segment]));
        }
        let current = by_age.pop();
        Ok(CacheFile {
            file,
            segments_max,
            index: Mutex::new(index),
            ring: Mutex::new(Ring { tables, current }),
            used_bytes: AtomicU64::new(len),
        })
    }

    /// Returns the length of the file, without I/O.
    pub(super) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Returns where the record of a group should be, without I/O.
    pub(super) fn position(&self, group: ChunkRange) -> Option<u64> {
        self.index.lock().get(&fingerprint(group)).copied()
    }

    pub(super) fn is_removed(&self) -> bool {
        self.file.metadata().is_ok_and(|meta| meta.nlink() == 0)
    }

    /// Returns the data of a group. After an error, the file no longer has that group.
    pub(super) fn read(&self, group: ChunkRange) -> io::Result<Option<Bytes>> {
        let Some(position) = self.position(group) else {
            return Ok(None);
        };
        let mut record = vec![0; HEADER_BYTES + group.len as usize];
        let read = self.file.read_exact_at(&mut record, position);
        let corrupt = || io::Error::other("a checksum does not match");
        match read.and_then(|()| format::decode_record(group, &record.into()).ok_or_else(corrupt)) {
            Ok(data) => Ok(Some(data)),
            Err(error) if self.forget(fingerprint(group), position) => Err(error),
            // It was evicted during the read.
            Err(_) => Ok(None),
        }
    }

    /// Stores those of the groups that the file lacks.
    pub(super) fn append(&self, groups: &[(ChunkRange, Bytes)]) -> io::Result<()> {
        let mut ring = self.ring.lock();
        for (group, data) in groups {
            if self.position(*group).is_some() {
                continue;
            }
            let record = format::encode_record(*group, data);
            let segment = match ring.current {
                Some(current) if ring.tables[current].has_space_for(&record) => current,
                _ => self.start_segment(&mut ring)?,
            };
            let table = &mut ring.tables[segment];
            let position = start_of(segment) + table.end();
            self.file.write_all_at(&record, position)?;
            let key = fingerprint(*group);
            table.records.push((key, record.len() as u32));
            self.index.lock().insert(key, position);
            let end = position + record.len() as u64;
            self.used_bytes.fetch_max(end, Ordering::Relaxed);
        }
        self.write_table(&ring)
    }

    /// Moves on to the next segment of the ring, evicts its records, and returns it.
    fn start_segment(&self, ring: &mut Ring) -> io::Result<usize> {
        self.write_table(ring)?;
        let sequence = ring.current.map_or(0, |it| ring.tables[it].sequence);
        let mut next = ring.current.map_or(0, |current| current + 1);
        if next == ring.tables.len() {
            if next < self.segments_max && self.may_grow()? {
                ring.tables.push(Table::default());
            } else {
                next = 0;
            }
        }
        let table = ring.tables.get_mut(next).ok_or(Errno::NOSPC)?;
        for (key, position) in positions(next, table) {
            self.forget(key, position);
        }
        table.records.clear();
        table.sequence = sequence.saturating_add(1);
        ring.current = Some(next);
        Ok(next)
    }

    fn write_table(&self, ring: &Ring) -> io::Result<()> {
        let Some(current) = ring.current else {
            return Ok(());
        };
        let table = ring.tables[current].encode();
        self.file.write_all_at(&table, start_of(current))
    }

    fn may_grow(&self) -> io::Result<bool> {
        let disk = rustix::fs::fstatvfs(&self.file)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        let reserved = FREE_BYTES_MIN.min(bytes(disk.f_blocks) / 10);
        Ok(bytes(disk.f_bavail) >= reserved + SEGMENT_BYTES)
    }

    /// Removes a record from the index, and returns whether it was there.
    fn forget(&self, key: u64, position: u64) -> bool {
        let mut index = self.index.lock();
        index.get(&key) == Some(&position) && index.remove(&key).is_some()
    }
}

fn start_of(segment: usize) -> u64 {
    segment as u64 * SEGMENT_BYTES
}

/// Returns the fingerprint of each record of a segment, and its position in the file.
fn positions(segment: usize, table: &Table) -> impl Iterator<Item = (u64, u64)> {
    let mut next = start_of(segment) + TABLE_BYTES as u64;
    table.records.iter().map(move |&(key, len)| {
        let position = next;
        next += u64::from(len);
        (key, position)
    })
}

/// Skips whatever another user may have prepared in a shared directory: who can write the file can
/// forge its checksums.
fn lock_any(dir: &Path, cluster: ClusterId) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let user = rustix::process::geteuid().as_raw();
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let mut failure = io::Error::other("its files are all in use, or are not private");
    for number in 0..FILES_MAX {
        let path = dir.join(format!("dfs-{cluster}-{user}-{number}.cache"));
        let is_new = path.symlink_metadata().is_err();
        let file = match rustix::fs::open(&path, flags | OFlags::CLOEXEC, Mode::from(0o600)) {
            Ok(file) => File::from(file),
            Err(errno) => {
                failure = errno.into();
                continue;
            }
        };
        let meta = file.metadata()?;
        let is_private = meta.uid() == user && meta.mode() & 0o077 == 0;
        if is_private && meta.is_file() && meta.nlink() == 1 {
            match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(file),
                Err(Errno::WOULDBLOCK) => {}
                Err(errno) => return Err(errno.into()),
            }
        } else if is_new {
            return Err(io::Error::other("its file system has no private files"));
        }
    }
    Err(failure)
}
