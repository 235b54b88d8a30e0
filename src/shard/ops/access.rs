//! Pure: the permission checks of changes, with the verdicts of Linux. The rules for attributes are
//! in `state::attrs`; `docs/design/security/permissions.md` lists them all.
//!
//! 1. A check only rejects. What an accepted operation does must not depend on
//!    [`Caller::checked`], because a prepared operation is run again without checks.
//! 2. No rejection tells what is in a directory that the caller may not search, nor the ETag of a
//!    file that the caller may not see.
//! 3. The owner and mode of a child shard's root are stored in that shard. So the checks here pass a
//!    junction, and the leader has the frozen child run [`reattachment`].

use crate::schema::command::Principal;
use crate::schema::cross_shard::Reattachment;
use crate::schema::records::{DirRecord, Entry};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::permission::{Permissions, READ, STICKY, WRITE};
use crate::state::precondition;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::trash::{self, StoredDeletion};
use crate::state::write_batch::WriteBatch;
use crate::versioning::tree;
use dfs_core::error::{Reason, Result, VersioningReason};
use dfs_core::limits::DEPTH_MAX;
use dfs_core::types::{Attrs, DfsPath, ETag, FileInfo, Inode, Precondition, RecursiveStats};
use dfs_proto::{Effect, EntryRef, OpOutput};

/// Deletions of one name by other users that an undelete skips. Each costs a seek.
const SKIPPED_DELETIONS_MAX: usize = 256;

// --- paths ---

/// Like [`resolve::locate`], for a caller who may search all ancestors.
pub(crate) fn locate(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<Option<EntryLocation>> {
    let located = resolve::locate(batch, path);
    let location = located.map_err(|error| unless_hidden(batch, caller, path, error))?;
    location.iter().try_for_each(|at| search(caller, at))?;
    Ok(location)
}

/// Like [`locate`], for a name that is to be created. Rejects `/` and `.snap`.
pub(crate) fn target(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<EntryLocation> {
    let location = locate(batch, caller, path)?.ok_or(Reason::IsDir)?;
    resolve::check_name(&location.name)?;
    Ok(location)
}

/// Like [`resolve::target_entry`], for a caller who may search all ancestors. Unlike an open
/// directory, an inode number is no capability: it can be guessed. Rejects a name that is too deep
/// for a path.
pub(crate) fn target_entry(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    entry: &EntryRef,
) -> StepResult<EntryLocation> {
    let location = resolve::target_entry(batch, entry)?;
    search(caller, &location)?;
    if location.depth() > DEPTH_MAX {
        return reject(Reason::TooDeep);
    }
    Ok(location)
}

/// Returns the error of a walk along `path`, or the denial that the caller meets before it.
pub(crate) fn unless_hidden(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    error: OpError,
) -> OpError {
    let OpError::Rejected(rejection) = &error else {
        return error;
    };
    let (Reason::NoSuchAncestor { depth } | Reason::AncestorNotDir { depth, .. }) =
        rejection.reason
    else {
        return error;
    };
    match path.ancestor(depth.into()) {
        Some(last) if caller.checked => locate(batch, caller, &last).err().unwrap_or(error),
        _ => error,
    }
}

/// Rejects unless the caller may search all directories from `/` down to a name.
pub(crate) fn search(caller: &Caller<'_>, location: &EntryLocation) -> StepResult<()> {
    let restricted = location.restricted_dirs().iter();
    for (depth, dir) in restricted.filter(|_| caller.checked) {
        caller.user.search(dir, *depth)?;
    }
    Ok(())
}

/// Rejects unless the caller may search all directories above the shard's root.
pub(crate) fn search_above(batch: &mut WriteBatch<'_>, caller: &Caller<'_>) -> StepResult<()> {
    if caller.checked {
        crate::state::permission::search_above(caller.user, batch.parent_link()?.as_ref())?;
    }
    Ok(())
}

// --- files and names ---

/// Rejects unless the caller has the `wanted` rights on an entry: [`READ`], [`WRITE`] or both.
pub(crate) fn require(caller: &Caller<'_>, attrs: &Attrs, wanted: u16) -> StepResult<()> {
    let has = |right: u16| caller.user.may(attrs, wanted & right);
    ensure(caller, has(READ), Reason::NoReadPermission)?;
    ensure(caller, has(WRITE), Reason::NoWritePermission)
}

/// Rejects unless the caller may add a name at a location, or remove one.
pub(crate) fn write_parent(caller: &Caller<'_>, location: &EntryLocation) -> StepResult<()> {
    search(caller, location)?;
    tree::ensure_writable(caller, location)?;
    let may_write = caller.user.may(location.parent_permissions(), WRITE);
    ensure(caller, may_write, Reason::NoParentWritePermission)
}

/// Rejects unless the caller may take its name from an entry: remove, replace or rename it.
pub(crate) fn unlink(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
) -> StepResult<()> {
    write_parent(caller, location)?;
    let dir = location.parent_permissions();
    let may = dir.mode & STICKY == 0 || owns_either(batch, caller, dir, entry)?;
    ensure(caller, may, Reason::StickyDir)
}

/// Like [`unlink`], for a directory that must also be writable. It has no location if it is the
/// shard's root.
pub(crate) fn unlink_dir(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<&EntryLocation>,
    inode: Inode,
) -> StepResult<()> {
    let parent = &match location {
        Some(location) => location.parent_permissions().clone(),
        None => {
            let link = batch.parent_link()?;
            let step = link.as_ref().and_then(|link| link.dirs.last());
            Permissions::from(&step.ok_or(Reason::IsRoot)?.within)
        }
    };
    let user = caller.user;
    let attrs = &batch.dir(inode)?.attrs;
    ensure(
        caller,
        user.may(parent, WRITE),
        Reason::NoParentWritePermission,
    )?;
    let may = parent.mode & STICKY == 0 || user.owns(parent) || user.owns(attrs);
    ensure(caller, may, Reason::StickyDir)?;
    require(caller, attrs, WRITE)
}

/// Rejects unless the caller may become the owner of a file's old versions, by replacing it with
/// another kind. The mode of the current version guards them, and the caller would choose the next.
pub(crate) fn take_over(caller: &Caller<'_>, entry: &Entry) -> StepResult<()> {
    match entry {
        Entry::File {
            old_versions: 1..,
            file,
            ..
        } if !caller.user.owns(&file.attrs) => require(caller, &file.attrs, READ),
        _ => Ok(()),
    }
}

/// Rejects unless the caller may give an entry another parent. A directory must be writable, as its
/// `..` is in a local file system.
pub(crate) fn reparent(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    entry: &Entry,
) -> StepResult<()> {
    match entry {
        Entry::Dir { inode, .. } => require(caller, &batch.dir(*inode)?.attrs, WRITE),
        Entry::File { .. } | Entry::Junction { .. } => Ok(()),
    }
}

/// Rejects unless the caller may remove everything below a directory in one step.
pub(crate) fn remove_tree(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    entry: &Entry,
) -> StepResult<()> {
    let Entry::Dir { inode, .. } = entry else {
        return Ok(());
    };
    let may = owns_tree(caller.user, batch.dir(*inode)?);
    ensure(caller, may, Reason::NotOwnerOfTree)
}

/// Rejects unless the caller may bypass the trash. The owner of the directory may, who could as well
/// set its trash time to zero.
pub(crate) fn purge(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
) -> StepResult<()> {
    if location.versioned_tree().is_some() && entry.file().is_some() {
        // A user who creates a removed name again owns the entry, but not the earlier versions.
        let may = tree::may_erase_all(batch, caller, location, entry)?;
        return ensure(caller, may, VersioningReason::OnlyOwnerErases.into());
    }
    let may = owns_either(batch, caller, location.parent_permissions(), entry)?;
    ensure(caller, may, Reason::OnlyOwnerPurges)
}

/// Rejects unless the caller may erase one version in a versioned tree.
pub(crate) fn erase(
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &FileInfo,
) -> StepResult<()> {
    let may = tree::may_erase(caller, location, file);
    ensure(caller, may, VersioningReason::OnlyOwnerErases.into())
}

/// Returns the newest deletion of a name that the caller has removed or owns. Skips those of other
/// users, who could otherwise block it. The owner of a removed junction is unknown.
pub(crate) fn deletion_to_restore(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
) -> StepResult<StoredDeletion> {
    let user = caller.user;
    let newest = trash::newest(batch, location, None)?;
    let mut found = newest.ok_or(Reason::NothingToUndelete)?;
    for _ in 0..SKIPPED_DELETIONS_MAX {
        let may = user.admin
            || found.row.user == Some(user.uid)
            || permissions(batch, &found.row.entry)?.is_some_and(|entry| user.owns(entry));
        if may {
            return Ok(found);
        }
        let older = trash::newest(batch, location, Some(&found))?;
        found = older.ok_or(Reason::NotOwnerOrRemover)?;
    }
    reject(Reason::NotOwnerOrRemover)
}

// --- ETags ---

/// Like [`precondition::check`]. A caller who may not see a file's ETag neither gets it in a
/// rejection nor can test a guess. An S3 ETag is a hash of the content, and needs read permission.
pub(crate) fn precondition(
    caller: &Caller<'_>,
    wanted: Precondition,
    entry: Option<&Entry>,
) -> StepResult<()> {
    if let Some(file) = entry.and_then(Entry::file) {
        let is_visible = caller.user.may_see_etag(&file.attrs);
        match wanted {
            Precondition::Any | Precondition::Supersede | Precondition::Exists => {}
            Precondition::Is(id) if id == file.attrs.id => {}
            Precondition::Absent => ensure(caller, is_visible, Reason::NameTaken)?,
            Precondition::Is(_) | Precondition::Matches(_) => {
                ensure(caller, is_visible, Reason::NoReadPermission)?;
            }
            Precondition::MatchesS3(_) | Precondition::DiffersFromS3(_) => {
                require(caller, &file.attrs, READ)?;
            }
        }
    }
    precondition::check(wanted, entry)
}

/// Rejects unless the caller may learn the ETag of an entry.
pub(crate) fn ensure_etag_visible(caller: &Caller<'_>, entry: &Entry) -> StepResult<()> {
    let is_visible = |file: &FileInfo| caller.user.may_see_etag(&file.attrs);
    ensure(
        caller,
        entry.file().is_none_or(is_visible),
        Reason::NoReadPermission,
    )
}

/// Like [`precondition()`], for an operation that needs an entry. Returns that entry.
pub(crate) fn existing(
    caller: &Caller<'_>,
    wanted: Precondition,
    found: Option<StoredEntry>,
) -> StepResult<StoredEntry> {
    precondition::validate_for_existing(wanted)?;
    precondition(caller, wanted, found.as_ref().map(|found| &found.entry))?;
    Ok(found.ok_or(Reason::NoSuchEntry)?)
}

/// Like [`Entry::output`], with only the id of a file whose ETag the caller may not see.
pub(crate) fn output(caller: &Caller<'_>, entry: &Entry, effect: Effect) -> OpOutput {
    match entry.file() {
        Some(file) if caller.checked && !caller.user.may_see_etag(&file.attrs) => {
            let etag = ETag {
                id: entry.id(),
                ..ETag::default()
            };
            OpOutput { etag, effect }
        }
        _ => entry.output(effect),
    }
}

// --- the roots of child shards ---

/// Runs those checks of [`unlink`], [`purge`], [`reparent`] and [`remove_tree`] that need the
/// attributes of this shard's root, for a change that [`Reattachment::unlinks_root`]. The shard
/// must be frozen for it, so that the verdict holds until the commit.
pub(crate) fn reattachment(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    change: &Reattachment,
    is_purge: bool,
) -> StepResult<()> {
    let Some(from) = &change.from else {
        return Ok(());
    };
    let root = batch.dir(batch.header().root)?;
    // The directory's own shard checks its name.
    let parent = from.dirs.last().filter(|_| from.range_step().is_none());
    let parent = parent.map(|step| &step.within.permissions);
    if let Some(parent) = parent.filter(|dir| !user.owns(*dir) && !user.owns(&root.attrs)) {
        if parent.mode & STICKY != 0 {
            return reject(Reason::StickyDir);
        } else if is_purge {
            return reject(Reason::OnlyOwnerPurges);
        }
    }
    match &change.to {
        None if !change.require_empty && !owns_tree(user, root) => reject(Reason::NotOwnerOfTree),
        Some(_) if change.changes_parent_dir() && !user.may(&root.attrs, WRITE) => {
            reject(Reason::NoWritePermission)
        }
        _ => Ok(()),
    }
}

/// Returns whether a directory is empty, or the user owns it and all directories below it in its
/// shard. Their modes do not matter, because their owner could change each and then empty it.
fn owns_tree(user: &Principal, dir: &DirRecord) -> bool {
    let own_sum = RecursiveStats::owner_hash(user.uid).wrapping_mul(dir.stats.dirs);
    let owns_all = user.owns(&dir.attrs) && dir.stats.owner_sum == own_sum;
    let is_empty = dir.shown_stats().entries == 0 && dir.version_stats().markers == 0;
    user.admin || is_empty || owns_all
}

/// Returns whether the caller owns an entry or its directory; true for a junction (rule 3).
fn owns_either(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    dir: &Permissions,
    entry: &Entry,
) -> Result<bool> {
    let user = caller.user;
    Ok(user.owns(dir) || permissions(batch, entry)?.is_none_or(|entry| user.owns(entry)))
}

/// Returns `None` for a junction.
fn permissions(batch: &mut WriteBatch<'_>, entry: &Entry) -> Result<Option<Permissions>> {
    Ok(match entry {
        Entry::File { file, .. } => Some((&file.attrs).into()),
        Entry::Dir { inode, .. } => Some((&batch.dir(*inode)?.attrs).into()),
        Entry::Junction { .. } => None,
    })
}

fn ensure(caller: &Caller<'_>, is_allowed: bool, denial: Reason) -> StepResult<()> {
    if is_allowed || !caller.checked {
        Ok(())
    } else {
        reject(denial)
    }
}
