//! Read views: one consistent state of a replica, merged from the memtables and the KV engine.

use crate::meta::keys::lookup_key;
use crate::meta::memtable::SharedMemtable;
use crate::meta::replicas::ReplicaKeyspaces;
use crate::meta::runs::RunReader;
use crate::{KeyspaceRead, VisitRecord, record};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_env::KvRead;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Bytes that a scan copies from a memtable per lock acquisition. The first step is small, because
/// many scans stop after a few records; each further one is twice as large.
const SCAN_STEP_BYTES_MIN: usize = 1 << 10;
const SCAN_STEP_BYTES_MAX: usize = 64 << 10;
/// Length of the keyspace prefix of an engine key.
const KEYSPACE_PREFIX_BYTES: usize = 4;

/// A consistent view of a replica's records. Reads block on page faults in the engine, so use it on
/// the reader pool.
pub struct ReadView {
    pub(super) keyspaces: ReplicaKeyspaces,
    /// True if no other replica has or had records in these keyspaces.
    pub(super) exclusive: bool,
    pub(super) sequence: u64,
    pub(super) active: Arc<SharedMemtable>,
    pub(super) frozen: Option<Arc<SharedMemtable>>,
    pub(super) engine: RunReader,
    pub(super) views: Arc<Mutex<BTreeMap<u64, usize>>>,
}

impl Drop for ReadView {
    fn drop(&mut self) {
        let mut views = self.views.lock();
        if let Some(count) = views.get_mut(&self.sequence) {
            *count -= 1;
            if *count == 0 {
                views.remove(&self.sequence);
            }
        }
    }
}

impl ReadView {
    /// Returns the sequence number of the last publish that this view sees.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    fn memtables(&self) -> impl Iterator<Item = &Arc<SharedMemtable>> {
        std::iter::once(&self.active).chain(self.frozen.as_ref())
    }

    /// Visits the keys in `start <= key < end` of one keyspace. Returns false if the visitor
    /// stopped the scan.
    fn scan_keyspace(
        &self,
        start: &Bytes,
        end: &[u8],
        visit: &mut VisitRecord<'_>,
    ) -> Result<bool> {
        let mut merged = MergeIterator {
            cursors: self
                .memtables()
                .map(|memtable| Cursor::new(memtable, start))
                .collect(),
            sequence: self.sequence,
            end,
        };
        let mut proceeds = Ok(true);
        self.engine.scan(start, Some(end), &mut |key, stored| {
            proceeds = merged.visit_through(key, stored, visit);
            matches!(proceeds, Ok(true))
        })?;
        Ok(proceeds? && merged.visit_below(None, visit)?)
    }
}

/// Strips the checksum from a memtable value. This process computed it, so it is not verified
/// again.
fn strip_checksum(stored: &[u8]) -> &[u8] {
    &stored[..stored.len() - record::CHECKSUM_BYTES]
}

impl KeyspaceRead for ReadView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let full = lookup_key(self.keyspaces.keyspace_of(key), key);
        for memtable in self.memtables() {
            if let Some(found) = memtable.read().get(&full, self.sequence) {
                return Ok(found.map(strip_checksum).map(Bytes::copy_from_slice));
            }
        }
        match self.engine.get(&full)? {
            None => Ok(None),
            Some(stored) => {
                let len = record::verify(key, &stored)?.len();
                Ok(Some(stored.slice(..len)))
            }
        }
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        for (start, end) in self.keyspaces.ranges(from, to) {
            if !self.scan_keyspace(&start, &end, visit)? {
                break;
            }
        }
        Ok(())
    }

    fn is_exclusive(&self) -> bool {
        self.exclusive
    }
}

/// Merges the memtables over a key range. For each key, the newest memtable wins.
struct MergeIterator<'a> {
    /// Newest memtable first.
    cursors: Vec<Cursor<'a>>,
    sequence: u64,
    end: &'a [u8],
}

impl MergeIterator<'_> {
    /// Visits the memtable keys below a key of the engine, and then the newest version of that key.
    /// Returns false if the visitor stopped the scan.
    fn visit_through(
        &mut self,
        key: &[u8],
        stored: &[u8],
        visit: &mut VisitRecord<'_>,
    ) -> Result<bool> {
        if !self.visit_below(Some(key), visit)? {
            return Ok(false);
        }
        let own_key = &key[KEYSPACE_PREFIX_BYTES..];
        match self.take(key) {
            Some(None) => Ok(true),
            Some(Some(value)) => visit(own_key, strip_checksum(&value)),
            None => visit(own_key, record::verify(own_key, stored)?),
        }
    }

    /// Visits the memtable keys below `bound`. Returns false if the visitor stopped the scan.
    fn visit_below(&mut self, bound: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<bool> {
        while let Some((key, value)) = self.next_below(bound) {
            if let Some(value) = value
                && !visit(&key[KEYSPACE_PREFIX_BYTES..], strip_checksum(&value))?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Refills the empty cursors. `stored` is the engine's next key. A deletion below the next key of
    /// every older layer hides nothing, and is skipped.
    fn fill(&mut self, stored: Option<&[u8]>) {
        let mut lowest = stored.unwrap_or(self.end);
        for cursor in self.cursors.iter_mut().rev() {
            cursor.fill(self.sequence, self.end, lowest);
            lowest = cursor.peek().map_or(lowest, |key| lowest.min(key));
        }
    }

    /// Takes the next entry, if its key is below `bound`.
    fn next_below(&mut self, bound: Option<&[u8]>) -> Option<(Bytes, Option<Bytes>)> {
        self.fill(bound);
        let heads = self.cursors.iter().enumerate();
        let (lowest, newest) = heads.filter_map(|(at, it)| Some((it.peek()?, at))).min()?;
        if bound.is_some_and(|bound| lowest[..] >= *bound) {
            return None;
        }
        let (lowest, value) = self.cursors[newest].buffered.pop_front()?;
        for older in &mut self.cursors[newest + 1..] {
            older.buffered.pop_front_if(|(key, _)| *key == lowest);
        }
        Some((lowest, value))
    }

    /// Takes the newest version of `key`, if a memtable has one. All lower keys must have been
    /// taken.
    fn take(&mut self, key: &[u8]) -> Option<Option<Bytes>> {
        self.fill(Some(key));
        let mut newest = None;
        for cursor in &mut self.cursors {
            if cursor.peek().is_some_and(|at| at[..] == *key) {
                let (_, value) = cursor.buffered.pop_front().expect("peeked");
                newest.get_or_insert(value);
            }
        }
        newest
    }
}

/// Iterates over one memtable in steps, so that its lock is never held while a visitor runs.
struct Cursor<'a> {
    memtable: &'a SharedMemtable,
    buffered: VecDeque<(Bytes, Option<Bytes>)>,
    /// The start key of the next step, and whether it is exclusive.
    from: (Bytes, bool),
    step_bytes: usize,
    more: bool,
}

impl<'a> Cursor<'a> {
    fn new(memtable: &'a SharedMemtable, from: &Bytes) -> Self {
        Cursor {
            memtable,
            buffered: VecDeque::new(),
            from: (from.clone(), false),
            step_bytes: SCAN_STEP_BYTES_MIN,
            more: true,
        }
    }

    fn fill(&mut self, sequence: u64, end: &[u8], deletions_from: &[u8]) {
        if self.buffered.is_empty() && self.more {
            let from = (&self.from.0[..], self.from.1);
            let memtable = self.memtable.read();
            let (found, more) =
                memtable.range(from, end, deletions_from, sequence, self.step_bytes);
            self.step_bytes = SCAN_STEP_BYTES_MAX.min(2 * self.step_bytes);
            if let Some((last, _)) = found.last() {
                self.from = (last.clone(), true);
            }
            self.buffered = found.into();
            self.more = more;
        }
    }

    fn peek(&self) -> Option<&Bytes> {
        self.buffered.front().map(|(key, _)| key)
    }
}
