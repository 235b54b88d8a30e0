//! Pure: lists the roots of the child shards below a directory, without walking the tree.

use crate::read::metered::Metered;
use crate::read::paths::UserView;
use crate::read::records::header;
use crate::schema::keys;
use crate::schema::reject::corrupt_record;
use crate::state::junctions;
use crate::state::permission::ancestors_of_root;
use crate::state::snapshots::home;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_access::Action;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, GroupId};
use dfs_proto::{DirSnapshots, ShardRootsPage};

/// Child shards that one page looks at. With the longest paths, the page has 1 MiB.
const SCANNED_SHARDS_MAX: usize = 256;

impl UserView<'_> {
    /// Returns the snapshots, schedules and recorded copies of a directory. Only a shard's root has any.
    ///
    /// # Errors
    /// As for a listing of the directory.
    pub fn dir_snapshots(&self, dir: &DfsPath) -> Result<DirSnapshots> {
        let listed = self.readable_dir(dir)?;
        if listed.inode != header(self.view)?.root {
            return Ok(DirSnapshots::default());
        }
        self.at(dir.as_str(), &listed.ancestors)
            .ensure(Action::List, listed.record.inherited().subject())?;
        home::listing(self.view)
    }

    /// Returns a page of the shard roots that the user would find by listing `top` recursively.
    ///
    /// # Errors
    /// Those of a listing of `top`.
    pub fn shard_roots(&self, top: &DfsPath, from: Option<&Bytes>) -> Result<ShardRootsPage> {
        self.readable_dir(top)?;
        let metered = Metered::new(self.view);
        let mut batch = WriteBatch::new(&metered)?;
        let table = keys::table(keys::CHILD_SHARDS);
        let from = from.filter(|key| key.starts_with(&table)).unwrap_or(&table);
        let rows = batch.collect(&table, from, SCANNED_SHARDS_MAX + 1)?;
        let mut roots = Vec::new();
        for (scanned, (key, _)) in rows.into_iter().enumerate() {
            if scanned == SCANNED_SHARDS_MAX || metered.is_spent() || self.is_spent() {
                let next = Some(key);
                return Ok(ShardRootsPage { roots, next });
            }
            let shard = keys::number_at(&key, 1).map(GroupId);
            let shard = shard.ok_or_else(|| corrupt_record("a child shard's key is too short"))?;
            let link = junctions::link_of(&mut batch, shard)?;
            let Some(link) = link.filter(|it| it.range_step().is_none()) else {
                continue;
            };
            let root = DfsPath::parse(&link.prefix())?;
            if self.may_list_from(top, &root, &ancestors_of_root(Some(&link)))? {
                roots.push(root);
            }
        }
        Ok(ShardRootsPage { roots, next: None })
    }
}
