//! Pure: finds work for a shard's maintenance tasks. The scanned tables may hold other shards'
//! records, which are skipped. Each finding is validated again when the task is applied.
//!
//! Each finder scans at most `scan_limit` rows, starting at the key `from` (`None`: at the first).
//! All fail only with `corrupt`, for a corrupt record.

use crate::delegations;
use crate::read::paths::dir_path;
use crate::read::policy::settings_in;
use crate::read::records::{dir_record, header};
use crate::schema::keys;
use crate::schema::leases::LeaseRow;
use crate::schema::records::{Deleted, DirRecord, Entry, Pin, Released, Upload, decode};
use crate::schema::reject::{WALK_MAX, unreachable_dir};
use crate::schema::versioning::is_marker_key;
use crate::state::content::released;
use crate::state::snapshots::{self, retained};
use crate::state::subtree::DirRow;
use crate::state::{leases, trash, versions};
use crate::versioning::object_lock;
use bytes::Bytes;
use dfs_core::error::{Code, Result};
use dfs_core::limits::RELEASE_DELAY_MIN_MS;
use dfs_core::types::{Inode, Name, Settings, ShardTime, Timestamp};
use dfs_store::KeyspaceRead;

/// The due times of rows whose fate does not depend on time.
const NOW: ShardTime = ShardTime(0);
const NEVER: ShardTime = ShardTime(u64::MAX);

/// The due rows in one range of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// Their keys.
    pub found: Vec<Bytes>,
    /// The earliest time at which one of the other rows may be due.
    pub next_due: Option<ShardTime>,
    /// The key to resume at; `None` at the end of the table.
    pub next: Option<Bytes>,
}

/// A scan for the rows that are due at `time`.
struct Scan {
    due: Due,
    time: ShardTime,
    rows_left: usize,
}

impl Scan {
    fn new(time: ShardTime, scan_limit: usize) -> Scan {
        Scan {
            due: Due::default(),
            time,
            rows_left: scan_limit.max(1),
        }
    }

    /// Notes a row and when it is due. Returns whether the scan may go on.
    fn add(&mut self, key: &[u8], at: ShardTime) -> bool {
        if at <= self.time {
            self.due.found.push(Bytes::copy_from_slice(key))
        } else {
            self.due.next_due = Some(self.due.next_due.map_or(at, |first| first.min(at)));
        }
        self.rows_left -= 1;
        if self.rows_left == 0 {
            self.due.next = Some(keys::successor(key));
        }
        self.rows_left > 0
    }

    /// Scans a table whose keys start with a directory, and skips each directory of another shard
    /// in one step.
    fn dir_rows(
        mut self,
        view: &dyn KeyspaceRead,
        table: u8,
        from: Option<Bytes>,
        due_time: impl Fn(&[u8], &[u8]) -> Result<ShardTime>,
    ) -> Result<Due> {
        let table = keys::table(table);
        let root = header(view)?.root;
        let end = keys::after(&table);
        let mut next = from.or(Some(table));
        while self.rows_left > 0
            && let Some(from) = next.take()
        {
            let mut own = None;
            view.scan(&from, end.as_deref(), &mut |key, row| {
                let dir = keys::inode_of(key)?;
                if own != Some(dir)
                    && !is_own(view, root, dir)?
                    && !(key[0] == keys::HISTORY && snapshots::is_retained_dir(view, root, dir)?)
                {
                    next = keys::after(&keys::rows_of(key[0], dir));
                    self.rows_left -= 1;
                    return Ok(false);
                }
                own = Some(dir);
                Ok(self.add(key, due_time(key, row)?))
            })?;
        }
        self.due.next = self.due.next.or(next);
        Ok(self.due)
    }
}

/// Returns the deletions that are due for purging. With `now`, all that are not hidden are. A marker
/// row never is.
pub fn deletions_due(
    view: &dyn KeyspaceRead,
    from: Option<Bytes>,
    time: ShardTime,
    now: bool,
    scan_limit: usize,
) -> Result<Due> {
    let mut due = Scan::new(time, scan_limit).dir_rows(view, keys::DELETED, from, |key, row| {
        if is_marker_key(key) {
            return Ok(NEVER);
        }
        let row: Deleted = decode(row)?;
        Ok(if now && !row.is_hidden() {
            time
        } else {
            row.due
        })
    })?;
    due.next_due.take_if(|next| *next == NEVER);
    Ok(due)
}

/// Returns whether a version in the shard may be locked.
pub fn has_retentions(view: &dyn KeyspaceRead) -> Result<bool> {
    Ok(dir_record(view, header(view)?.root)?.version_stats().locked > 0)
}

/// Returns the entries, and then the marker rows, that count as locked although their locks have
/// ended.
pub fn retentions_due(
    view: &dyn KeyspaceRead,
    from: Option<Bytes>,
    wall: Timestamp,
    time: ShardTime,
    scan_limit: usize,
) -> Result<Due> {
    if !has_retentions(view)? {
        return Ok(Due::default());
    }
    let table = from.as_ref().map_or(keys::ENTRIES, |key| key[0]);
    let mut due = Scan::new(NOW, scan_limit).dir_rows(view, table, from, |key, row| {
        let entry = DirRow::decode(key, row)?.into_live_entry();
        Ok(
            match entry.as_ref().and_then(object_lock::chain_with_locks) {
                Some(chain) if object_lock::find_lock(view, &chain, wall, time)?.is_none() => NOW,
                _ => NEVER,
            },
        )
    })?;
    due.next_due = None;
    if table == keys::ENTRIES {
        due.next.get_or_insert_with(|| keys::table(keys::DELETED));
    }
    Ok(due)
}

/// Returns the uploads that have expired.
pub fn uploads_due(
    view: &dyn KeyspaceRead,
    from: Option<Bytes>,
    time: ShardTime,
    scan_limit: usize,
) -> Result<Due> {
    let expires = |_: &[u8], row: &[u8]| Ok(decode::<Upload>(row)?.expires);
    Scan::new(time, scan_limit).dir_rows(view, keys::UPLOADS, from, expires)
}

/// Returns the records of the implicit directories that hold nothing.
pub fn dirs_due(view: &dyn KeyspaceRead, from: Option<Bytes>, scan_limit: usize) -> Result<Due> {
    let header = header(view)?;
    if dir_record(view, header.root)?.stats.implicit_dirs == 0 {
        return Ok(Due::default());
    }
    let empty = Scan::new(NOW, scan_limit).dir_rows(view, keys::DIRS, from, |_, row| {
        let DirRecord { origin, stats, .. } = decode(row)?;
        let is_empty = stats.entries == 0 && stats.is_replaceable(origin);
        Ok(if is_empty { NOW } else { NEVER })
    })?;
    let mut due = Due {
        next: empty.next,
        ..Due::default()
    };
    for key in empty.found {
        let dir = keys::inode_of(&key)?;
        if trash::has_rows(view, dir)? {
            continue;
        }
        match dir_path(view, dir) {
            Ok(Some(_)) => due.found.push(key),
            Err(error) if error.code == Code::Corrupt => return Err(error),
            // It is in the trash, or the shard is frozen.
            Ok(None) | Err(_) => {}
        }
    }
    Ok(due)
}

/// Returns the released rows whose delay is over and that no pin covers. The rows are in the order
/// in which their delays end, so the scan stops at the first one that has to wait.
pub fn released_due(
    view: &dyn KeyspaceRead,
    from: Option<Bytes>,
    time: ShardTime,
    scan_limit: usize,
) -> Result<Due> {
    let header = header(view)?;
    let mut scan = Scan::new(time, scan_limit);
    let own = keys::rows_of(keys::RELEASED, header.root);
    let end = keys::after(&own);
    view.scan(&from.unwrap_or(own), end.as_deref(), &mut |key, row| {
        let row: Released = decode(row)?;
        let delay_end = released::delay_end(&header, key, &row)?;
        if delay_end <= time && released::is_pinned(view, &row, time)? {
            // The reader may finish at any time.
            return Ok(scan.add(key, time.plus_ms(RELEASE_DELAY_MIN_MS)));
        }
        Ok(scan.add(key, delay_end) && delay_end <= time)
    })?;
    Ok(scan.due)
}

/// Returns the history rows that no snapshot needs.
pub fn history_due(view: &dyn KeyspaceRead, from: Option<Bytes>, scan_limit: usize) -> Result<Due> {
    if header(view)?.snapshot_summary().removals == 0 {
        return Ok(Due::default());
    }
    let sequences = snapshots::sequences(view)?;
    let mut due = Scan::new(NOW, scan_limit).dir_rows(view, keys::HISTORY, from, |key, row| {
        let is_needed = snapshots::is_history_needed(view, &sequences, key, row)?;
        Ok(if is_needed { NEVER } else { NOW })
    })?;
    due.next_due = None;
    Ok(due)
}

/// Returns the retained rows with a page or blob that no snapshot needs.
pub fn retained_due(
    view: &dyn KeyspaceRead,
    from: Option<Bytes>,
    scan_limit: usize,
) -> Result<Due> {
    let own = keys::rows_of(keys::RETAINED, header(view)?.root);
    let end = keys::after(&own);
    let mut scan = Scan::new(NOW, scan_limit);
    view.scan(&from.unwrap_or(own), end.as_deref(), &mut |key, row| {
        let (_, id) = keys::split_last_number(key)?;
        let is_due = retained::has_unneeded(view, id, &decode(row)?)?;
        Ok(scan.add(key, if is_due { NOW } else { NEVER }))
    })?;
    scan.due.next_due = None;
    Ok(scan.due)
}

/// Returns the pins that have expired.
pub fn pins_due(
    view: &dyn KeyspaceRead,
    from: Option<Bytes>,
    time: ShardTime,
    scan_limit: usize,
) -> Result<Due> {
    let mut scan = Scan::new(time, scan_limit);
    let from = from.unwrap_or_else(keys::first_pin);
    let end = keys::after(&keys::table(keys::PINS));
    view.scan(&from, end.as_deref(), &mut |key, row| {
        Ok(scan.add(key, decode::<Pin>(row)?.expires))
    })?;
    Ok(scan.due)
}

/// Returns the records of locks, advisory locks and delegations that have expired.
pub fn leases_due(
    view: &dyn KeyspaceRead,
    from: Option<Bytes>,
    time: ShardTime,
    scan_limit: usize,
) -> Result<Due> {
    let mut scan = Scan::new(time, scan_limit);
    let tables = leases::TABLES.into_iter().chain([keys::DELEGATIONS]);
    for table in tables.map(keys::table) {
        let start = from.as_ref().unwrap_or(&table);
        let end = keys::after(&table);
        if scan.rows_left > 0 && start.first() <= table.first() {
            view.scan(start.max(&table), end.as_deref(), &mut |key, row| {
                let due = match key[0] {
                    keys::DELEGATIONS => delegations::table::due_time(key, row)?,
                    _ => Some(LeaseRow::decode(key, row)?.due()),
                };
                Ok(due.is_none_or(|at| scan.add(key, at)))
            })?;
        }
    }
    Ok(scan.due)
}

/// Walks all visible files incrementally and finds those with versions past retention. A file that
/// is renamed meanwhile may be missed until the next walk.
#[derive(Debug, Default)]
pub struct VersionsWalk {
    /// The open directories, each with the key of its next entry; `None` before the first step.
    stack: Option<Vec<(Inode, Bytes)>>,
}

impl VersionsWalk {
    /// Starts a walk at the shard's root.
    pub fn new() -> VersionsWalk {
        VersionsWalk::default()
    }

    /// Scans about `scan_limit` entries and returns the files found, or `None` at the end.
    pub fn next(
        &mut self,
        view: &dyn KeyspaceRead,
        time: ShardTime,
        scan_limit: usize,
    ) -> Result<Option<Vec<(Inode, Name)>>> {
        let open = |dir| (dir, keys::rows_of(keys::ENTRIES, dir));
        let root = header(view)?.root;
        let stack = self.stack.get_or_insert_with(|| vec![open(root)]);
        if stack.is_empty() {
            return Ok(None);
        }
        let mut found = Vec::new();
        let mut scanned = 0;
        while scanned < scan_limit
            && let Some((dir, from)) = stack.pop()
        {
            let end = keys::after(&open(dir).1);
            let mut settings = None;
            view.scan(&from, end.as_deref(), &mut |key, row| {
                let entry: Entry = decode(row)?;
                if has_expired_version(view, dir, &entry, &mut settings, time)? {
                    found.push((dir, keys::name_of(key)?));
                }
                scanned += 1;
                let subdir = matches!(entry, Entry::Dir { .. }).then(|| open(entry.inode()));
                let stops = subdir.is_some() || scanned >= scan_limit;
                if stops {
                    stack.push((dir, keys::successor(key)));
                    stack.extend(subdir);
                }
                Ok(!stops)
            })?;
        }
        Ok(Some(found))
    }
}

/// Returns whether retention would drop a version of an entry of `dir`. `settings` caches those of
/// the directory.
fn has_expired_version(
    view: &dyn KeyspaceRead,
    dir: Inode,
    entry: &Entry,
    settings: &mut Option<Settings>,
    time: ShardTime,
) -> Result<bool> {
    let Entry::File {
        inode,
        old_versions,
        file,
    } = entry
    else {
        return Ok(false);
    };
    let Some(oldest) = versions::numbers(*old_versions, file).next() else {
        return Ok(false);
    };
    let settings = match settings {
        Some(known) => known,
        None => settings.insert(settings_in(view, dir)?),
    };
    // A directory that was split off during the walk may be partly removed from this keyspace.
    let oldest = versions::find(view, *inode, oldest)?;
    Ok(oldest.is_some_and(|oldest| versions::is_expired(&oldest, *old_versions, settings, time)))
}

/// Returns whether a directory is reachable from this shard's root, deleted or not.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn is_own(view: &dyn KeyspaceRead, root: Inode, dir: Inode) -> Result<bool> {
    if view.is_exclusive() {
        return Ok(true);
    }
    let mut at = dir;
    for _ in 0..WALK_MAX {
        if at == root {
            return Ok(true);
        }
        let record = view.get(&keys::dir(at))?.map(|record| decode(&record));
        match record.transpose()? {
            Some(DirRecord { parent, .. }) if parent != at => at = parent,
            _ => return Ok(false),
        }
    }
    Err(unreachable_dir(dir))
}
