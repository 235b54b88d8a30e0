//! A set of shards with snapshots, and the live tree that each snapshot must equal.

mod served;

use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry, PageIndex, decode};
use crate::schema::snapshots::SnapshotRow;
use crate::state::snapshots::{self, ScanEnd};
use crate::state::subtree::next_keys;
use crate::tests::shards::shard_set::ShardSet;
use crate::{WriteBatch, read};
use bytes::Bytes;
use dfs_core::limits::RELEASE_DELAY_MS;
use dfs_core::types::{ChunkHash, Content, Extensions, GroupId, Inode, Name, Pages, SnapshotId};
use dfs_proto::Origin;
use dfs_store::KeyspaceRead;
use std::collections::{BTreeMap, BTreeSet};

/// All records that are visible in a tree, by path.
#[derive(Debug, Default, PartialEq, Eq)]
struct TreeRecords {
    shards: BTreeSet<GroupId>,
    dirs: BTreeMap<String, DirRecord>,
    entries: BTreeMap<String, Entry>,
    /// The hashes of the blobs and pages, by key.
    contents: BTreeMap<Bytes, ChunkHash>,
}

pub struct Snapshotted {
    pub set: ShardSet,
    /// Each snapshot's home shard, and the live tree when it was taken.
    expected: BTreeMap<SnapshotId, (GroupId, TreeRecords)>,
    last_id: SnapshotId,
}

/// Adds a snapshot row for the present state of a shard.
pub fn insert_row(batch: &mut WriteBatch<'_>, id: SnapshotId) {
    let sequence = batch.attempt(|batch| batch.next_id()).unwrap().unwrap();
    let header = batch.header();
    let row = SnapshotRow {
        id,
        // No shard is its home, so none needs a name for it.
        home: GroupId::ROOT,
        origin: Origin {
            shard: header.group,
            revision: header.revision,
        },
        time: header.time,
        sequence,
        extensions: Extensions::default(),
    };
    snapshots::insert(batch, &row);
}

/// Removes a shard's row of a snapshot, if it has one.
pub fn remove_row(batch: &mut WriteBatch<'_>, id: SnapshotId) {
    if let Some(row) = snapshots::find(batch, id).unwrap() {
        snapshots::remove(batch, &row).unwrap();
    }
}

impl Snapshotted {
    /// See [`ShardSet::with`].
    pub fn with(dirs: &[&str], shards: &[&str]) -> Snapshotted {
        Snapshotted {
            set: ShardSet::with(dirs, shards),
            expected: BTreeMap::new(),
            last_id: SnapshotId(0),
        }
    }

    pub fn ids(&self) -> Vec<SnapshotId> {
        self.expected.keys().copied().collect()
    }

    /// Takes a snapshot of the shard that has this path, and of all shards below it.
    pub fn take(&mut self, at: &str) -> SnapshotId {
        let home = self.set.at(at);
        let id = self.last_id.next();
        self.last_id = id;
        let tree = self.read(home, None);
        for shard in &tree.shards {
            self.set.edit(*shard, |batch| insert_row(batch, id));
        }
        self.expected.insert(id, (home, tree));
        id
    }

    pub fn remove(&mut self, id: SnapshotId) {
        self.expected.remove(&id);
        for shard in self.set.ids() {
            self.set.edit(shard, |batch| remove_row(batch, id));
        }
    }

    /// Asserts that every snapshot shows the tree of its moment.
    pub fn verify(&self) {
        for (id, (home, tree)) in &self.expected {
            assert_eq!(self.read(*home, Some(*id)), *tree, "snapshot {id}");
        }
    }

    /// Returns the keys that all shards have in a tree table.
    pub fn keys(&self, table: u8) -> Vec<Bytes> {
        let all = self.set.tree.0.keys();
        all.filter(|key| key[0] == table).cloned().collect()
    }

    /// Asks each shard once to drop the rows of all shards, as a leader with a stale view might.
    pub fn propose_all_rows(&mut self, records: u32) {
        for shard in self.set.ids() {
            let tasks = vec![
                MaintenanceTask::DropHistory {
                    rows: self.keys(keys::HISTORY),
                    records,
                },
                MaintenanceTask::ReleaseRetained {
                    rows: self.keys(keys::RETAINED),
                    records,
                },
                MaintenanceTask::Purge {
                    rows: self.keys(keys::DELETED),
                    records,
                    now: true,
                },
                MaintenanceTask::PruneDirs(self.keys(keys::DIRS)),
            ];
            let command = self.set.client.proposal(Vec::new(), tasks);
            self.set.apply(shard, &command);
        }
    }

    /// Drops everything that maintenance can drop, then verifies the records and the snapshots.
    pub fn collect_garbage(&mut self) {
        for _ in 0..2 {
            self.set.client.time += 8 * RELEASE_DELAY_MS;
            self.set.run_maintenance(true);
        }
        self.set.check();
        self.verify();
    }

    /// Asserts that deleting each shard's replica, a few records at a time, leaves nothing behind.
    pub fn verify_replica_removal(&self) {
        let mut tree = self.set.tree.clone();
        for shard in self.set.ids() {
            let root = read::header(self.set.exclusive_state(shard)).unwrap().root;
            loop {
                let keys = next_keys(&tree, root, 5).unwrap();
                if keys.is_empty() {
                    break;
                }
                tree.write(keys.into_iter().map(|key| (key, None)).collect());
            }
        }
        assert_eq!(tree.0, BTreeMap::new());
    }

    fn read(&self, home: GroupId, snapshot: Option<SnapshotId>) -> TreeRecords {
        let mut reader = TreeReader {
            set: &self.set,
            snapshot,
            tree: TreeRecords::default(),
        };
        let root = read::header(&self.set.state(home)).unwrap().root;
        reader.dir(home, root, "");
        reader.tree
    }
}

/// Reads a snapshot as a node does, or the live tree without any code for snapshots.
struct TreeReader<'a> {
    set: &'a ShardSet,
    snapshot: Option<SnapshotId>,
    tree: TreeRecords,
}

impl TreeReader<'_> {
    /// Reads a directory that was in the shard `origin` at the time.
    fn dir(&mut self, origin: GroupId, dir: Inode, at: &str) {
        self.tree.shards.insert(origin);
        let (record, entries) = match self.snapshot {
            Some(id) => self.saved_dir(origin, id, dir),
            None => live_dir(self.set.exclusive_state(origin), dir),
        };
        if let Some(id) = record.attrs.xattrs {
            self.content_record(origin, keys::blob(id));
        }
        self.tree.dirs.insert(at.to_owned(), record);
        for (name, entry) in entries {
            let below = format!("{at}/{name}");
            match &entry {
                Entry::Dir { inode, .. } => self.dir(origin, *inode, &below),
                Entry::Junction { inode, shard, .. } => self.dir(*shard, *inode, &below),
                Entry::File { file, .. } => {
                    if let Some(id) = file.attrs.xattrs {
                        self.content_record(origin, keys::blob(id));
                    }
                    self.content(origin, &file.content);
                }
            }
            self.tree.entries.insert(below, entry);
        }
    }

    fn saved_dir(
        &self,
        origin: GroupId,
        id: SnapshotId,
        dir: Inode,
    ) -> (DirRecord, Vec<(Name, Entry)>) {
        let mut holders = self.heirs(origin);
        holders.retain(|shard| {
            let view = self.set.state(*shard);
            snapshots::holds_dir(&view, read::header(&view).unwrap().root, dir).unwrap()
        });
        assert_eq!(holders.len(), 1, "the shards that hold directory {dir}");
        let view = self.set.exclusive_state(holders[0]);
        let sequence = snapshots::find(view, id).unwrap().unwrap().sequence;
        let mut entries: Vec<(Name, Entry)> = Vec::new();
        let mut after = None;
        // Pages of two entries, and a pause at each skipped name.
        loop {
            let mut visit = |name: Name, value: &[u8]| {
                entries.push((name, decode(value).unwrap()));
                Ok(entries.len() % 2 == 1)
            };
            let end =
                snapshots::scan_entries_at(view, sequence, dir, after.as_ref(), 1, &mut visit);
            after = match end.unwrap() {
                ScanEnd::Complete => break,
                ScanEnd::Stopped => entries.last().map(|(name, _)| name.clone()),
                ScanEnd::Paused(name) => {
                    assert_eq!(snapshots::entry_at(view, sequence, dir, &name), Ok(None));
                    Some(name)
                }
            };
        }
        assert!(entries.is_sorted_by(|one, next| one.0 < next.0));
        for (name, entry) in &entries {
            let found = snapshots::entry_at(view, sequence, dir, name).unwrap();
            assert_eq!(found.as_ref(), Some(entry));
        }
        let record = snapshots::dir_at(view, sequence, dir).unwrap();
        (record.unwrap(), entries)
    }

    /// Returns a shard, and those that were split off it since the snapshot.
    fn heirs(&self, shard: GroupId) -> Vec<GroupId> {
        let mut heirs = vec![shard];
        if let Some(id) = self.snapshot {
            let view = self.set.exclusive_state(shard);
            let origin = snapshots::find(view, id).unwrap().unwrap().origin;
            for split in read::splits_after(view, origin.revision).unwrap() {
                heirs.extend(self.heirs(split));
            }
        }
        heirs
    }

    fn content(&mut self, origin: GroupId, content: &Content) {
        match content {
            Content::Empty | Content::Special(_) | Content::DeleteMarker => {}
            Content::Inline(id) => drop(self.content_record(origin, keys::blob(*id))),
            Content::Paged(Pages::One(page)) => {
                drop(self.content_record(origin, keys::page(page.id)))
            }
            Content::Paged(Pages::Index { id, .. }) => {
                let index = self.content_record(origin, keys::blob(*id));
                for page in decode::<PageIndex>(&index).unwrap().pages {
                    self.content_record(origin, keys::page(page.id));
                }
            }
        }
    }

    fn content_record(&mut self, origin: GroupId, key: Bytes) -> Bytes {
        let mut heirs = self.heirs(origin).into_iter();
        let value = heirs.find_map(|shard| self.set.exclusive_state(shard).get(&key).unwrap());
        let value = value.unwrap_or_else(|| panic!("{:?} has lost {key:?}", self.snapshot));
        self.tree.contents.insert(key, ChunkHash::of(&value));
        value
    }
}

fn live_dir(view: &dyn KeyspaceRead, dir: Inode) -> (DirRecord, Vec<(Name, Entry)>) {
    let prefix = keys::rows_of(keys::ENTRIES, dir);
    let mut entries = Vec::new();
    view.scan(
        &prefix,
        keys::after(&prefix).as_deref(),
        &mut |key, value| {
            entries.push((keys::name_of(key)?, decode(value)?));
            Ok(true)
        },
    )
    .unwrap();
    (read::dir_record(view, dir).unwrap(), entries)
}
