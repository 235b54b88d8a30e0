//! Walks the listings below a directory depth first, within bounded memory.
//!
//! Each open directory holds one decoded part. If those add up to too much, the highest directories
//! drop theirs, and read them again when the walk returns.

use crate::format::{BackupEntry, BlobRef, decode_entries};
use crate::repository::reader::BlobReader;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Kind};
use futures::FutureExt;
use futures::future::RemoteHandle;
use std::collections::VecDeque;

/// Entries of each open directory whose first parts are read ahead, to hide the latency of S3.
const READ_AHEAD_ENTRIES: usize = 32;
/// The largest such part: about 200 entries.
const READ_AHEAD_BYTES_MAX: u32 = 64 << 10;
/// The text of the parts that the open directories hold, apart from the two deepest. Decoded, it can
/// be ten times as large.
const LOADED_BYTES_MAX: u64 = 8 << 20;
/// Unread parts of all open directories: 36 MiB of references, which suffice for a billion entries.
const OPEN_PARTS_MAX: usize = 1 << 20;

/// A depth-first walk. The caller decides which directories it enters.
pub(crate) struct ListingWalk {
    reader: BlobReader,
    open_dirs: Vec<OpenDir>,
    /// The first part of the entry that was returned last.
    ahead: Option<ReadAhead>,
}

struct OpenDir {
    path: DfsPath,
    /// The parts that are not finished, the current one first.
    parts: VecDeque<BlobRef>,
    /// The last name in the finished parts.
    last_name: String,
    /// How many entries of the current part were returned.
    returned: usize,
    loaded: Option<LoadedPart>,
    /// The part that is loaded next.
    ahead: Option<ReadAhead>,
}

struct LoadedPart {
    /// Those that were not returned yet.
    entries: VecDeque<BackupEntry>,
    /// An item for each of the first entries.
    listings: VecDeque<Option<ReadAhead>>,
    last_name: String,
}

/// A part that a task is reading. Dropping it ends the task.
struct ReadAhead {
    part: BlobRef,
    bytes: RemoteHandle<Result<Bytes>>,
}

impl ListingWalk {
    pub(crate) fn new(reader: &BlobReader) -> ListingWalk {
        ListingWalk {
            reader: reader.clone(),
            open_dirs: Vec::new(),
            ahead: None,
        }
    }

    /// Makes the entries of `dir` the next ones. Does nothing unless it is a directory.
    ///
    /// # Errors
    /// `corrupt` if it and its ancestors have more parts than any real tree.
    pub(crate) fn enter(&mut self, path: &DfsPath, dir: &BackupEntry) -> Result<()> {
        if dir.kind != Kind::Dir || dir.parts.is_empty() {
            return Ok(());
        }
        let open_parts: usize = self.open_dirs.iter().map(|it| it.parts.capacity()).sum();
        if open_parts + dir.parts.len() > OPEN_PARTS_MAX {
            return Err(Error::corrupt(
                "its listing and those above it are too large",
            ));
        }
        let mut loaded_bytes = 0;
        for above in self.open_dirs.iter_mut().rev().skip(1) {
            loaded_bytes += above.loaded_bytes();
            if loaded_bytes > LOADED_BYTES_MAX {
                above.loaded = None;
                above.ahead = None;
            }
        }
        self.open_dirs.push(OpenDir {
            path: path.clone(),
            parts: dir.parts.clone().into(),
            last_name: String::new(),
            returned: 0,
            loaded: None,
            ahead: self.ahead.take(),
        });
        Ok(())
    }

    /// Returns the path of a directory with its next entry, or with the error of a lost part, after
    /// which the walk goes on. `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<(DfsPath, Result<BackupEntry>)> {
        loop {
            let dir = self.open_dirs.last_mut()?;
            let Some(&part) = dir.parts.front() else {
                self.open_dirs.pop();
                continue;
            };
            let Some(loaded) = &mut dir.loaded else {
                if let Err(error) = dir.load(&self.reader, part).await {
                    dir.finish_part();
                    return Some((dir.path.clone(), Err(error)));
                }
                continue;
            };
            loaded.read_ahead(&self.reader);
            let Some(entry) = loaded.entries.pop_front() else {
                dir.finish_part();
                continue;
            };
            self.ahead = loaded.listings.pop_front().flatten();
            dir.returned += 1;
            return Some((dir.path.clone(), Ok(entry)));
        }
    }

    /// Ends the walk.
    pub(crate) fn stop(&mut self) {
        self.open_dirs.clear();
    }
}

impl OpenDir {
    async fn load(&mut self, reader: &BlobReader, part: BlobRef) -> Result<()> {
        let ahead = self.ahead.take().filter(|it| it.part == part);
        self.ahead = self
            .parts
            .get(1)
            .map(|next| ReadAhead::start(reader, *next));
        let bytes = match ahead {
            Some(ahead) => ahead.bytes.await?,
            None => reader.read(part).await?,
        };
        let mut last_name = self.last_name.clone();
        let mut entries = VecDeque::from(decode_entries(&bytes, &mut last_name)?);
        entries.drain(..self.returned);
        self.loaded = Some(LoadedPart {
            entries,
            listings: VecDeque::new(),
            last_name,
        });
        Ok(())
    }

    fn finish_part(&mut self) {
        if let Some(loaded) = self.loaded.take() {
            self.last_name = loaded.last_name;
        }
        self.parts.pop_front();
        self.returned = 0;
    }

    /// Returns the size of the text of the parts that it holds.
    fn loaded_bytes(&self) -> u64 {
        let current = self.loaded.as_ref().and(self.parts.front());
        let listings = self
            .loaded
            .iter()
            .flat_map(|it| it.listings.iter().flatten());
        let ahead = listings.chain(&self.ahead).map(|it| &it.part);
        ahead.chain(current).map(|part| u64::from(part.len)).sum()
    }
}

impl LoadedPart {
    fn read_ahead(&mut self, reader: &BlobReader) {
        for entry in self
            .entries
            .iter()
            .take(READ_AHEAD_ENTRIES)
            .skip(self.listings.len())
        {
            let first = entry.parts.first().filter(|_| entry.kind == Kind::Dir);
            let small = first.filter(|part| part.len <= READ_AHEAD_BYTES_MAX);
            self.listings
                .push_back(small.map(|part| ReadAhead::start(reader, *part)));
        }
    }
}

impl ReadAhead {
    fn start(reader: &BlobReader, part: BlobRef) -> ReadAhead {
        let own = reader.clone();
        let (task, bytes) = async move { own.read(part).await }.remote_handle();
        reader
            .repository
            .env
            .spawn
            .spawn("backup listing", task.boxed());
        ReadAhead { part, bytes }
    }
}
