//! Pure: resolves the paths of keys. Creates their missing ancestors, and replaces hidden
//! directories.
//!
//! 1. A bucket is never created implicitly.
//! 2. A directory is replaced only if nothing but trash and implicit directories is below it. It
//!    goes to the trash itself, so what was deleted in it can still be restored. Those
//!    with delete markers are kept for their history instead.

use crate::ops::access::Goal;
use crate::ops::{access, dirs, remove};
use crate::schema::cross_shard::Blocker;
use crate::schema::keys;
use crate::schema::records::{Entry, decode};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::write_batch::WriteBatch;
use crate::state::{junctions, trash};
use crate::versioning::hidden_dirs;
use dfs_access::{Acls, Action, Rule, Subject};
use dfs_core::error::{Invalid, Reason};
use dfs_core::types::{DfsPath, DirOrigin};
use dfs_proto::{AttrChanges, ObjectOp};

/// Implicit directories above delete markers that one object replaces: a fifth of the work budget.
const HIDDEN_DIRS_MAX: u64 = 1_000;

/// Returns the location for the object at `path`, after creating its missing ancestors and removing
/// a hidden directory that has its name.
pub(crate) fn target(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    bucket_depth: u16,
) -> StepResult<EntryLocation> {
    let goal = Goal::new(Action::Create, path, Subject::Name);
    let location = locate_creating(batch, caller, goal, bucket_depth)?;
    clear_hidden(batch, caller, &location)?;
    Ok(location)
}

/// Like [`access::target`], but creates the missing ancestors below the bucket (rule 1).
pub(super) fn locate_creating(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    goal: Goal<'_>,
    bucket_depth: u16,
) -> StepResult<EntryLocation> {
    let path = goal.path;
    ensure_below_bucket(path, bucket_depth)?;
    let is_in_bucket =
        |reason| matches!(reason, Reason::NoSuchAncestor { depth } if depth > bucket_depth);
    match access::target(batch, caller, path) {
        Err(OpError::Rejected(why)) if is_in_bucket(why.reason) => {}
        located => return located,
    }
    resolve::walk_to_parent(batch, path, |batch, missing, _| {
        let rule = goal.require(batch, caller, missing)?;
        create_dir(batch, caller, missing, DirOrigin::Implicit, rule).map(|dir| dir.inode())
    })?;
    access::target(batch, caller, path)
}

/// Like [`access::locate_history`], but returns `None` if no directory in the bucket holds the key. The
/// caller must then have the right to take `action` on its `name`.
pub(super) fn locate_existing(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
    action: Action,
    name: Subject<'_>,
) -> StepResult<Option<EntryLocation>> {
    let path = &op.path;
    let bucket_depth = op.bucket_depth;
    ensure_below_bucket(path, bucket_depth)?;
    let is_in_bucket = |reason| match reason {
        Reason::NoSuchAncestor { depth } | Reason::AncestorNotDir { depth, .. } => {
            depth > bucket_depth
        }
        _ => false,
    };
    match access::locate(batch, caller, path) {
        Err(OpError::Rejected(why)) if is_in_bucket(why.reason) => {
            if let Some(location) = access::locate_hidden(batch, caller, path)? {
                return Ok(Some(location));
            }
            let goal = Goal::new(action, path, name);
            match access::unless_denied(batch, caller, goal, OpError::Rejected(why)) {
                OpError::Rejected(same) if same == why => Ok(None),
                denial => Err(denial),
            }
        }
        located => located,
    }
}

/// Returns whether a path is in a versioned tree, even if its ancestors are missing. Does not charge
/// the budget; the caller has been charged for the same walk.
pub(crate) fn is_versioned(batch: &mut WriteBatch<'_>, path: &DfsPath) -> StepResult<bool> {
    batch.uncharged(|batch| {
        let mut is_versioned = false;
        let walked = resolve::walk_to_parent(batch, path, |_, missing, _| {
            is_versioned = missing.versioned_tree().is_some();
            reject(Reason::NoSuchEntry)
        });
        match walked {
            Ok(dir) => Ok(dir.versioned.is_some()),
            Err(OpError::Rejected(_)) => Ok(is_versioned
                || hidden_dirs::follow(batch, path)?.is_some_and(|it| it.depth() == path.depth())),
            Err(corrupt) => Err(corrupt),
        }
    })
}

/// Rejects a path that has no component after those of its bucket.
pub(super) fn ensure_below_bucket(path: &DfsPath, bucket_depth: u16) -> StepResult<()> {
    if path.depth() > usize::from(bucket_depth) {
        Ok(())
    } else {
        reject(Reason::Invalid(Invalid::Key))
    }
}

/// Creates a directory that is open to all who can reach it, and to the writers of its parent. So
/// the mode and the ACLs of a bucket decide for all its keys.
pub(super) fn create_dir(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    origin: DirOrigin,
    rule: Option<Rule>,
) -> StepResult<Entry> {
    let mut changes = AttrChanges::mode(location.parent_permissions().mode | 0o755);
    changes.set_acls(Acls::of(&batch.dir(location.parent)?.attrs));
    dirs::create(batch, caller, location, &changes, origin, rule)
}

/// Frees a name that a hidden directory has (rule 2). Rejects any other directory.
pub(crate) fn clear_hidden(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
) -> StepResult<()> {
    let found = resolve::find(batch, location.parent, &location.name)?;
    let Some(found) = found.filter(|found| found.entry.file().is_none()) else {
        return Ok(());
    };
    // S3 does not show the directory, so the right to create the object suffices.
    access::require(
        batch,
        caller,
        Action::Create,
        location,
        Subject::Name,
        access::as_if_open(),
    )?;
    if let Entry::Dir { inode, .. } = found.entry {
        let dir = batch.dir(inode)?;
        let has_history = dir.version_stats().markers > 0;
        let can_hide = dir.stats.junctions == 0 && dir.stats.dirs < HIDDEN_DIRS_MAX;
        if !dir.stats.is_replaceable(dir.origin) || has_history && !can_hide {
            return reject(Reason::IsDir);
        }
    }
    if known_entries_in_shards(batch, &found.entry)? > 0 {
        return reject(Reason::IsDir);
    }
    junctions::before_change(batch, &found.entry)?;
    remove_implicit(batch, caller, location, found)
}

/// Removes a tree of implicit directories. Those with delete markers are hidden, from the leaves up.
fn remove_implicit(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    top: &EntryLocation,
    found: StoredEntry,
) -> StepResult<()> {
    let mut pending = vec![(top.clone(), found)];
    let mut with_history = Vec::new();
    while let Some((location, found)) = pending.pop() {
        if !hidden_dirs::holds_history(batch, &found.entry)? {
            let trash_ms = trash::keep_ms(batch, &location, &found.entry)?;
            remove::discard(batch, caller, &location, found, trash_ms)?;
            continue;
        }
        let dir = location.clone().enter(batch, found.entry.inode())?;
        let prefix = keys::rows_of(keys::ENTRIES, dir.inode);
        for (key, raw) in batch.collect(&prefix, &prefix, usize::MAX)? {
            let entry = decode(&raw)?;
            let below = EntryLocation::new(dir.clone(), keys::name_of(&key)?);
            pending.push((below, StoredEntry { raw, entry }));
        }
        with_history.push((location, found));
    }
    for (location, found) in with_history.into_iter().rev() {
        hidden_dirs::hide(batch, caller, &location, found)?;
    }
    Ok(())
}

/// Returns the number of visible entries that the leader has found in the shards at or below an
/// entry; it notes their total for each. A request that removes these shards commits only if the
/// leader has frozen and asked them.
pub(super) fn known_entries_in_shards(
    batch: &mut WriteBatch<'_>,
    entry: &Entry,
) -> StepResult<u64> {
    let shards = match *entry {
        Entry::Dir { inode, .. } => {
            let children = junctions::children_under(batch, inode)?.into_iter();
            children.map(|child| child.shard).collect()
        }
        Entry::Junction { shard, .. } => vec![shard],
        Entry::File { .. } => Vec::new(),
    };
    let found = &batch.reattachment_log.not_empty;
    let blockers = shards.iter().filter_map(|shard| found.get(shard));
    // A shard that has refused its freeze for another operation may have no entries.
    let entries = blockers.map(|blocker| match *blocker {
        Blocker::Entries(entries) => entries.max(1),
        Blocker::Locks
        | Blocker::Snapshots
        | Blocker::LockedVersions
        | Blocker::DefaultRetention => 1,
    });
    Ok(entries.max().unwrap_or(0))
}
