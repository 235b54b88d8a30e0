//! Validates the page structure of an LMDB file. LMDB trusts every offset in a page, and a corrupt
//! one makes it read outside the file, which kills the process. `LmdbEngine` runs this check before
//! an open if the previous process died that way. It also reads the free list, for `release`.
//!
//! The check walks both trees of the newest committed state: records and free pages. It does not
//! verify values, which have their own checksums. It does read them, because LMDB reads through a
//! memory map, where an unreadable page also kills the process. An unreadable page of a value is
//! overwritten with zeros, so that the record fails its checksum instead. This destroys the record,
//! so it is done last, only if everything else is intact, and only after a second of retries, since
//! disk errors can be transient.
//!
//! ```text
//! page (all numbers little-endian)   number u64 │ pad u16 │ flags u16 │ lower u16 │ upper u16 │
//!                                    offsets u16… │ free │ nodes
//! overflow page                      number u64 │ pad u16 │ flags u16 │ pages u32 │ data
//! node                               low u16 │ high u16 │ flags u16 │ key length u16 │ key │ data
//! meta page (0 and 1)                header[16] │ magic u32 │ version u32 │ address u64 │
//!                                    map bytes u64 │ free tree[48] │ main tree[48] │
//!                                    last page u64 │ transaction u64
//! tree                               page bytes u32 │ flags u16 │ depth u16 │ counts u64×4 │
//!                                    root u64
//! ```
//! (`mdb.c` of LMDB 0.9, data format 1.)

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

/// Number of read retries, shared by all pages, and the pause before each retry.
pub(super) const READ_RETRIES: u32 = 4;
const READ_PAUSE: Duration = Duration::from_millis(250);

const MAGIC: u32 = 0xbeef_c0de;
/// `MDB_DATA_VERSION` of the format that this file parses.
const FORMAT_VERSION: u32 = 1;
pub(super) const HEADER_BYTES: usize = 16;
pub(super) const NODE_BYTES: usize = 8;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
pub(super) const OVERFLOW: u16 = 4;
/// Leaf node flag: the value is stored on overflow pages.
const BIG_DATA: u16 = 1;
/// Root page number of an empty tree.
const NO_PAGE: u64 = u64::MAX;
const PAGE_BYTES_MAX: usize = 1 << 16;

/// Returns true if the file starts with anything but a meta page of the known format. A read error
/// says nothing about the format, and is left to the validation.
pub(super) fn has_unknown_format(path: &Path) -> bool {
    let mut head = [0; HEADER_BYTES + 8];
    let read = File::open(path).and_then(|file| file.read_exact_at(&mut head, 0));
    read.is_ok() && !is_known_format(&head)
}

fn is_known_format(meta_page: &[u8]) -> bool {
    u32_at(meta_page, 16) == Some(MAGIC) && u32_at(meta_page, 20) == Some(FORMAT_VERSION)
}

/// Returns a description of the first corrupt page, or `None` if all pages are safe to follow.
///
/// # Errors
/// Any I/O error.
pub(super) fn find_corruption(path: &Path) -> io::Result<Option<String>> {
    // With `O_DSYNC`, each write is durable when it returns.
    let mut options = File::options();
    options.read(true).write(true).custom_flags(libc::O_DSYNC);
    let file = options.open(path)?;
    let len = file.metadata()?.len();
    find_corruption_in(file, len)
}

fn find_corruption_in(file: impl FileExt, len: u64) -> io::Result<Option<String>> {
    let mut retries_left = READ_RETRIES;
    let Some(newest) = newest_meta(&file, &mut retries_left) else {
        return Ok(Some("both meta pages".to_owned()));
    };
    let mut walk = PageWalk::new(file, len, &newest, retries_left);
    for tree in newest.trees {
        if let Some(corruption) = walk.check_tree(tree)? {
            return Ok(Some(corruption));
        }
    }
    walk.zero_unreadable_pages()
}

/// A set of pages of one file.
pub(super) struct PageSet {
    pub page_bytes: u64,
    /// One bit for each page.
    bits: Vec<u64>,
}

impl PageSet {
    /// Adds a page. Returns false if it is out of range or in the set already.
    fn insert(&mut self, page: u64) -> bool {
        let word = self.bits.get_mut((page / 64) as usize);
        let bit = 1 << (page % 64);
        word.is_some_and(|word| std::mem::replace(word, *word | bit) & bit == 0)
    }

    /// Returns the first run of consecutive pages from `from` on.
    pub fn next_run(&self, from: u64) -> Option<Range<u64>> {
        let end = self.bits.len() as u64 * 64;
        let contains = |page: &u64| self.bits[(page / 64) as usize] & (1 << (page % 64)) != 0;
        let first = (from..end).find(contains)?;
        Some(first..(first..end).find(|page| !contains(page)).unwrap_or(end))
    }
}

/// Returns the pages that are free in all states from the transaction `oldest` to `last`, which is
/// the last one committed. No commit may run meanwhile.
///
/// # Errors
/// Any I/O error; `InvalidData` if the meta page of `last` or its free list is corrupt.
pub(super) fn free_pages(file: File, oldest: u64, last: u64) -> io::Result<PageSet> {
    let corrupt = |what| io::Error::new(io::ErrorKind::InvalidData, format!("corrupt: {what}"));
    let len = file.metadata()?.len();
    let mut retries_left = READ_RETRIES;
    // The other meta page will not do: its free list has pages that `last` has used again.
    let newest = newest_meta(&file, &mut retries_left).filter(|it| it.transaction == last);
    let newest = newest.ok_or_else(|| corrupt("the newest meta page".to_owned()))?;
    let mut walk = PageWalk::new(file, len, &newest, retries_left);
    let pages = PageSet {
        page_bytes: newest.page_bytes as u64,
        bits: vec![0; (newest.last_page / 64 + 1) as usize],
    };
    walk.collect = Some((oldest, pages));
    match (walk.check_tree(newest.trees[0])?, walk.collect) {
        (None, Some((_, pages))) => Ok(pages),
        (what, _) => Err(corrupt(what.unwrap_or_default())),
    }
}

fn newest_meta(file: &impl FileExt, retries_left: &mut u32) -> Option<Meta> {
    let mut metas = Vec::new();
    let mut head = [0; 152];
    // The second meta page follows the first, which gives the page size.
    let mut at = 0;
    for _ in 0..2 {
        if read_with_retries(file, &mut head, at, retries_left).is_err() {
            break;
        }
        let meta = Meta::read(&head);
        at = meta.as_ref().map_or(4_096, |meta| meta.page_bytes as u64);
        metas.extend(meta);
    }
    metas.into_iter().max_by_key(|meta| meta.transaction)
}

/// Reads part of a file. After a disk error, pauses and retries while `retries_left` is not used
/// up.
pub(super) fn read_with_retries(
    file: &impl FileExt,
    part: &mut [u8],
    at: u64,
    retries_left: &mut u32,
) -> io::Result<()> {
    loop {
        match file.read_exact_at(part, at) {
            Err(error) if is_media_error(&error) && *retries_left > 0 => {
                *retries_left -= 1;
                std::thread::sleep(READ_PAUSE);
            }
            read => return read,
        }
    }
}

/// Returns true if the error means that the disk cannot read the data (EIO).
pub(super) fn is_media_error(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}

pub(super) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

#[derive(Clone, Copy)]
struct Tree {
    root: u64,
    depth: u16,
    /// True for the free tree, whose values are page lists: a count, then page numbers. The key is
    /// the transaction that freed them, or an earlier one once no reader sees them.
    holds_page_lists: bool,
}

struct Meta {
    page_bytes: usize,
    /// The free tree and the main tree.
    trees: [Tree; 2],
    last_page: u64,
    transaction: u64,
}

impl Meta {
    fn read(head: &[u8]) -> Option<Meta> {
        let tree = |at: usize, holds_page_lists| {
            Some(Tree {
                root: u64_at(head, at + 40)?,
                depth: u16_at(head, at + 6)?,
                holds_page_lists,
            })
        };
        let page_bytes = u32_at(head, 40)? as usize;
        let is_size = page_bytes.is_power_of_two() && (256..=PAGE_BYTES_MAX).contains(&page_bytes);
        (is_known_format(head) && is_size).then_some(())?;
        Some(Meta {
            page_bytes,
            trees: [tree(40, true)?, tree(88, false)?],
            last_page: u64_at(head, 136)?,
            transaction: u64_at(head, 144)?,
        })
    }
}

struct PageWalk<F> {
    file: F,
    page_bytes: usize,
    /// The highest page in use.
    last_page: u64,
    /// Number of pages in the file. Free pages may lie beyond its end.
    file_pages: u64,
    /// Pages visited so far. More than the file has means that the tree has a cycle.
    visited: u64,
    /// Read retries left for tree pages.
    retries_left: u32,
    /// Overflow pages without a header that the disk could not read.
    unreadable: Vec<u64>,
    /// If set, receives the pages that were freed up to this transaction.
    collect: Option<(u64, PageSet)>,
}

impl<F: FileExt> PageWalk<F> {
    fn new(file: F, len: u64, meta: &Meta, retries_left: u32) -> Self {
        PageWalk {
            file_pages: len.div_ceil(meta.page_bytes as u64),
            file,
            page_bytes: meta.page_bytes,
            last_page: meta.last_page,
            visited: 0,
            retries_left,
            unreadable: Vec::new(),
            collect: None,
        }
    }

    fn check_tree(&mut self, tree: Tree) -> io::Result<Option<String>> {
        let mut left = match tree.root {
            NO_PAGE => Vec::new(),
            root => vec![(root, tree.depth)],
        };
        let mut page = vec![0; self.page_bytes];
        while let Some((number, depth)) = left.pop() {
            let found = if !self.read(number, &mut page)? {
                None
            } else if depth > 1 {
                child_pages(&page).map(|children| {
                    left.extend(children.into_iter().map(|child| (child, depth - 1)));
                })
            } else {
                self.check_leaf(&page, tree.holds_page_lists)?
            };
            if found.is_none() {
                return Ok(Some(format!("page {number}")));
            }
        }
        Ok(None)
    }

    /// Reads a tree page. Returns false if it is out of range, unreadable or has the wrong number.
    fn read(&mut self, number: u64, page: &mut [u8]) -> io::Result<bool> {
        self.visited += 1;
        if number < 2 || number >= self.file_pages || self.visited > self.file_pages {
            return Ok(false);
        }
        let at = number * self.page_bytes as u64;
        Ok(self.read_fully(page, at)? && u64_at(page, 0) == Some(number))
    }

    /// Fills `bytes`. Returns false if the range is past the end of the file or unreadable.
    fn read_fully(&mut self, bytes: &mut [u8], at: u64) -> io::Result<bool> {
        match read_with_retries(&self.file, bytes, at, &mut self.retries_left) {
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof || is_media_error(&e) => Ok(false),
            read => read.map(|()| true),
        }
    }

    /// Validates a leaf page. Returns `None` if it is corrupt.
    fn check_leaf(&mut self, page: &[u8], holds_page_lists: bool) -> io::Result<Option<()>> {
        let Some(nodes) = nodes(page, LEAF) else {
            return Ok(None);
        };
        for node in nodes {
            let data = &node.rest[node.key_bytes..];
            let len = node.low_high as usize;
            let freed_by = u64_at(node.rest, 0).filter(|_| holds_page_lists);
            let valid = match node.flags {
                BIG_DATA => match u64_at(data, 0) {
                    Some(first) => self.check_overflow(first, len, freed_by)?,
                    None => false,
                },
                0 => data
                    .get(..len)
                    .is_some_and(|data| freed_by.is_none_or(|by| self.check_page_list(by, data))),
                // dfs uses no sub-databases, so any other flag is corruption.
                _ => false,
            };
            if !valid {
                return Ok(None);
            }
        }
        Ok(Some(()))
    }

    /// Validates a value of `len` bytes that is stored on overflow pages. `freed_by` is its key if
    /// it is a page list.
    fn check_overflow(
        &mut self,
        first: u64,
        len: usize,
        freed_by: Option<u64>,
    ) -> io::Result<bool> {
        let mut head = vec![0; self.page_bytes];
        if !self.read(first, &mut head)? || u16_at(&head, 10) != Some(OVERFLOW) {
            return Ok(false);
        }
        let needed = (HEADER_BYTES + len).div_ceil(self.page_bytes) as u64;
        let pages = u64::from(u32_at(&head, 12).unwrap_or_default());
        if pages < needed || first + pages > self.file_pages {
            return Ok(false);
        }
        let Some(freed_by) = freed_by else {
            for rest in first + 1..first + needed {
                self.probe_data_page(rest, &mut head)?;
            }
            return Ok(true);
        };
        let mut data = vec![0; len];
        let at = first * self.page_bytes as u64 + HEADER_BYTES as u64;
        Ok(self.read_fully(&mut data, at)? && self.check_page_list(freed_by, &data))
    }

    /// Reads an overflow page that has no header, and records it if it is unreadable.
    fn probe_data_page(&mut self, number: u64, page: &mut [u8]) -> io::Result<()> {
        match self
            .file
            .read_exact_at(page, number * self.page_bytes as u64)
        {
            Err(e) if is_media_error(&e) => {
                self.unreadable.push(number);
                Ok(())
            }
            // A truncated file is extended with zeros when it is opened.
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            read => read,
        }
    }

    /// Overwrites with zeros the recorded pages that are still unreadable. Returns the first page
    /// that cannot be written either.
    fn zero_unreadable_pages(&self) -> io::Result<Option<String>> {
        // Use a fresh retry budget, so that a page is given up only after the full retry period.
        let mut retries_left = READ_RETRIES;
        let mut page = vec![0; self.page_bytes];
        for number in &self.unreadable {
            let at = number * self.page_bytes as u64;
            let Err(error) = read_with_retries(&self.file, &mut page, at, &mut retries_left) else {
                continue;
            };
            if !is_media_error(&error) {
                return Err(error);
            }
            tracing::warn!(
                page = number,
                "a page of a record is unreadable; overwriting it with zeros"
            );
            page.fill(0);
            if self.file.write_all_at(&page, at).is_err() {
                return Ok(Some(format!("page {number}")));
            }
        }
        Ok(None)
    }

    /// Returns true if a page list has as many entries as its count says, all of them valid page
    /// numbers. Collects them if that is wanted.
    fn check_page_list(&mut self, freed_by: u64, data: &[u8]) -> bool {
        let number = |at: usize| u64_at(data, 8 * at).unwrap_or_default();
        let count = number(0);
        let capacity = data.len() as u64 / 8;
        let mut pages = (1..=count as usize).map(number);
        if count >= capacity || !(pages.clone()).all(|page| (2..=self.last_page).contains(&page)) {
            return false;
        }
        match &mut self.collect {
            // A list descends, so most corrupt page numbers show here.
            Some((newest, set)) if freed_by <= *newest => {
                pages.clone().is_sorted_by(|a, b| a > b) && pages.all(|page| set.insert(page))
            }
            _ => true,
        }
    }
}

/// A node of a page.
struct Node<'a> {
    /// In a leaf, the value length. In a branch, the low 32 bits of the child's page number.
    low_high: u32,
    flags: u16,
    key_bytes: usize,
    /// The bytes from the node's key to the end of the page.
    rest: &'a [u8],
}

/// Returns the nodes of a page, or `None` if the page is of another kind or a node is out of
/// bounds.
fn nodes(page: &[u8], kind: u16) -> Option<Vec<Node<'_>>> {
    let lower = u16_at(page, 12)? as usize;
    let upper = u16_at(page, 14)? as usize;
    let is_kind = u16_at(page, 10)? == kind;
    if !is_kind || lower < HEADER_BYTES || lower > upper || upper > page.len() {
        return None;
    }
    let node = |offset: usize| {
        let at = u16_at(page, offset)? as usize;
        let rest = page.get(at + NODE_BYTES..).filter(|_| at >= upper)?;
        let key_bytes = u16_at(page, at + 6)? as usize;
        rest.get(..key_bytes)?;
        Some(Node {
            low_high: u32_at(page, at)?,
            flags: u16_at(page, at + 4)?,
            key_bytes,
            rest,
        })
    };
    (HEADER_BYTES..lower).step_by(2).map(node).collect()
}

/// Returns the child pages of a branch page.
fn child_pages(page: &[u8]) -> Option<Vec<u64>> {
    let children = nodes(page, BRANCH)?.into_iter();
    let children = children.map(|node| u64::from(node.low_high) | u64::from(node.flags) << 32);
    Some(children.collect()).filter(|children: &Vec<u64>| !children.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{KvEngine, KvOp};
    use crate::real::lmdb::LmdbEngine;
    use proptest::prelude::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    fn put(key: u32, len: usize) -> KvOp {
        KvOp::Put(key.to_be_bytes().to_vec().into(), vec![7; len].into())
    }

    /// Writes small and large records and deletes some, so that the file has free pages and page
    /// lists.
    fn populate(dir: &Path) {
        let engine = LmdbEngine::open(dir, 256 << 20).unwrap();
        for round in 0..6 {
            let some = (0..3_000).filter(|key| key % 6 == round);
            let len = |key: u32| if key.is_multiple_of(50) { 9_000 } else { 200 };
            engine
                .commit(some.map(|key| put(key, len(key))).collect())
                .unwrap();
        }
        let gone = (500..2_500_u32).map(|key| KvOp::Delete(key.to_be_bytes().to_vec().into()));
        engine.commit(gone.collect()).unwrap();
        engine.commit(vec![put(1, 100)]).unwrap();
    }

    /// A file in which reads of one page fail a given number of times, or until the page is
    /// rewritten.
    struct BadPageFile {
        file: File,
        page: u64,
        fails: AtomicU32,
        writable: bool,
    }

    impl FileExt for BadPageFile {
        fn read_at(&self, part: &mut [u8], at: u64) -> io::Result<usize> {
            let left = self.fails.load(Ordering::Relaxed);
            if left == 0 || at / 4_096 != self.page {
                return self.file.read_at(part, at);
            }
            self.fails.store(left - 1, Ordering::Relaxed);
            Err(io::Error::from_raw_os_error(libc::EIO))
        }

        fn write_at(&self, part: &[u8], at: u64) -> io::Result<usize> {
            if !self.writable {
                return Err(io::Error::from_raw_os_error(libc::EIO));
            }
            self.fails.store(0, Ordering::Relaxed);
            self.file.write_at(part, at)
        }
    }

    /// Runs the check on a file in which reads of one page fail `fails` times.
    fn check_with_bad_page(data: &Path, page: usize, fails: u32, writable: bool) -> Option<String> {
        let file = File::options().read(true).write(true).open(data).unwrap();
        let len = file.metadata().unwrap().len();
        let bad_file = BadPageFile {
            file,
            page: page as u64,
            fails: AtomicU32::new(fails),
            writable,
        };
        find_corruption_in(bad_file, len).unwrap()
    }

    /// Returns the first overflow page of each large value.
    fn overflows(bytes: &[u8]) -> Vec<usize> {
        let pages = bytes.chunks(4_096).enumerate();
        let first = pages.filter(|(_, page)| page[10..12] == [4, 0]);
        first.map(|(number, _)| number).collect()
    }

    #[test]
    fn unreadable_overflow_page_is_overwritten_with_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), 1 << 20).unwrap();
        engine.commit(vec![put(1, 9_000), put(2, 100)]).unwrap();
        drop(engine);
        let data = dir.path().join("data.mdb");
        let bytes = std::fs::read(&data).unwrap();
        let page = overflows(&bytes)[0] + 2;
        assert_ne!(check_with_bad_page(&data, page, u32::MAX, false), None);
        // A transient error changes nothing.
        assert_eq!(check_with_bad_page(&data, page, 2, true), None);
        assert!(std::fs::read(&data).unwrap() == bytes);
        assert_eq!(check_with_bad_page(&data, page, u32::MAX, true), None);
        let engine = LmdbEngine::open(dir.path(), 1 << 20).unwrap();
        let found = engine.begin_read().unwrap().get(&1_u32.to_be_bytes());
        let found = found.unwrap().unwrap();
        // The value starts after a 16-byte page header.
        let (kept, lost) = found.split_at(2 * 4_096 - 16);
        assert!(kept.iter().all(|byte| *byte == 7) && lost.iter().all(|byte| *byte == 0));
        assert_eq!(found.len(), 9_000);
    }

    /// A corrupt database is set aside, and it may hold the only copy of the record.
    #[test]
    fn no_page_is_zeroed_if_another_page_is_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), 1 << 20).unwrap();
        engine.commit(vec![put(1, 9_000), put(2, 9_000)]).unwrap();
        drop(engine);
        let data = dir.path().join("data.mdb");
        let mut bytes = std::fs::read(&data).unwrap();
        let [first, second] = overflows(&bytes)[..] else {
            panic!("two records have overflow pages");
        };
        // Clear the overflow flag of the page.
        bytes[second * 4_096 + 10] = 0;
        std::fs::write(&data, &bytes).unwrap();
        assert_ne!(check_with_bad_page(&data, first + 2, u32::MAX, true), None);
        assert!(std::fs::read(&data).unwrap() == bytes);
    }

    #[test]
    fn transient_read_error_on_a_tree_page_is_not_corruption() {
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), 1 << 20).unwrap();
        engine.commit(vec![put(1, 100)]).unwrap();
        drop(engine);
        let data = dir.path().join("data.mdb");
        let bytes = std::fs::read(&data).unwrap();
        let leaf = bytes.chunks(4_096).position(|page| page[10..12] == [2, 0]);
        assert_eq!(check_with_bad_page(&data, leaf.unwrap(), 1, true), None);
        assert_eq!(
            check_with_bad_page(&data, 0, 1, true),
            None,
            "a meta page is retried too"
        );
    }

    #[test]
    fn intact_file_passes_and_truncated_file_fails() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data.mdb");
        drop(LmdbEngine::open(dir.path(), 256 << 20).unwrap());
        assert_eq!(find_corruption(&data).unwrap(), None, "empty file");
        populate(dir.path());
        assert_eq!(find_corruption(&data).unwrap(), None);
        let len = std::fs::metadata(&data).unwrap().len();
        let file = File::options().write(true).open(&data).unwrap();
        file.set_len(len / 3).unwrap();
        assert_ne!(find_corruption(&data).unwrap(), None, "truncated file");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20))]

        /// The check terminates on any file, and a file that passes can be read without a fault.
        #[test]
        fn file_that_passes_validation_is_safe_to_read(mutations in prop::collection::vec((any::<u32>(), any::<u8>()), 1..60)) {
            let dir = tempfile::tempdir().unwrap();
            populate(dir.path());
            let data = dir.path().join("data.mdb");
            let mut bytes = std::fs::read(&data).unwrap();
            for (at, byte) in mutations {
                // Corrupt page headers, where it does most harm, but not the meta pages.
                let pages = bytes.len() / 4_096 - 2;
                let at = 4_096 * (2 + at as usize % pages) + (at >> 16) as usize % 64;
                bytes[at] = byte;
            }
            std::fs::write(&data, bytes).unwrap();
            if find_corruption(&data).unwrap().is_none() {
                let engine = LmdbEngine::open(dir.path(), 256 << 20).unwrap();
                let all = engine.begin_read().unwrap();
                let mut bytes = 0;
                let read = all.scan(&[], None, &mut |_, value| {
                    bytes += value.iter().map(|byte| u64::from(*byte)).sum::<u64>();
                    true
                });
                prop_assert!(read.is_err() || bytes > 0);
            }
        }
    }
}
