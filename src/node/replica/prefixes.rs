//! Pure: finds shards by path. A node has one table for its own replicas and one for the group
//! locations, and updates them when a shard moves.

use dfs_core::types::{GroupId, ShardMap};
use std::collections::BTreeMap;

/// Shards by prefix, and prefixes by shard.
#[derive(Default)]
pub(crate) struct PrefixTable {
    shards: ShardMap<GroupId>,
    prefixes: BTreeMap<GroupId, Box<str>>,
}

impl PrefixTable {
    /// Records where a shard is; without a prefix, that it has no path.
    pub(crate) fn set(&mut self, shard: GroupId, prefix: Option<&str>) {
        if let Some(old) = self.prefixes.remove(&shard) {
            self.shards.remove(&old, shard);
        }
        if let Some(prefix) = prefix {
            self.shards.insert(prefix, shard);
            self.prefixes.insert(shard, prefix.into());
        }
    }

    pub(crate) fn shards(&self) -> &ShardMap<GroupId> {
        &self.shards
    }

    /// Returns all shards with their prefixes, in order of id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (GroupId, &str)> {
        self.prefixes
            .iter()
            .map(|(shard, prefix)| (*shard, &**prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_shard::testing::path;

    #[test]
    fn the_longest_prefix_of_complete_names_owns_a_path() {
        let mut table = PrefixTable::default();
        for (shard, prefix) in (1..).zip(["/", "/a", "/a/b/c", "/a-"]) {
            table.set(GroupId(shard), Some(prefix));
        }
        let paths = ["/", "/ab", "/a", "/a/b", "/a/b/cd", "/a/b/c/d"].map(path);
        let owners = |table: &PrefixTable| {
            paths
                .each_ref()
                .map(|at| table.shards().get(at.into()).unwrap().0)
        };
        assert_eq!(owners(&table), [1, 1, 2, 2, 2, 3]);
        assert_eq!(table.shards().below(&path("/a")), [2, 3].map(GroupId));
        assert_eq!(table.shards().below(&path("/")).len(), 4);
        table.set(GroupId(2), Some("/ab"));
        table.set(GroupId(3), None);
        assert_eq!(owners(&table), [1, 2, 1, 1, 1, 1]);
    }
}
