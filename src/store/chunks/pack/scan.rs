//! Iterates over the records of a pack, continuing past corruption. A corrupt extent is skipped by
//! searching for the next record that contains its own address and whose data matches its hash.
//! Used by recovery and compaction.

use crate::chunks::layout::{ALIGN, HEADER_BYTES, RecordHeader};
use crate::chunks::pack::record;
use crate::retry::read_with_retries;
use bytes::Bytes;
use dfs_env::{DiskFile, Env};
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Bytes read at once while searching past corruption.
const SEARCH_BYTES: u64 = 256 << 10;
/// Read size for searching a window that cannot be read at once.
const PAGE_BYTES: u64 = 4_096;
/// Bytes that a scan in runs reads at once. A seek adds about a fifth to their time on a hard disk.
pub(crate) const RUN_BYTES: u64 = 8 << 20;

pub(crate) enum Step {
    /// A record with an intact header (and intact data, if the scan verifies data).
    Record(RecordHeader),
    /// An extent without a valid record.
    Corrupt {
        range: Range<u64>,
        reason: String,
        /// The read failed. The bytes may be intact, so they must not be truncated.
        unreadable: bool,
    },
}

pub(crate) struct Scan {
    env: Env,
    file: Arc<dyn DiskFile>,
    pack: u64,
    offset: u64,
    /// Where the scan stops.
    end: u64,
    /// Hash every record's data.
    verify: bool,
    /// Largest plausible data length of a record, bytes.
    len_max: u64,
    /// True if the last read succeeded. After a read has exhausted its retries, later reads get one
    /// attempt each, so that a largely unreadable disk does not take hours.
    readable: bool,
    /// `None` unless the scan reads in runs.
    run: Option<Run>,
}

/// The last long read of a scan.
#[derive(Default)]
struct Run {
    range: Range<u64>,
    /// Empty if the read has failed.
    bytes: Bytes,
}

enum Probe {
    Valid(RecordHeader),
    /// The header is intact, but the data or its outboard is not.
    BadData(RecordHeader),
    NoRecord,
    Unreadable(String),
}

impl Scan {
    pub fn new(
        env: Env,
        file: Arc<dyn DiskFile>,
        pack: u64,
        range: Range<u64>,
        verify: bool,
        len_max: u64,
    ) -> Self {
        Scan {
            env,
            file,
            pack,
            offset: range.start,
            end: range.end,
            verify,
            len_max,
            readable: true,
            run: None,
        }
    }

    /// Makes the scan read long runs, past the page cache. For a caller that reads most records.
    pub fn in_runs(mut self) -> Self {
        self.run = Some(Run::default());
        self
    }

    /// Returns the unverified bytes of the record that the scan has just found, for `record::decode`.
    pub async fn read_record(&mut self, header: &RecordHeader) -> io::Result<Bytes> {
        let len = header.data_range().end - header.offset;
        self.read(header.offset, len as usize).await
    }

    /// Returns the next record or corrupt extent, or `None` at the end.
    pub async fn next(&mut self) -> Option<Step> {
        if self.offset >= self.end {
            return None;
        }
        let start = self.offset;
        let (end, reason, unreadable) = match self.probe(start, self.verify).await {
            Probe::Valid(header) => {
                self.offset = header.end();
                return Some(Step::Record(header));
            }
            Probe::BadData(header) => {
                let reason = format!("the data of chunk {} does not match its hash", header.id);
                (header.end(), reason, false)
            }
            Probe::NoRecord => (self.search(start).await, "no valid record".into(), false),
            Probe::Unreadable(reason) => (self.search(start).await, reason, true),
        };
        self.offset = end;
        Some(Step::Corrupt {
            range: start..self.offset,
            reason,
            unreadable,
        })
    }

    /// Returns the offset of the first valid record after `from`, or the end.
    async fn search(&mut self, from: u64) -> u64 {
        let mut at = from + ALIGN;
        // Below this offset, read page by page, so that a bad sector loses only its own page.
        let mut by_page = 0;
        while at < self.end {
            let bytes = if at < by_page {
                PAGE_BYTES - at % PAGE_BYTES
            } else {
                SEARCH_BYTES
            };
            let read = self.read(at, bytes as usize).await;
            if read.is_err() && at >= by_page {
                by_page = at + SEARCH_BYTES;
                continue;
            }
            let window = read.unwrap_or_default();
            let mut within = 0;
            while within + HEADER_BYTES as usize <= window.len() {
                let candidate = at + within as u64;
                let header = RecordHeader::decode(&window[within..], self.pack, candidate);
                if header.is_some() && matches!(self.probe(candidate, true).await, Probe::Valid(_))
                {
                    return candidate;
                }
                within += ALIGN as usize;
            }
            at += bytes;
        }
        self.end
    }

    async fn probe(&mut self, at: u64, verify: bool) -> Probe {
        let header = match self.read(at, HEADER_BYTES as usize).await {
            Ok(bytes) => RecordHeader::decode(&bytes, self.pack, at),
            Err(error) => return Probe::Unreadable(format!("read error: {error}")),
        };
        let Some(header) = header else {
            return Probe::NoRecord;
        };
        let len = u64::from(header.encoding.chunk_len);
        let fits = len <= self.len_max && header.end() <= self.end;
        if !fits {
            return Probe::NoRecord;
        }
        if !verify {
            return Probe::Valid(header);
        }
        match self.has_intact_data(&header).await {
            Ok(true) => Probe::Valid(header),
            Ok(false) => Probe::BadData(header),
            Err(error) => Probe::Unreadable(format!("read error: {error}")),
        }
    }

    async fn has_intact_data(&mut self, header: &RecordHeader) -> io::Result<bool> {
        let bytes = self.read_record(header).await?;
        let decoded = record::decode(&self.env, *header, bytes).await;
        // A torn write may have lost only the outboard.
        Ok(decoded.is_ok_and(|record| !record.outboard_corrupt))
    }

    /// Returns a range from the last run, or from a new one. `None`: it must be read alone, so that
    /// a bad sector costs only its own record.
    async fn read_from_run(&mut self, range: Range<u64>) -> Option<Bytes> {
        let run = self.run.as_mut()?;
        if range.end > run.range.end {
            let start = range.start - range.start % PAGE_BYTES;
            let end = self.end.min(start + RUN_BYTES).max(range.end);
            let read = self.file.read_once(start, (end - start) as usize).await;
            run.bytes = read.unwrap_or_default();
            run.range = start..end;
        }
        let from = range.start.checked_sub(run.range.start)? as usize;
        let to = (range.end - run.range.start) as usize;
        (to <= run.bytes.len()).then(|| run.bytes.slice(from..to))
    }

    async fn read(&mut self, at: u64, len: usize) -> io::Result<Bytes> {
        if let Some(bytes) = self.read_from_run(at..at + len as u64).await {
            return Ok(bytes);
        }
        let read = if self.readable {
            read_with_retries(self.file.as_ref(), at, len).await
        } else {
            self.file.read_at(at, len).await
        };
        self.readable = read.is_ok();
        read
    }
}
