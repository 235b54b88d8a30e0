//! Pure: resolves what a lease is held on, and checks the permission to lock it.

use crate::ops::access;
use crate::schema::keys;
use crate::schema::leases::Lease;
use crate::schema::records::Entry;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::leases::locks;
use crate::state::permission::{READ, SEARCH, STICKY, WRITE};
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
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
            access::search_above(batch, caller)?;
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
            Subject::Entries(dir) => {
                let record = batch.dir(*dir)?;
                let attrs = &record.attrs;
                // The users of a sticky directory must not be able to block each other's entries.
                let is_shared = attrs.mode & STICKY != 0 && !caller.user.owns(attrs);
                return if !caller.user.may(attrs, WRITE | SEARCH) {
                    reject(Reason::NoWritePermission)
                } else if is_shared {
                    reject(Reason::OnlyOwnerLocksSticky)
                } else if record.division().ranges > 0 {
                    reject(Reason::DirDivided)
                } else {
                    Ok(())
                };
            }
        };
        let entry = entry_at(batch, location)?;
        let file = entry.as_ref().and_then(Entry::file);
        match file.filter(|file| file.kind() == Kind::File) {
            Some(file) if caller.user.owns(&file.attrs) => Ok(()),
            Some(file) if !is_renewal || caller.user.may(&file.attrs, WRITE) => {
                access::require(caller, &file.attrs, WRITE)
            }
            _ => match &entry {
                Some(entry) if !is_renewal => access::unlink(batch, caller, location, entry),
                _ => access::write_parent(caller, location),
            },
        }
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
    caller: &Caller<'_>,
    entry: &Entry,
    range: ByteRange,
    mode: Option<RangeMode>,
) -> StepResult<()> {
    if range.start >= range.end {
        return reject(Reason::Invalid(Invalid::Range));
    }
    let attrs = entry.file().map(|file| &file.attrs);
    match (attrs.filter(|attrs| !caller.user.owns(*attrs)), mode) {
        (Some(attrs), Some(RangeMode::Shared)) => access::require(caller, attrs, READ),
        (Some(attrs), Some(RangeMode::Exclusive)) => access::require(caller, attrs, WRITE),
        _ => Ok(()),
    }
}
