//! Pure: enforces the depth limit of the tree. Called by the node before it proposes a move to a
//! deeper path.
//!
//! Each change walks up to the shard's root, and no path has more than [`DEPTH_MAX`] components. A
//! tree that is moved deeper again and again could be neither named nor purged.
//!
//! # The scan must be complete
//! Everything below a directory moves with it, so any part that is not scanned could get deeper
//! with each move. A scan therefore either covers all moved directories or reports that it did not.
//!
//! It first descends from the moved directories. If they hold too many entries, which their
//! recursive stats usually show in advance, it reads all directory records instead. Those name
//! their parents, so millions of files cost nothing. Shards that share a keyspace also share that
//! table, which may then exceed `DIRS_MAX`. In that case the scan descends after all, since a shard
//! is split long before it has `FALLBACK_NAMES_MAX` entries. A directory with even more entries has
//! an unknown height and cannot be moved deeper.
//!
//! Knowing that no directory was too deep before is not enough. Some directory could be at the
//! limit, so no large tree could ever move down even one level.

use crate::ops::rename::resolve_source;
use crate::read;
use crate::schema::keys;
use crate::schema::records::{Deleted, DirRecord, Entry, decode};
use crate::schema::reject::corrupt_record;
use crate::state::write_batch::WriteBatch;
use crate::state::{resolve, trash};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::limits::DEPTH_MAX;
use dfs_core::types::{DfsPath, Inode, Replacement};
use dfs_proto::Op;
use dfs_store::KeyspaceRead;
use std::collections::HashMap;

/// Entries that a quick scan visits while other requests may be waiting: a few milliseconds.
const QUICK_NAMES_MAX: usize = 1 << 14;
/// Directory records that a quick scan reads, which takes about as long.
const QUICK_DIRS_MAX: usize = QUICK_NAMES_MAX / 4;
/// Entries that a full scan visits before it reads all directory records instead. Few requests need
/// more.
const FULL_NAMES_MAX: usize = 100_000;
/// Directory records read for one request: one second and 64 MB of memory. The records of all
/// shards in the keyspace count.
const DIRS_MAX: usize = 1 << 21;
/// Entries visited for one request if there are more than `DIRS_MAX` directories: a few seconds.
const FALLBACK_NAMES_MAX: usize = 1 << 22;
/// Maximum encoded size of a directory's entry. A longer entry need not be decoded.
const DIR_ENTRY_BYTES_MAX: usize = 24;

/// Returns whether any operation renames something to a deeper path.
pub fn goes_deeper(ops: &[Op]) -> bool {
    let mut renames = ops.iter().flat_map(moves);
    renames.any(|(from, to)| to.depth() > from.depth())
}

/// Returns the old and the new path of each entry that an operation gives a name.
fn moves(op: &Op) -> Vec<(&DfsPath, &DfsPath)> {
    match op {
        Op::Rename { from, to, replace } if *replace == Replacement::Exchange => {
            vec![(from, to), (to, from)]
        }
        Op::Rename { from, to, .. } => vec![(from, to)],
        Op::Undelete { path } => vec![(path, path)],
        _ => Vec::new(),
    }
}

/// How thoroughly the moved trees are scanned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanMode {
    /// A short scan that may be incomplete.
    Quick,
    /// Scans until the depth is known.
    Full,
}

/// Returns the resulting depth of the deepest entry in the directories that `ops` move deeper.
/// Returns `None` if a quick scan cannot cover them.
///
/// # Errors
/// `usage` if the depth would exceed the limit or cannot be determined; `busy` while a cross-shard
/// transaction locks one of the directories; `corrupt` for a corrupt record.
pub fn depth_after(view: &dyn KeyspaceRead, ops: &[Op], scan: ScanMode) -> Result<Option<usize>> {
    deepest(ops, Heights::new(view, scan))
}

fn deepest(ops: &[Op], mut heights: Heights<'_>) -> Result<Option<usize>> {
    let mut batch = WriteBatch::new(heights.view)?;
    let mut placed = PlacedDirs::default();
    let mut deepest: usize = 0;
    for op in ops {
        if let Op::Mkdir { path, .. } = op {
            placed.add(path, path.depth());
        }
        // Both entries of an exchange are measured before either has moved.
        let mut reached = Vec::new();
        for (from, to) in moves(op) {
            let mut height = placed.height(from);
            if let Some(dir) = dir_at(&mut batch, from, matches!(op, Op::Undelete { .. }))? {
                match heights.of(dir)? {
                    None if heights.scan == ScanMode::Quick => return Ok(None),
                    None => return Err(Reason::DepthUnknown.at(from)),
                    below => height = height.max(below),
                }
            }
            let Some(depth) = height.map(|height| to.depth() + height) else {
                continue;
            };
            if to.depth() > from.depth() {
                if depth > DEPTH_MAX {
                    return Err(Reason::TooDeep.at(from));
                }
                deepest = deepest.max(depth);
            }
            reached.push((to, depth));
        }
        for (to, depth) in reached {
            placed.add(to, depth);
        }
    }
    Ok(Some(deepest))
}

/// Returns the directory at a path, or the one that was last removed there; `None` if the entry is
/// missing or not a directory.
fn dir_at(batch: &mut WriteBatch<'_>, path: &DfsPath, in_trash: bool) -> Result<Option<Inode>> {
    let found = batch.attempt(|batch| {
        if !in_trash {
            return Ok(Some(resolve_source(batch, path)?.1.entry));
        }
        let location = resolve::target(batch, path)?;
        let deleted = trash::newest(batch, location.parent, &location.name)?;
        Ok(deleted.map(|deleted| deleted.row.entry))
    })?;
    match found {
        Ok(Some(Entry::Dir { inode, .. })) => Ok(Some(inode)),
        Err(why) if why.reason.code() == Code::Busy => Err(why.reason.at(path)),
        _ => Ok(None),
    }
}

/// Computes the heights of directories, in path components. Removed entries count, because they
/// move with their directory and are purged there.
struct Heights<'v> {
    view: &'v dyn KeyspaceRead,
    scan: ScanMode,
    /// Entries that the descent may still visit.
    names: usize,
    /// Directory records that may be read if that budget is not enough.
    dirs_max: usize,
    /// Entries that may still be visited if there are `too_many` directories.
    fallback_names: usize,
    /// Heights found so far. A request may move the same directory thousands of times.
    known: HashMap<Inode, usize>,
    /// The heights of all directories, once their records have been read.
    all: Option<AllDirs>,
    /// Reading all directory records has failed.
    too_many: bool,
}

impl<'v> Heights<'v> {
    fn new(view: &'v dyn KeyspaceRead, scan: ScanMode) -> Heights<'v> {
        let (names, dirs_max, fallback_names) = match scan {
            ScanMode::Quick => (QUICK_NAMES_MAX, QUICK_DIRS_MAX, 0),
            ScanMode::Full => (FULL_NAMES_MAX, DIRS_MAX, FALLBACK_NAMES_MAX),
        };
        Heights {
            view,
            scan,
            names,
            dirs_max,
            fallback_names,
            known: HashMap::new(),
            all: None,
            too_many: false,
        }
    }

    /// Returns a directory's height, or `None` if the scan was incomplete.
    fn of(&mut self, dir: Inode) -> Result<Option<usize>> {
        if let Some(all) = &self.all {
            return Ok(Some(all.height(dir)));
        }
        if let Some(known) = self.known.get(&dir) {
            return Ok(Some(*known));
        }
        // If the record is unreadable, the descent deals with that.
        let record = read::dir_record(self.view, dir);
        let mut height = match record.is_ok_and(|dir| dir.stats.entries > self.names as u64) {
            true => None,
            false => height_of(self.view, dir, &mut self.names)?,
        };
        if height.is_none() {
            height = self.of_large(dir)?;
        }
        self.known.extend(height.map(|height| (dir, height)));
        Ok(height)
    }

    /// Returns the height of a directory with too many entries for the first descent.
    fn of_large(&mut self, dir: Inode) -> Result<Option<usize>> {
        if !self.too_many {
            self.all = match AllDirs::read(self.view, self.dirs_max) {
                // The corrupt record may belong to another shard.
                Err(error) if error.code == Code::Corrupt => None,
                all => all?,
            };
            self.too_many = self.all.is_none();
        }
        match &self.all {
            Some(all) => Ok(Some(all.height(dir))),
            None => height_of(self.view, dir, &mut self.fallback_names),
        }
    }
}

/// Descends from a directory. Returns `None` if the budget `names` runs out.
fn height_of(view: &dyn KeyspaceRead, dir: Inode, names: &mut usize) -> Result<Option<usize>> {
    match descend(view, dir, names) {
        // Allow the move. The corruption is reported when the record itself is requested.
        Err(error) if error.code == Code::Corrupt => Ok(Some(0)),
        height => height,
    }
}

fn descend(view: &dyn KeyspaceRead, dir: Inode, names: &mut usize) -> Result<Option<usize>> {
    let (mut height, mut is_complete): (usize, bool) = (0, true);
    let mut dirs: Vec<(Inode, usize)> = vec![(dir, 0)];
    while let Some((dir, depth)) = dirs.pop() {
        for prefix in [keys::DELETED, keys::ENTRIES].map(|table| keys::rows_of(table, dir)) {
            view.scan(&prefix, keys::after(&prefix).as_deref(), &mut |key, row| {
                is_complete = *names > 0;
                if !is_complete {
                    return Ok(false);
                }
                *names -= 1;
                height = height.max(depth + 1);
                let entry = match key[0] {
                    keys::DELETED => Some(decode::<Deleted>(row)?.entry),
                    _ if row.len() > DIR_ENTRY_BYTES_MAX => None,
                    _ => Some(decode(row)?),
                };
                if let Some(Entry::Dir { inode, .. }) = entry {
                    dirs.push((inode, depth + 1));
                }
                Ok(true)
            })?;
            if !is_complete {
                return Ok(None);
            }
        }
    }
    Ok(Some(height))
}

/// The heights of all directories in a keyspace, computed from directory records alone. Removed
/// files do not count, because no walk starts at them.
struct AllDirs {
    /// (directory, parent) pairs, sorted by directory.
    dirs: Vec<(Inode, Inode)>,
    heights: Vec<u32>,
}

impl AllDirs {
    /// Returns `None` if there are more than `dirs_max` directories.
    fn read(view: &dyn KeyspaceRead, dirs_max: usize) -> Result<Option<AllDirs>> {
        let table = keys::table(keys::DIRS);
        let (mut dirs, mut heights) = (Vec::new(), Vec::new());
        view.scan(&table, keys::after(&table).as_deref(), &mut |key, row| {
            let dir = keys::number_at(key, 1).map(Inode);
            let dir = dir.ok_or_else(|| corrupt_record("the key of a directory is too short"))?;
            let record: DirRecord = decode(row)?;
            dirs.push((dir, record.parent));
            heights.push(u32::from(record.stats.entries > 0));
            Ok(dirs.len() <= dirs_max)
        })?;
        if dirs.len() > dirs_max {
            return Ok(None);
        }
        compute_heights(&dirs, &mut heights);
        Ok(Some(AllDirs { dirs, heights }))
    }

    fn height(&self, dir: Inode) -> usize {
        index_of(&self.dirs, dir).map_or(0, |at| self.heights[at] as usize)
    }
}

fn index_of(dirs: &[(Inode, Inode)], dir: Inode) -> Option<usize> {
    dirs.binary_search_by_key(&dir, |(dir, _)| *dir).ok()
}

/// Computes heights bottom-up: a directory's height is final once those of all its subdirectories
/// are.
fn compute_heights(dirs: &[(Inode, Inode)], heights: &mut [u32]) {
    // The root of a shard is its own parent.
    let parent_of = |at: usize| {
        let (dir, parent) = dirs[at];
        index_of(dirs, parent).filter(|_| parent != dir)
    };
    let mut pending_children = vec![0u32; dirs.len()];
    for parent in (0..dirs.len()).filter_map(parent_of) {
        pending_children[parent] += 1;
    }
    let mut ready: Vec<usize> = (0..dirs.len())
        .filter(|at| pending_children[*at] == 0)
        .collect();
    while let Some(at) = ready.pop() {
        if let Some(parent) = parent_of(at) {
            heights[parent] = heights[parent].max(heights[at] + 1);
            pending_children[parent] -= 1;
            if pending_children[parent] == 0 {
                ready.push(parent);
            }
        }
    }
}

/// The depths reached by the directories that a request has created, moved or undeleted so far.
#[derive(Default)]
struct PlacedDirs<'o> {
    /// By the directory's own path.
    at: HashMap<&'o str, usize>,
    /// By the path of each of its ancestors.
    below: HashMap<&'o str, usize>,
}

impl<'o> PlacedDirs<'o> {
    fn add(&mut self, path: &'o DfsPath, depth: usize) {
        let raise = |known: &mut HashMap<&'o str, usize>, dir: &'o str| {
            let deepest = known.entry(dir).or_default();
            *deepest = depth.max(*deepest);
        };
        raise(&mut self.at, path.as_str());
        for dir in ancestor_paths(path) {
            raise(&mut self.below, dir);
        }
    }

    /// Returns an upper bound for the height of a directory that is inside, or contains, one of
    /// these directories. Returns `None` if it is unrelated to them.
    fn height(&self, path: &DfsPath) -> Option<usize> {
        let enclosing = std::iter::once(path.as_str()).chain(ancestor_paths(path));
        let enclosing = enclosing.filter_map(|dir| self.at.get(dir));
        let deepest = enclosing.chain(self.below.get(path.as_str())).max()?;
        Some(deepest.saturating_sub(path.depth()))
    }
}

/// Returns the ancestors of a path, excluding `/`.
fn ancestor_paths(path: &DfsPath) -> impl Iterator<Item = &str> {
    let all = std::iter::successors(Some(path.as_str()), |dir| {
        dir.rsplit_once('/').map(|(parent, _)| parent)
    });
    all.skip(1).filter(|dir| !dir.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::records::encode;
    use crate::testing::{TestShard, mkdir_all as mkdir_p, path, put, remove};
    use dfs_core::types::{FileId, Precondition};
    use dfs_proto::Removal;

    fn mv(from: &str, to: &str) -> Op {
        Op::Rename {
            from: path(from),
            to: path(to),
            replace: Replacement::Never,
        }
    }

    /// Returns a path of `levels` components that starts with `name`.
    fn chain(name: &str, levels: usize) -> String {
        format!("/{name}{}", "/d".repeat(levels - 1))
    }

    fn shard_with(chains: &[(&str, usize)]) -> TestShard {
        let mut shard = TestShard::default();
        for (name, levels) in chains {
            shard.op(mkdir_p(&chain(name, *levels)));
        }
        shard
    }

    fn after(shard: &TestShard, ops: &[Op]) -> Result<usize> {
        assert!(goes_deeper(ops));
        let depth = depth_after(&shard.keyspace, ops, ScanMode::Full)?;
        Ok(depth.expect("a full scan is complete"))
    }

    #[test]
    fn move_beyond_the_depth_limit_is_rejected() {
        let mut shard = shard_with(&[("a", 200), ("b", 56)]);
        let to = |levels| format!("{}/a", chain("b", levels));
        assert_eq!(after(&shard, &[mv("/a", &to(55))]).unwrap(), 255);
        let rejected = after(&shard, &[mv("/a", &to(56))]).unwrap_err();
        assert_eq!(rejected.code, Code::Usage);
        assert_eq!(rejected.path.as_deref(), Some("/a"));
        // A file may move to the deepest valid path. Moves that go no deeper are not scanned.
        shard.put("/f", "text", Precondition::Absent);
        let deep = format!("{}/f", chain("a", 200));
        assert_eq!(after(&shard, &[mv("/f", &deep)]).unwrap(), 0);
        assert!(!goes_deeper(&[mv("/a/d/d", "/c/d"), mv("/a", "/c")]));
    }

    #[test]
    fn removed_entries_count_toward_the_depth_until_purged() {
        let mut shard = shard_with(&[("a", 200), ("b", 100)]);
        shard.op(remove("/a/d", Removal::Tree));
        let to = format!("{}/a", chain("b", 100));
        after(&shard, &[mv("/a", &to)]).unwrap_err();
        shard.purge_all();
        assert_eq!(after(&shard, &[mv("/a", &to)]).unwrap(), 101);
    }

    /// Otherwise a tree could get deeper with each move, until no change in it can be applied.
    #[test]
    fn deep_tree_is_found_among_many_other_entries() {
        let mut shard = shard_with(&[("a", 200), ("b", 100)]);
        shard.op(mkdir_p("/a/z"));
        for at in 0..8 {
            shard.op(put(&format!("/a/z/{at}"), "", Precondition::Absent));
        }
        let scan = |from, names, dirs_max| scan_with(&shard, from, (names, dirs_max, 0));
        assert_eq!(scan("/a", 8, 0).unwrap(), None);
        let rejected = |dirs_max| scan("/a", 8, dirs_max).unwrap_err();
        assert_eq!(rejected(1_000), Reason::TooDeep.at("/a"));
        // The root, both chains, and one more.
        assert_eq!(rejected(301), Reason::DepthUnknown.at("/a"));
        assert_eq!(rejected(302), Reason::TooDeep.at("/a"));
        // The number of files does not matter.
        assert_eq!(scan("/a/z", 4, 0).unwrap(), None);
        assert_eq!(scan("/a/z", 4, 302).unwrap(), Some(102));
    }

    /// Scans with the given budgets: entries, directory records and fallback entries. A directory
    /// budget of 0 selects a quick scan.
    fn scan_with(
        shard: &TestShard,
        from: &str,
        (names, dirs_max, fallback_names): (usize, usize, usize),
    ) -> Result<Option<usize>> {
        let scan = match dirs_max {
            0 => ScanMode::Quick,
            _ => ScanMode::Full,
        };
        let heights = Heights {
            names,
            dirs_max,
            fallback_names,
            ..Heights::new(&shard.keyspace, scan)
        };
        let to = format!("{}/x", chain("b", 100));
        deepest(&[mv(from, &to)], heights)
    }

    #[test]
    fn quick_scan_finds_the_depth_of_many_files_without_reading_them() {
        let mut shard = shard_with(&[("a", 3)]);
        for at in 0..8 {
            shard.op(put(&format!("/a/d/d/{at}"), "", Precondition::Absent));
        }
        let Ok(read::LookupResult::Dir { inode, .. }) = read::lookup(&shard.keyspace, &path("/a"))
        else {
            panic!("it is a directory");
        };
        let mut heights = Heights {
            names: 9,
            ..Heights::new(&shard.keyspace, ScanMode::Quick)
        };
        assert_eq!(heights.of(inode).unwrap(), Some(3));
        assert_eq!(heights.names, 9);
    }

    /// The other directories may belong to many shards, and their number keeps growing.
    #[test]
    fn large_tree_can_move_deeper_however_many_other_directories_exist() {
        let mut shard = shard_with(&[("a", 50), ("b", 100), ("c", 200)]);
        // 49 names are below `/a`.
        let moved =
            |shard: &TestShard, fallback_names| scan_with(shard, "/a", (8, 300, fallback_names));
        assert_eq!(moved(&shard, 49).unwrap(), Some(150));
        assert_eq!(
            moved(&shard, 48).unwrap_err(),
            Reason::DepthUnknown.at("/a")
        );
        let too_long = scan_with(&shard, "/c", (8, 300, 1_000)).unwrap_err();
        assert_eq!(too_long, Reason::TooDeep.at("/c"));
        // A corrupt record of another directory does not block the move either.
        let mut dirs = shard.keyspace.0.keys().filter(|key| key[0] == keys::DIRS);
        let last = dirs.next_back().cloned().unwrap();
        shard.keyspace.0.insert(last, bytes::Bytes::new());
        let all = AllDirs::read(&shard.keyspace, 1_000).err().unwrap();
        assert_eq!(all.code, Code::Corrupt);
        assert_eq!(scan_with(&shard, "/a", (8, 1_000, 49)).unwrap(), Some(150));
    }

    #[test]
    fn directory_records_give_the_same_heights_as_a_descent() {
        let mut shard = shard_with(&[("a", 6), ("b", 2)]);
        shard.op(mkdir_p("/a/x/y"));
        for at in ["/f", "/a/x/f", "/b/d/f"] {
            shard.op(put(at, "", Precondition::Absent));
        }
        shard.op(remove("/a/d/d", Removal::Tree));
        let all = AllDirs::read(&shard.keyspace, 100).unwrap().unwrap();
        assert_eq!(all.dirs.len(), 11);
        for (dir, _) in &all.dirs {
            let height = height_of(&shard.keyspace, *dir, &mut 100).unwrap();
            assert_eq!(Some(all.height(*dir)), height, "directory {dir}");
        }
    }

    #[test]
    fn depths_accumulate_over_the_operations_of_a_request() {
        let mut shard = shard_with(&[("a", 100), ("b", 100), ("c", 100)]);
        let into = |from: &str, to: &str| {
            let to = format!("{}/x", chain(to, 100));
            mv(&format!("/{from}"), &to)
        };
        assert_eq!(after(&shard, &[into("a", "b")]).unwrap(), 200);
        after(&shard, &[into("a", "b"), into("b", "c")]).unwrap_err();
        // This also holds for directories that were moved earlier, undeleted or created.
        after(&shard, &[mv("/a", "/e"), into("e", "b"), into("b", "c")]).unwrap_err();
        after(&shard, &[mv("/a", "/e"), mv("/e/d", &chain("b", 170))]).unwrap_err();
        after(&shard, &[mkdir_p(&chain("e", 200)), into("e", "b")]).unwrap_err();
        shard.op(remove("/a", Removal::Tree));
        let back = Op::Undelete { path: path("/a") };
        assert_eq!(after(&shard, &[back.clone(), into("a", "b")]).unwrap(), 200);
        after(&shard, &[back, into("a", "b"), into("b", "c")]).unwrap_err();
        // Independent moves into the same directory do not accumulate.
        let many = (0..300).map(|at| mv(&format!("/f{at}"), &format!("/c/f{at}")));
        let dirs: Vec<Op> = (0..300).map(|at| mkdir_p(&format!("/f{at}"))).collect();
        let all: Vec<Op> = dirs.into_iter().chain(many).collect();
        assert_eq!(after(&shard, &all).unwrap(), 2);
    }

    #[test]
    fn only_directory_entries_fit_the_short_entry_bound() {
        let mut shard = shard_with(&[("a", 1)]);
        shard.op(put("/a/f", "", Precondition::Absent));
        let entries = shard.keyspace.0.iter();
        let entries = entries.filter(|(key, _)| key[0] == keys::ENTRIES);
        for (_, row) in entries {
            let is_dir = matches!(decode(row).unwrap(), Entry::Dir { .. });
            assert_eq!(row.len() <= DIR_ENTRY_BYTES_MAX, is_dir);
        }
        let longest = Entry::Dir {
            inode: Inode(u64::MAX),
            id: FileId(u64::MAX),
        };
        assert!(encode(&longest).len() <= DIR_ENTRY_BYTES_MAX);
    }

    #[test]
    fn exchange_is_checked_in_both_directions() {
        let shard = shard_with(&[("a", 200), ("b", 100)]);
        let exchange = Op::Rename {
            from: path(&chain("b", 100)),
            to: path("/a"),
            replace: Replacement::Exchange,
        };
        assert_eq!(after(&shard, &[exchange]), Err(Reason::TooDeep.at("/a")));
    }
}
