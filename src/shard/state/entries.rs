//! Pure: changes the entries and records of directories. Each function leaves all versions, times,
//! recursive stats and checksums correct, so an operation is just a sequence of these calls.

use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry, Newest, Reach, SubtreeFields, decode, encode};
use crate::schema::versioning::VersionStats;
use crate::state::caller::Caller;
use crate::state::changelog::Stamp;
use crate::state::dir_delta::{DirDelta, newest_of};
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::snapshots::retained;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::{Direction, Scope};
use crate::state::{attrs, checksum};
use bytes::Bytes;
use dfs_access::{DirSettings, PublicObject};
use dfs_core::error::Result;
use dfs_core::types::{DirOrigin, DirVersion, Inode, Name, RecursiveStats, Timestamp};

/// Creates, replaces or removes the entry at a location. `old` is the entry that is there now.
///
/// The subtree of `old` leaves the stats and checksums, and that of `new` enters them. So a
/// directory that leaves must be set elsewhere or put in the trash, and one that enters must not
/// count anywhere else. As in POSIX, the times of the containing directory change only if the name
/// now refers to something else.
pub(crate) fn set(
    batch: &mut WriteBatch<'_>,
    stamp: Stamp,
    location: &EntryLocation,
    old: Option<&StoredEntry>,
    new: Option<&Entry>,
) -> Result<()> {
    batch.count_below(old.map(|old| &old.entry), Direction::Out)?;
    batch.count_below(new, Direction::In)?;
    set_renamed(batch, stamp, location, old, new)
}

/// Like [`set`], for a rename within the shard. What is below the entries keeps counting for its
/// owners, so it need not be read.
pub(crate) fn set_renamed(
    batch: &mut WriteBatch<'_>,
    stamp: Stamp,
    location: &EntryLocation,
    old: Option<&StoredEntry>,
    new: Option<&Entry>,
) -> Result<()> {
    let dir = location.parent;
    let name = &location.name;
    let old_raw = old.map(|old| &old.raw);
    let hash = checksum::replace(batch, keys::entry(dir, name), old_raw, new.map(encode))?;
    let mut delta = DirDelta::checksum(hash);
    if let Some(old) = old {
        batch.count_entry(location.scope(), &old.entry, Direction::Out)?;
        delta = delta.plus(subtree(batch, &old.entry)?.negated());
        if matches!(old.entry, Entry::Dir { .. }) {
            batch.clear_path_cache();
        }
    }
    if let Some(new) = new {
        batch.count_entry(location.scope(), new, Direction::In)?;
        reparent(batch, new, dir, name)?;
        note_reach(batch, dir, name, new)?;
        if let Entry::Dir { inode, .. } = new {
            let due = batch.dir(*inode)?.subtree_fields().trash_due;
            batch.raise_trash_due(dir, due)?;
        }
        delta = delta.plus(subtree(batch, new)?);
    }
    let is_same = old.map(|old| old.entry.id()) == new.map(Entry::id);
    let modified = (!is_same).then_some(stamp.wall);
    let touched = DirDelta {
        newest: newest(stamp, modified.unwrap_or_default()),
        ..DirDelta::checksum(batch.touch_dir(dir, modified)?)
    };
    batch.propagate_in(location.scope(), dir, delta.plus(touched))
}

/// Replaces the entry of a file, whose stored value is `raw`, with one that has the same current
/// version. No listing shows the difference, so the directory keeps its version.
pub(crate) fn replace_unlogged(
    batch: &mut WriteBatch<'_>,
    scope: Scope<'_>,
    key: Bytes,
    raw: &Bytes,
    new: &Entry,
) -> Result<()> {
    let old: Entry = decode(raw)?;
    let dir = keys::inode_of(&key)?;
    batch.count_entry(scope, &old, Direction::Out)?;
    batch.count_entry(scope, new, Direction::In)?;
    let delta = DirDelta {
        versions: VersionStats::of(new).plus(VersionStats::of(&old).negated()),
        ..DirDelta::checksum(checksum::replace(batch, key, Some(raw), Some(encode(new)))?)
    };
    batch.propagate_in(scope, dir, delta)
}

/// Returns the record of a directory that the caller creates now, with mode 0755 and no parent.
pub(crate) fn new_dir(caller: &Caller<'_>, inode: Inode) -> DirRecord {
    let id = caller.id_for(inode);
    DirRecord {
        parent: inode,
        name: None,
        attrs: attrs::new(caller, id, 0o755),
        origin: DirOrigin::Plain,
        settings: DirSettings::default(),
        version: DirVersion::first(id),
        stats: RecursiveStats::default(),
        newest: Newest::default(),
        reach: Reach::default(),
        checksum: 0,
    }
}

/// Stores the record of a directory that has no entry yet, and sets the fields that describe its
/// subtree to those of an empty one.
pub(crate) fn create_dir(
    batch: &mut WriteBatch<'_>,
    stamp: Stamp,
    inode: Inode,
    mut record: DirRecord,
) -> Result<()> {
    record.newest = newest(stamp, record.attrs.mtime);
    record.reach = Reach::default();
    record.attrs.extensions.take::<SubtreeFields>();
    record.attrs.extensions.take::<VersionStats>();
    record.stats = RecursiveStats::default();
    record.checksum = 0;
    let hash = batch.set_dir(inode, Some(record))?;
    batch.apply_delta(inode, DirDelta::checksum(hash))
}

/// Like [`create_dir`], under the inode of a hidden directory that has lost its row. All below it stays.
pub(crate) fn recreate_dir(
    batch: &mut WriteBatch<'_>,
    stamp: Stamp,
    inode: Inode,
    mut record: DirRecord,
) -> Result<()> {
    let old = batch.dir(inode)?.clone();
    record.newest = newest_of(old.newest, newest(stamp, record.attrs.mtime));
    record.reach = old.reach;
    record.attrs.extensions.set_or_remove(&old.subtree_fields());
    record.attrs.extensions.set_or_remove(&old.version_stats());
    record.stats = old.stats;
    record.checksum = old.checksum;
    if let Some(xattrs) = old.attrs.xattrs {
        retained::give_up_xattrs(batch, xattrs)?;
    }
    let hash = batch.set_dir(inode, Some(record))?;
    batch.save_last_permissions(inode, (&old.attrs).into())?;
    batch.apply_delta(inode, DirDelta::checksum(hash))
}

/// Replaces the record of a directory that has a path, after its attributes or policy were changed.
/// Raises its version, and that of its parent, whose listing shows those attributes.
pub(crate) fn update_dir(
    batch: &mut WriteBatch<'_>,
    stamp: Stamp,
    inode: Inode,
    mut record: DirRecord,
) -> Result<()> {
    let before = batch.dir(inode)?;
    let left = DirDelta::of_dir(before);
    let charged = before.charge();
    let inherited = before.inherited();
    if record.inherited() != inherited {
        batch.clear_path_cache();
    }
    let is_counted = inode != batch.header().root || batch.header().counts_root();
    let (owner, usage) = record.charge();
    if (owner, usage) != charged && is_counted {
        batch.count_for_owner(charged.0, -charged.1)?;
        batch.count_for_owner(owner, usage)?;
        if usage != charged.1
            && let Some(dir) = resolve::live_dir(batch, inode)?
        {
            let above = dir.quotas.partition_point(|quota| quota.inode != inode);
            batch
                .usage_log
                .add_to_dirs(&dir.quotas[..above], usage - charged.1);
        }
    }
    let parent = record.parent;
    record.version = record.version.next_in(batch.header().incarnation);
    record.newest = newest_of(record.newest, newest(stamp, record.attrs.mtime));
    let hash = batch.set_dir(inode, Some(record))?;
    batch.apply_delta(inode, DirDelta::checksum(hash))?;
    if inode == batch.header().root {
        return Ok(());
    }
    let delta = DirDelta::of_dir(batch.dir(inode)?).plus(left.negated());
    let touched = DirDelta::checksum(batch.touch_dir(parent, None)?);
    checksum::propagate(batch, parent, delta.plus(touched))
}

/// Sets the ctime of an entry that is about to get a new name, and returns the entry to store.
/// Incremental backups find it by that time. A directory must not count in any other. The root of a
/// child shard gets its ctime when that shard is unfrozen.
pub(crate) fn with_new_ctime(
    batch: &mut WriteBatch<'_>,
    stamp: Stamp,
    entry: &Entry,
) -> Result<Entry> {
    let mut entry = entry.clone();
    match &mut entry {
        Entry::File { file, .. } => {
            file.attrs.ctime = stamp.wall;
            file.attr_changes = file.attr_changes.saturating_add(1);
        }
        Entry::Dir { inode, .. } => {
            let mut record = batch.dir(*inode)?.clone();
            record.attrs.ctime = stamp.wall;
            let hash = batch.set_dir(*inode, Some(record))?;
            batch.apply_delta(*inode, DirDelta::checksum(hash))?;
        }
        Entry::Junction { .. } => {}
    }
    Ok(entry)
}

/// Makes an entry that a user has renamed a plain directory, if it is an implicit one. It may have
/// left its bucket, or have become one, and must not be pruned.
pub(crate) fn keep_renamed(batch: &mut WriteBatch<'_>, stamp: Stamp, entry: &Entry) -> Result<()> {
    match *entry {
        Entry::Dir { inode, .. } if batch.dir(inode)?.origin == DirOrigin::Implicit => {
            let record = DirRecord {
                origin: DirOrigin::Plain,
                ..batch.dir(inode)?.clone()
            };
            update_dir(batch, stamp, inode, record)
        }
        _ => Ok(()),
    }
}

/// Raises a directory's version and nothing else, so that cached listings become invalid.
pub(crate) fn invalidate_listing(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<()> {
    let hash = batch.touch_dir(dir, None)?;
    checksum::propagate(batch, dir, DirDelta::checksum(hash))
}

/// Returns what an entry and everything below it add to its directory, without the hash of the
/// entry itself.
pub(crate) fn subtree(batch: &mut WriteBatch<'_>, entry: &Entry) -> Result<DirDelta> {
    Ok(match entry {
        Entry::Dir { inode, .. } => DirDelta::of_dir(batch.dir(*inode)?),
        Entry::File { .. } | Entry::Junction { .. } => DirDelta::of_leaf(entry),
    })
}

/// Raises the reach of `dir` and its ancestors for an entry or a deletion that it gets.
pub(crate) fn note_reach(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
    name: &Name,
    entry: &Entry,
) -> Result<()> {
    let below = match entry {
        Entry::Dir { inode, .. } => batch.dir(*inode)?.reach,
        Entry::File { file, .. } => {
            let public = file.attrs.extensions.get::<PublicObject>();
            Reach {
                public_depth: public.map_or(0, |it| it.bucket.depth() as u16),
                ..Reach::default()
            }
        }
        Entry::Junction { .. } => Reach::default(),
    };
    batch.raise_reach(dir, below.behind(name))
}

/// If the entry is a directory, makes its record name this parent and name. The directory must not
/// count in any other.
pub(crate) fn reparent(
    batch: &mut WriteBatch<'_>,
    entry: &Entry,
    parent: Inode,
    name: &Name,
) -> Result<()> {
    let Entry::Dir { inode, .. } = *entry else {
        return Ok(());
    };
    let record = batch.dir(inode)?;
    if (record.parent, record.name.as_ref()) == (parent, Some(name)) {
        return Ok(());
    }
    let moved = DirRecord {
        parent,
        name: Some(name.clone()),
        ..record.clone()
    };
    let hash = batch.set_dir(inode, Some(moved))?;
    batch.apply_delta(inode, DirDelta::checksum(hash))
}

/// Returns bounds that cover a change. They are never below the default, which raises nothing.
fn newest(stamp: Stamp, mtime: Timestamp) -> Newest {
    Newest {
        revision: stamp.revision,
        mtime: mtime.max(Timestamp::default()),
    }
}
