//! Models a directory tree that is far too large to store. A directory's contents are computed on
//! demand from its number. As in real trees, a few subdirectories hold most of their parent's
//! entries.

use dfs_core::error::Result;
use dfs_shard::read::nearest_half;
use seahash::hash;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

/// A directory with fewer entries contains only files.
const LEAF_SIZE_LIMIT: u64 = 2_000;
/// Most subdirectories in one directory.
const DIRS_MAX: u64 = 40;
/// Most files in one directory. Normally its files are a twentieth of its subtree.
const FILES_MAX: u64 = 50_000;

/// A directory, with the chain of ancestors through which it was reached.
#[derive(Clone, Debug)]
struct Dir {
    number: u64,
    /// Entries in the entire subtree, in any shard.
    size: u64,
    parent: Option<Rc<Dir>>,
}

/// Tracks the shard boundaries and sizes while the tree is split.
#[derive(Default)]
pub(crate) struct Splitter {
    junctions: HashSet<u64>,
    /// Entries under a directory that belong to other shards. Zero counts are omitted.
    split_off_entries: HashMap<u64, u64>,
}

impl Splitter {
    /// Splits a tree with this many entries until every shard has at most `limit` or cannot be
    /// split. Returns the entry count of each shard.
    pub(crate) fn split(seed: u64, entries: u64, limit: u64) -> Result<Vec<u64>> {
        let mut splitter = Splitter::default();
        let mut todo = vec![Dir {
            number: seed,
            size: entries,
            parent: None,
        }];
        let mut shards = Vec::new();
        while let Some(root) = todo.pop() {
            let left = splitter.entries(&root);
            if left <= limit {
                shards.push(left);
                continue;
            }
            let dirs_in = |dir: &Dir| Ok(splitter.subdirs(dir));
            match nearest_half(left, limit, root.clone(), dirs_in)? {
                None => shards.push(left),
                Some(half) => {
                    splitter.split_off(&half, root.number);
                    todo.extend([root, half]);
                }
            }
        }
        Ok(shards)
    }

    fn entries(&self, dir: &Dir) -> u64 {
        dir.size
            - self
                .split_off_entries
                .get(&dir.number)
                .copied()
                .unwrap_or(0)
    }

    fn split_off(&mut self, dir: &Dir, root: u64) {
        let entries = self.entries(dir);
        self.junctions.insert(dir.number);
        let mut parent = dir.parent.as_ref();
        while let Some(one) = parent {
            *self.split_off_entries.entry(one.number).or_default() += entries;
            if one.number == root {
                return;
            }
            parent = one.parent.as_ref();
        }
    }

    /// Returns the subdirectories that are in the same shard, with their entry counts.
    fn subdirs(&self, dir: &Dir) -> Vec<(Dir, u64)> {
        let parent = Rc::new(dir.clone());
        let all = subdir_sizes(dir.number, dir.size).into_iter();
        let dirs = all.map(|(number, size)| Dir {
            number,
            size,
            parent: Some(Rc::clone(&parent)),
        });
        let own = dirs.filter(|dir| !self.junctions.contains(&dir.number));
        own.map(|dir| {
            let entries = self.entries(&dir);
            (dir, entries)
        })
        .collect()
    }
}

/// Returns the numbers and sizes of a directory's subdirectories.
fn subdir_sizes(number: u64, size: u64) -> Vec<(u64, u64)> {
    if size < LEAF_SIZE_LIMIT {
        return Vec::new();
    }
    let draw = |what: u64| hash(&[number.to_le_bytes(), what.to_le_bytes()].concat());
    let count = 1 + draw(0) % DIRS_MAX;
    // Sizes are inversely proportional to rank (Zipf).
    let parts: f64 = (1..=count).map(|rank| 1.0 / rank as f64).sum();
    let below = (size - FILES_MAX.min(size / 20) - count) as f64;
    let part = |rank: u64| (below / parts / rank as f64) as u64;
    (1..=count).map(|rank| (draw(rank), part(rank))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_is_in_one_shard() {
        for seed in 0..20 {
            let shards = Splitter::split(seed, 10_000_000, 50_000).unwrap();
            assert_eq!(shards.iter().sum::<u64>(), 10_000_000);
            // A shard cannot be split if it has only files and subdirectories that are each too
            // small.
            let large = shards.iter().filter(|entries| **entries > 50_000).count();
            assert!(large * 10 < shards.len(), "{large} of {}", shards.len());
            let most = FILES_MAX + DIRS_MAX * 50_000 / 10 + DIRS_MAX;
            assert!(shards.iter().all(|entries| *entries <= most));
        }
    }
}
