//! Pure: the table of a home shard: the snapshots of its root directory by name, its schedules, and
//! the holds on its snapshots.
//!
//! All functions fail only with `corrupt`, for a corrupt record.

use crate::schema::keys;
use crate::schema::records::{decode, encode};
use crate::schema::reject::corrupt_record;
use crate::schema::snapshot_home::{DirSnapshot, HomeRecord};
use crate::state::resolve;
use crate::state::snapshots::table;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Name};
use dfs_proto::{DirSnapshots, ScheduleSetting, SnapshotInfo};
use dfs_store::KeyspaceRead;

/// The prefix of the snapshots. Their range ends at [`RECORD_KEY`].
const NAMES_PREFIX: &[u8] = &[keys::SNAPSHOT_HOME, 0];
const RECORD_KEY: &[u8] = &[keys::SNAPSHOT_HOME, 1];

fn key_of(name: &Name) -> Bytes {
    [NAMES_PREFIX, name.as_str().as_bytes()].concat().into()
}

/// Returns the snapshot of the shard's root that has this name.
pub fn find(view: &dyn KeyspaceRead, name: &Name) -> Result<Option<DirSnapshot>> {
    let row = view.get(&key_of(name))?;
    row.map(|row| decode(&row)).transpose()
}

/// Returns all snapshots of the shard's root, in the order of their names.
pub fn by_name(view: &dyn KeyspaceRead) -> Result<Vec<(Name, DirSnapshot)>> {
    let mut all = Vec::new();
    view.scan(NAMES_PREFIX, Some(RECORD_KEY), &mut |key, row| {
        let text = std::str::from_utf8(&key[NAMES_PREFIX.len()..]).ok();
        let name = text.and_then(|text| Name::parse(text).ok());
        let name = name.ok_or_else(|| corrupt_record("a snapshot has no valid name"))?;
        all.push((name, decode(row)?));
        Ok(true)
    })?;
    Ok(all)
}

/// Returns all snapshots of the shard's root, oldest first.
pub fn by_age(view: &dyn KeyspaceRead) -> Result<Vec<(Name, DirSnapshot)>> {
    let mut all = by_name(view)?;
    all.sort_by_key(|(_, snapshot)| snapshot.sequence);
    Ok(all)
}

/// Returns the schedules and holds of the shard's root.
pub fn record(view: &dyn KeyspaceRead) -> Result<HomeRecord> {
    let row = view.get(RECORD_KEY)?;
    row.map_or(Ok(HomeRecord::default()), |row| decode(&row))
}

/// Returns the schedules of the shard's root as a copy of it needs them.
pub(crate) fn schedule_settings(view: &dyn KeyspaceRead) -> Result<Vec<ScheduleSetting>> {
    let schedules = record(view)?.schedules.into_values();
    let settings = schedules.map(|it| ScheduleSetting {
        every_ms: it.info.every_ms,
        keep: it.info.keep,
        user: (!it.by_admin).then_some(it.info.author),
    });
    Ok(settings.collect())
}

/// Returns what clients get about the shard's root, without checking any permission.
pub fn listing(view: &dyn KeyspaceRead) -> Result<DirSnapshots> {
    let batch = &mut WriteBatch::new(view)?;
    // The root of a name range is only a copy.
    if batch.header().names.is_some() {
        return Ok(DirSnapshots::default());
    }
    let snapshots = by_age(view)?.into_iter();
    let schedules = record(view)?.schedules.into_values();
    Ok(DirSnapshots {
        snapshots: snapshots
            .map(|(name, DirSnapshot { attrs, .. })| SnapshotInfo { name, attrs })
            .collect(),
        schedules: schedules.map(|it| it.info).collect(),
        ..batch.dir(batch.header().root)?.listed_copies()
    })
}

/// Returns the same for the other directories that have a recorded copy, and are not in the trash.
pub fn monitored(view: &dyn KeyspaceRead) -> Result<Vec<(DfsPath, DirSnapshots)>> {
    let batch = &mut WriteBatch::new(view)?;
    let mut found = Vec::new();
    for inode in batch.monitored_dirs(usize::MAX)? {
        if let Some(dir) = resolve::live_dir(batch, inode)? {
            let path = DfsPath::parse(&format!("{}/{}", batch.prefix()?, dir.path))?;
            found.push((path, batch.dir(inode)?.listed_copies()));
        }
    }
    Ok(found)
}

/// Returns whether the shard's root has a snapshot or a schedule, and so must be neither removed
/// nor merged.
pub fn is_protected(view: &dyn KeyspaceRead) -> Result<bool> {
    let mut has_snapshot = false;
    view.scan(NAMES_PREFIX, Some(RECORD_KEY), &mut |_, _| {
        has_snapshot = true;
        Ok(false)
    })?;
    Ok(has_snapshot || !record(view)?.schedules.is_empty())
}

/// Stores a snapshot, for which the shard must have a snapshot row.
pub(crate) fn put(batch: &mut WriteBatch<'_>, name: &Name, snapshot: &DirSnapshot) {
    batch.put(key_of(name), encode(snapshot));
}

/// Removes a snapshot with this shard's row of it. The other shards drop theirs later.
pub(crate) fn remove(
    batch: &mut WriteBatch<'_>,
    name: &Name,
    snapshot: &DirSnapshot,
) -> Result<()> {
    batch.delete(key_of(name));
    let row = table::find(batch, snapshot.attrs.id)?;
    let row = row.ok_or_else(|| corrupt_record(format!("snapshot {name} has no row")))?;
    table::remove(batch, &row)
}

/// Stores the schedules and holds.
pub(crate) fn put_record(batch: &mut WriteBatch<'_>, record: &HomeRecord) {
    let key = Bytes::from_static(RECORD_KEY);
    if *record == HomeRecord::default() {
        batch.delete(key);
    } else {
        batch.put(key, encode(record));
    }
}
