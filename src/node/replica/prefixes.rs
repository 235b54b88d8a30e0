//! Pure: finds shards by path. A node has one table for its own replicas and one for the group
//! locations, and updates them when a shard moves.

use dfs_core::types::{DfsPath, GroupId, Name, NameRange};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The part of a directory that a shard owns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// The directory itself, and the names outside all ranges.
    Directory,
    /// The range with this start.
    Names(Option<Name>),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    part: Part,
    shard: GroupId,
    end: Option<Name>,
}

/// A shard on the way to a path. Of those that contain the path, the greatest owns it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Match {
    /// False for a range that ends before the path's next name.
    pub contains: bool,
    prefix_len: usize,
    part: Part,
    pub shard: GroupId,
}

/// Shards by prefix. The prefix of `/` is empty. The map is ordered, because hashing every ancestor
/// of a deep path would take quadratic time.
#[derive(Default)]
pub(crate) struct PrefixTable {
    /// The rows of each prefix are sorted.
    rows: BTreeMap<Arc<str>, Vec<Row>>,
    prefixes: BTreeMap<GroupId, Arc<str>>,
}

impl PrefixTable {
    /// Records where a shard is; without a prefix, that it has no path.
    pub(crate) fn set(&mut self, shard: GroupId, prefix: Option<&str>, names: Option<NameRange>) {
        if let Some(old) = self.prefixes.remove(&shard)
            && let Some(rows) = self.rows.get_mut(&old)
        {
            rows.retain(|row| row.shard != shard);
            if rows.is_empty() {
                self.rows.remove(&old);
            }
        }
        let Some(prefix) = prefix else {
            return;
        };
        let prefix: Arc<str> = prefix.trim_end_matches('/').into();
        self.prefixes.insert(shard, prefix.clone());
        let (part, end) = names.map_or((Part::Directory, None), |it| {
            (Part::Names(it.start), it.end)
        });
        let row = Row { part, shard, end };
        let rows = self
            .rows
            .entry(prefix)
            .or_insert_with(|| Vec::with_capacity(1));
        rows.insert(rows.partition_point(|other| *other < row), row);
    }

    /// Returns the range of a shard that owns a part of a directory.
    pub(crate) fn names(&self, shard: GroupId) -> Option<NameRange> {
        let rows = self.rows.get(self.prefixes.get(&shard)?)?;
        let row = rows.iter().find(|row| row.shard == shard)?;
        let Part::Names(start) = row.part.clone() else {
            return None;
        };
        Some(NameRange {
            start,
            end: row.end.clone(),
        })
    }

    /// Returns for each prefix of a path the directory's shard, and the last range that starts at or
    /// before the next name. Skips the shards that are not `usable`.
    pub(crate) fn along(&self, path: &DfsPath, usable: impl Fn(GroupId) -> bool) -> Vec<Match> {
        let path = path.as_str().trim_end_matches('/');
        let mut found = Vec::new();
        for prefix_len in path
            .match_indices('/')
            .map(|(at, _)| at)
            .chain([path.len()])
        {
            let Some(rows) = self.rows.get(&path[..prefix_len]) else {
                continue;
            };
            let next = path[prefix_len..].split('/').nth(1);
            let is_reached = |bound: &Name| Some(bound.as_str()) <= next;
            let (whole, ranges) =
                rows.split_at(rows.partition_point(|it| it.part == Part::Directory));
            let started = ranges.partition_point(|row| {
                matches!(&row.part, Part::Names(start) if next.is_some() && start.iter().all(is_reached))
            });
            let range = ranges[..started].iter().rfind(|row| usable(row.shard));
            let rows = whole.iter().filter(|row| usable(row.shard)).chain(range);
            found.extend(rows.map(|row| Match {
                contains: !row.end.as_ref().is_some_and(is_reached),
                prefix_len,
                part: row.part.clone(),
                shard: row.shard,
            }));
        }
        found
    }

    /// Returns the shards whose prefixes are at or below a directory.
    pub(crate) fn below(&self, top: &DfsPath) -> Vec<GroupId> {
        let top = top.as_str().trim_end_matches('/');
        // `0` is the character after `/`.
        let [start, end] = [format!("{top}/"), format!("{top}0")];
        let bounds = (Bound::Included(&*start), Bound::Excluded(&*end));
        let deeper = self.rows.range::<str, _>(bounds).map(|(_, rows)| rows);
        let rows = self.rows.get(top).into_iter().chain(deeper).flatten();
        rows.map(|row| row.shard).collect()
    }

    /// Returns all shards with their prefixes, in order of id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (GroupId, &str)> {
        self.prefixes
            .iter()
            .map(|(shard, prefix)| (*shard, &**prefix))
    }
}

/// Returns the shard that owns the path of these matches.
pub(crate) fn owner(matches: Vec<Match>) -> Option<GroupId> {
    let best = matches.into_iter().filter(|it| it.contains).max();
    best.map(|it| it.shard)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_shard::testing::path;

    fn table() -> PrefixTable {
        let mut table = PrefixTable::default();
        for (shard, prefix) in (1..).zip(["/", "/a", "/a/b/c", "/a-"]) {
            table.set(GroupId(shard), Some(prefix), None);
        }
        table
    }

    fn owner_of(table: &PrefixTable, at: &str) -> u64 {
        owner(table.along(&path(at), |_| true)).unwrap().0
    }

    #[test]
    fn the_longest_prefix_of_complete_names_owns_a_path() {
        let mut table = table();
        let paths = ["/", "/ab", "/a", "/a/b", "/a/b/cd", "/a/b/c/d"];
        assert_eq!(paths.map(|at| owner_of(&table, at)), [1, 1, 2, 2, 2, 3]);
        assert_eq!(table.below(&path("/a")), [2, 3].map(GroupId));
        assert_eq!(table.below(&path("/")).len(), 4);
        table.set(GroupId(2), Some("/ab"), None);
        table.set(GroupId(3), None, None);
        assert_eq!(paths.map(|at| owner_of(&table, at)), [1, 2, 1, 1, 1, 1]);
    }

    #[test]
    fn a_range_owns_its_names_but_not_its_directory() {
        let mut table = table();
        for (shard, start, end) in [(7, "t", ""), (5, "", "c"), (6, "f", "m")] {
            let names = NameRange {
                start: Name::parse(start).ok(),
                end: Name::parse(end).ok(),
            };
            table.set(GroupId(shard), Some("/a"), Some(names.clone()));
            assert_eq!(table.names(GroupId(shard)), Some(names));
        }
        let paths = ["/a", "/a/b", "/a/b/c", "/a/c", "/a/f/z", "/a/m", "/a/z"];
        assert_eq!(paths.map(|at| owner_of(&table, at)), [2, 5, 3, 2, 6, 2, 7]);
        let along = table.along(&path("/a/z"), |shard| shard != GroupId(7));
        assert_eq!(Vec::from_iter(along.iter().map(|it| it.shard.0)), [1, 2, 6]);
    }
}
