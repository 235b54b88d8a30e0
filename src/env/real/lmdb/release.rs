//! Returns the free pages of an LMDB file to the file system, by punching holes into it. Used by
//! `LmdbEngine`. The file keeps its length, and LMDB fills a hole again when it reuses the page.
//! Unlike a compacting copy, this needs no spare space and no time in proportion to the live data.
//!
//! Invariants:
//! 1. Holes are punched only under LMDB's write lock, so no commit reuses a page meanwhile.
//! 2. **A page is punched only if it is free in the newest state and in that of every open read
//!    transaction.** A page that transaction T freed is part of the states before T.
//! 3. The newest state is durable, because every commit is synced and so are the meta pages on open.
//!    A restart therefore never falls back to an older one, and it does not matter which holes
//!    survive a power loss. Unlike LMDB, a release does not keep the state of the other meta page.

use crate::real::lmdb::pages;
use heed::{Env, RoTxn, WithoutTls};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The most holes and bytes that are punched while commits wait.
const BATCH_HOLES_MAX: u32 = 1_024;
const BATCH_BYTES_MAX: u64 = 256 << 20;
/// Pause between two batches, in which a waiting commit gets the write lock.
const BATCH_PAUSE: Duration = Duration::from_millis(10);

/// The number of open read transactions on each committed state. heed does not expose LMDB's own
/// reader table.
#[derive(Clone, Default)]
pub(super) struct Readers(Arc<Mutex<BTreeMap<u64, usize>>>);

/// Counts one read transaction until it is dropped.
pub(super) struct Reader {
    all: Readers,
    transaction: u64,
}

impl Readers {
    /// Starts a read transaction. The lock is held throughout, so that it is never open uncounted.
    pub fn begin(
        &self,
        env: &Env<WithoutTls>,
    ) -> heed::Result<(RoTxn<'static, WithoutTls>, Reader)> {
        let mut open = self.0.lock();
        let txn = env.clone().static_read_txn()?;
        let all = self.clone();
        let transaction = txn.id() as u64;
        *open.entry(transaction).or_default() += 1;
        Ok((txn, Reader { all, transaction }))
    }

    fn oldest(&self) -> Option<u64> {
        self.0.lock().keys().next().copied()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.all.0.lock().entry(self.transaction) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// Punches out the free pages of the environment's file `data`. Blocks.
///
/// # Errors
/// `Unsupported` if the file system cannot punch holes; `InvalidData` if the free list is corrupt.
pub(super) fn release(env: &Env<WithoutTls>, readers: &Readers, data: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(data)?;
    let mut from = 0;
    loop {
        let write_lock = env.write_txn().map_err(io::Error::other)?;
        let newest = write_lock.id() as u64 - 1;
        let oldest = readers.oldest().unwrap_or(newest);
        let free = pages::free_pages(file.try_clone()?, oldest, newest)?;
        match punch_batch(&file, &free, from)? {
            Some(next) => from = next,
            None => return Ok(()),
        }
        drop(write_lock);
        std::thread::sleep(BATCH_PAUSE);
    }
}

/// Punches out free pages from the page `from` on. Returns where to go on, unless none are left.
fn punch_batch(file: &File, free: &pages::PageSet, mut from: u64) -> io::Result<Option<u64>> {
    // Part of a block cannot be freed.
    let block = file.metadata()?.blksize().max(free.page_bytes);
    let mut holes = 0;
    let mut bytes = 0;
    while let Some(run) = free.next_run(from) {
        if holes >= BATCH_HOLES_MAX || bytes >= BATCH_BYTES_MAX {
            return Ok(Some(from));
        }
        // Skip what was punched before.
        let start = match seek(file, SeekFrom::Data(run.start * free.page_bytes)) {
            Err(Errno::NXIO) => break,
            start => start?.next_multiple_of(block),
        };
        let end = (run.end * free.page_bytes).min(start + BATCH_BYTES_MAX);
        from = end / free.page_bytes;
        let len = (end / block * block).saturating_sub(start);
        if len > 0 {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(file, flags, start, len)?;
            holes += 1;
            bytes += len;
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use crate::engine::{KvEngine, KvOp, KvRead};
    use crate::real::lmdb::{LmdbEngine, pages};
    use crate::rng::Rng as _;
    use crate::sim::SeededRng;
    use bytes::Bytes;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::os::unix::fs::FileExt;

    const MAP_BYTES: usize = 1 << 30;
    const MIB: u64 = 1 << 20;

    type Model = BTreeMap<Bytes, Bytes>;

    fn key(number: u32) -> Bytes {
        number.to_be_bytes().to_vec().into()
    }

    fn contents(read: &dyn KvRead) -> Model {
        let mut found = Model::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            found.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            true
        };
        read.scan(&[], None, &mut visit).unwrap();
        found
    }

    /// Half of the values go, so there are more holes than one batch punches.
    #[test]
    fn deleted_records_are_counted_and_released_once_no_reader_sees_them() {
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), MAP_BYTES).unwrap();
        let put = |number| KvOp::Put(key(number), vec![7; 8_000].into());
        engine.commit((0..4_096).map(put).collect()).unwrap();
        assert!(engine.free_bytes().unwrap() < MIB);
        let reader = engine.begin_read().unwrap();
        let before = contents(&*reader);
        let deletes = (0..4_096)
            .step_by(2)
            .map(|number| KvOp::Delete(key(number)));
        engine.commit(deletes.collect()).unwrap();
        engine.release_free_space().unwrap();
        assert!(engine.free_bytes().unwrap() >= 16 * MIB);
        assert!(contents(&*reader) == before, "the reader lost its pages");
        drop(reader);
        engine.release_free_space().unwrap();
        assert!(engine.free_bytes().unwrap() < MIB);
        assert!(engine.used_bytes().unwrap() < 17 * MIB);
        engine
            .commit((0..4_096).step_by(2).map(put).collect())
            .unwrap();
        assert!(contents(&*engine.begin_read().unwrap()) == before);
    }

    /// The free list of the previous state has pages that are in use again.
    #[test]
    fn nothing_is_released_if_the_newest_meta_page_is_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), MAP_BYTES).unwrap();
        let put = |number| KvOp::Put(key(number), vec![7; 100_000].into());
        for op in [put(0), KvOp::Delete(key(0)), put(1)] {
            engine.commit(vec![op]).unwrap();
        }
        let _reader = engine.begin_read().unwrap();
        engine.commit(vec![put(2)]).unwrap();
        let before = contents(&*engine.begin_read().unwrap());
        let page = engine.env.info().last_txn_id as u64 % 2;
        let magic = page * u64::from(engine.env.unnamed_database_stat().page_size) + 16;
        let data = dir.path().join("data.mdb");
        let file = std::fs::File::options().write(true).open(data).unwrap();
        file.write_all_at(&[0; 4], magic).unwrap();
        let released = engine.release_free_space();
        assert!(contents(&*engine.begin_read().unwrap()) == before);
        released.unwrap_err();
    }

    /// Holes are not synced, so a power loss may keep any of them. It may also keep any data page of
    /// the next commit, which fills holes, without that commit's meta page.
    #[test]
    fn a_power_loss_during_a_release_loses_no_record() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data.mdb");
        let engine = LmdbEngine::open(dir.path(), MAP_BYTES).unwrap();
        let page_bytes = engine.env.unnamed_database_stat().page_size as usize;
        let puts = |step, fill: u8| -> Vec<KvOp> {
            let put = |number| KvOp::Put(key(number), vec![fill; 90 * number as usize].into());
            (0..100_u32).step_by(step).map(put).collect()
        };
        for step in 1..=4 {
            engine.commit(puts(step, step as u8)).unwrap();
        }
        let committed = contents(&*engine.begin_read().unwrap());
        let before = std::fs::read(&data).unwrap();
        engine.release_free_space().unwrap();
        let released = std::fs::read(&data).unwrap();
        assert!(released != before, "no hole was punched");
        engine.commit(puts(1, 9)).unwrap();
        let rewritten = contents(&*engine.begin_read().unwrap());
        let versions = [before, released, std::fs::read(&data).unwrap()];
        drop(engine);
        for seed in 0..12 {
            let rng = SeededRng::new(seed);
            let mut on_disk = versions[0].clone();
            for (number, page) in on_disk.chunks_mut(page_bytes).enumerate().skip(2) {
                let version = &versions[(rng.u64() % 3) as usize];
                page.copy_from_slice(&version[number * page_bytes..][..page_bytes]);
            }
            std::fs::write(&data, on_disk).unwrap();
            assert_eq!(pages::find_corruption(&data).unwrap(), None, "seed {seed}");
            let engine = LmdbEngine::open(dir.path(), MAP_BYTES).unwrap();
            engine.release_free_space().unwrap();
            assert!(contents(&*engine.begin_read().unwrap()) == committed);
            engine.commit(puts(1, 9)).unwrap();
            assert!(contents(&*engine.begin_read().unwrap()) == rewritten);
        }
    }

    #[test]
    fn commits_and_reads_may_run_during_a_release() {
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), MAP_BYTES).unwrap();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for round in 1..=60 {
                    let put = |number| KvOp::Put(key(number), vec![round; 9_000].into());
                    engine.commit((0..50).map(put).collect()).unwrap();
                }
            });
            while !writer.is_finished() {
                engine.release_free_space().unwrap();
                let found = contents(&*engine.begin_read().unwrap());
                let is_whole = |value: &Bytes| value.iter().all(|byte| *byte == found[&key(0)][0]);
                assert!(found.values().all(is_whole));
            }
        });
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// Writes values of this length to a range of keys, or deletes them.
        Commit(u32, u32, Option<usize>),
        OpenReader,
        CloseReader,
        Release,
        Reopen,
    }

    fn step() -> impl Strategy<Value = Step> {
        let len = prop::option::of(prop_oneof![1..300_usize, 2_000..20_000_usize]);
        prop_oneof![
            6 => (0..200_u32, 0..150_u32, len).prop_map(|(at, n, len)| Step::Commit(at, n, len)),
            2 => Just(Step::OpenReader),
            2 => Just(Step::CloseReader),
            4 => Just(Step::Release),
            1 => Just(Step::Reopen),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_release_changes_nothing_that_can_be_read(steps in prop::collection::vec(step(), 1..40)) {
            let dir = tempfile::tempdir().unwrap();
            let mut engine = LmdbEngine::open(dir.path(), MAP_BYTES).unwrap();
            let mut model = Model::new();
            let mut readers = Vec::new();
            for (round, step) in (1..).zip(steps) {
                match step {
                    Step::Commit(first, count, len) => {
                        let keys = (first..first + count).map(key);
                        let ops = keys.map(|key| match len.map(|len| Bytes::from(vec![round; len])) {
                            Some(value) => {
                                model.insert(key.clone(), value.clone());
                                KvOp::Put(key, value)
                            }
                            None => {
                                model.remove(&key);
                                KvOp::Delete(key)
                            }
                        });
                        engine.commit(ops.collect()).unwrap();
                    }
                    Step::OpenReader => readers.push((engine.begin_read().unwrap(), model.clone())),
                    Step::CloseReader if readers.is_empty() => {}
                    Step::CloseReader => drop(readers.remove(0)),
                    Step::Release => engine.release_free_space().unwrap(),
                    Step::Reopen => {
                        readers.clear();
                        drop(engine);
                        let found = pages::find_corruption(&dir.path().join("data.mdb"));
                        prop_assert_eq!(found.unwrap(), None);
                        engine = LmdbEngine::open(dir.path(), MAP_BYTES).unwrap();
                    }
                }
                for (reader, seen) in &readers {
                    prop_assert!(contents(&**reader) == *seen);
                }
                prop_assert!(contents(&*engine.begin_read().unwrap()) == model);
            }
        }
    }
}
