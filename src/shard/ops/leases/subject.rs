//! Pure: resolves what a lease is held on, and checks the permission to lock it.

use crate::ops::access;
use crate::schema::keys;
use crate::schema::leases::Lease;
use crate::schema::records::Entry;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::leases::locks;
use crate::state::permission;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_access::{Action, STICKY, Target};
use dfs_core::error::{Invalid, Reason, Result};
use dfs_core::types::{DfsPath, FileId, Inode, Kind};
use dfs_proto::{ByteRange, LeaseTarget, LockScope, RangeMode};

/// What a lock is held on.
pub(super) enum Subject {
    Name(EntryLocation),
    Entries(Inode),
}

impl Subject {
    /// Resolves a path. Rejects with `WrongShard` if another shard would have the lock.
    pub fn resolve(
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        path: &DfsPath,
        scope: LockScope,
    ) -> StepResult<Subject> {
        if scope == LockScope::Name {
            let location = access::locate(batch, caller, path)?.ok_or(Reason::IsRoot)?;
            resolve::check_name(&location.name)?;
            return Ok(Subject::Name(location));
        }
        if resolve::is_own_root(batch, path)? {
            access::look_up_root(batch, caller)?;
            return Ok(Subject::Entries(batch.header().root));
        }
        let location = access::locate(batch, caller, path)?.ok_or(Reason::WrongShard)?;
        match entry_at(batch, &location)?.ok_or(Reason::NoSuchEntry)? {
            Entry::Dir { inode, .. } => Ok(Subject::Entries(inode)),
            Entry::Junction { .. } => reject(Reason::WrongShard),
            Entry::File { file, .. } => reject(Reason::NotDir { kind: file.kind() }),
        }
    }

    /// Returns the key of its lock.
    pub fn key(&self) -> Bytes {
        match self {
            Subject::Name(location) => keys::lock(location.parent, Some(&location.name)),
            Subject::Entries(dir) => keys::lock(*dir, None),
        }
    }

    /// Returns what a token says about it.
    pub fn target(&self, batch: &mut WriteBatch<'_>) -> Result<LeaseTarget> {
        let (scope, dir) = match self {
            Subject::Name(location) => (LockScope::Name, location.parent),
            Subject::Entries(dir) => (LockScope::Entries, *dir),
        };
        let dir = batch.dir(dir)?.attrs.id;
        Ok(LeaseTarget::Lock { scope, dir })
    }

    /// Returns its own lock.
    pub fn lock(&self, batch: &mut WriteBatch<'_>) -> Result<Option<Lease>> {
        match self {
            Subject::Name(location) => locks::find(batch, location.parent, Some(&location.name)),
            Subject::Entries(dir) => locks::find(batch, *dir, None),
        }
    }

    /// Returns its own lock, or another one that covers any of its names.
    pub fn overlapping(&self, batch: &mut WriteBatch<'_>) -> Result<Option<(Lease, LockScope)>> {
        match self {
            Subject::Name(location) => locks::covering(batch, location.parent, &location.name),
            Subject::Entries(dir) => locks::any_in(batch, *dir),
        }
    }

    /// Rejects a caller who may not lock it. A regular file must be writable or the caller's own;
    /// any other entry must be removable, and a free name creatable. A holder may replace the file,
    /// so for a renewal a writable directory is always enough.
    pub fn ensure_writable(
        &self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        is_renewal: bool,
    ) -> StepResult<()> {
        let location = match self {
            Subject::Name(location) => location,
            Subject::Entries(dir) => return ensure_entries_writable(batch, caller, *dir),
        };
        let details = access::as_if_open();
        let entry = entry_at(batch, location)?;
        match &entry {
            Some(Entry::File { file, .. }) if file.kind() == Kind::File => {
                let file = dfs_access::Subject::File(file);
                let write =
                    permission::verdict(batch, caller, Action::Write, location, file, details)?;
                if !is_renewal || write.denial != Some(Reason::NoWritePermission) {
                    return permission::enforce(caller, write).map(drop);
                }
            }
            Some(entry) if !is_renewal => access::unlink(batch, caller, location, entry)?,
            _ => {}
        }
        let name = access::name_of(entry.as_ref().map_or(Kind::File, Entry::kind));
        access::require(batch, caller, Action::Create, location, name, details)
    }
}

/// Rejects a caller who may not lock all names of a directory: every one must be creatable.
fn ensure_entries_writable(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    inode: Inode,
) -> StepResult<()> {
    let dir = resolve::live_dir(batch, inode)?.ok_or(Reason::DirRemoved)?;
    let path = format!("{}/{}", dir.prefix, dir.path);
    let mut target = Target::new(&path, &dir.ancestors, access::name_of(Kind::Dir));
    if path != "/" {
        target.path = path.trim_end_matches('/');
    }
    target.details = access::as_if_open();
    target.details.is_recursive = true;
    let verdict = permission::verdict_on(batch, caller, Action::Create, target)?;
    let record = batch.dir(inode)?;
    // The users of a sticky directory must not be able to block each other's entries.
    let is_shared = record.attrs.mode & STICKY != 0 && !caller.counts_as_owner(&record.attrs);
    match verdict.denial {
        Some(Reason::NoParentWritePermission | Reason::NoSearchPermission { .. }) => {
            reject(Reason::NoWritePermission)
        }
        Some(denial) => reject(denial),
        None if is_shared => reject(Reason::OnlyOwnerLocksSticky),
        None if record.division().ranges > 0 => reject(Reason::DirDivided),
        None => Ok(()),
    }
}

/// Returns the entry at a location, if any.
pub(super) fn entry_at(batch: &WriteBatch<'_>, location: &EntryLocation) -> Result<Option<Entry>> {
    Ok(resolve::find(batch, location.parent, &location.name)?.map(|found| found.entry))
}

/// Resolves the regular file of an advisory lock. If the path names another entry, the file counts
/// as absent.
pub(super) fn locked_file(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    id: FileId,
) -> StepResult<(EntryLocation, Entry)> {
    let location = access::locate(batch, caller, path)?.ok_or(Reason::IsDir)?;
    let entry = entry_at(batch, &location)?.filter(|entry| entry.id() == id);
    let entry = entry.ok_or(Reason::NoSuchEntry)?;
    match entry.kind() {
        Kind::File => Ok((location, entry)),
        Kind::Dir => reject(Reason::IsDir),
        kind => reject(Reason::NotRegularFile { kind }),
    }
}

/// Rejects an empty range, and a caller who may not lock a file in this mode. The owner may, as
/// with a descriptor from before a `chmod`.
pub(super) fn ensure_lockable(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
    range: ByteRange,
    mode: Option<RangeMode>,
) -> StepResult<()> {
    if range.start >= range.end {
        return reject(Reason::Invalid(Invalid::Range));
    }
    let action = match mode {
        Some(RangeMode::Shared) => Action::Read,
        Some(RangeMode::Exclusive) => Action::Write,
        None => return Ok(()),
    };
    let details = access::as_if_open();
    permission::authorize(batch, caller, action, Some(location), entry, details)
}
