//! Pure: the keys that end in `/`. Such a key is the [`DirOrigin`] of a directory, so the shard that
//! has the directory's record changes it. Nothing below the directory is touched.

use crate::ops::access::Goal;
use crate::ops::objects::{paths, prune};
use crate::ops::{access, attrs, dirs, public_acl};
use crate::schema::records::{DirRecord, Entry};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::attrs::{apply, authorize, is_hidden_xattr};
use crate::state::caller::Caller;
use crate::state::content::blobs;
use crate::state::resolve::{self, EntryLocation};
use crate::state::settings;
use crate::state::write_batch::WriteBatch;
use crate::state::{permission, tags};
use dfs_access::{Action, Details, PublicObject, Subject};
use dfs_core::error::{AccessReason, Invalid, Reason};
use dfs_core::types::{BlobId, DirOrigin, Inode, Kind, Precondition, S3Checksum, Xattrs};
use dfs_proto::{AttrChanges, Effect, NewPublicAcl, ObjectOp, ObjectStep, OpOutput, XattrChange};

/// The attribute that holds the content type of a key.
const TYPE_XATTR: &str = "user.mime_type";
/// The S3 ETag of a marker: the MD5 of no bytes (RFC 1321, appendix A.5).
const MARKER_CHECKSUM: S3Checksum = S3Checksum {
    md5: 0xd41d_8cd9_8f00_b204_e980_0998_ecf8_427e_u128.to_be_bytes(),
    parts: 0,
};

/// Applies `ObjectStep::PutDirMarker`.
pub(super) fn put(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
    wanted: Precondition,
    metadata: &Xattrs,
    acl: Option<NewPublicAcl>,
) -> StepResult<OpOutput> {
    let (location, inode) = match own_root(batch, caller, op)? {
        Some(root) => (None, root),
        None => {
            let goal = Goal::new(Action::Create, &op.path, Subject::DirName);
            let location = paths::locate_creating(batch, caller, goal, op.bucket_depth)?;
            match resolve::find(batch, location.parent, &location.name)?.map(|found| found.entry) {
                Some(Entry::Dir { inode, .. }) => (Some(location), inode),
                Some(Entry::Junction { .. }) => return reject(Reason::WrongShard),
                Some(file) => return reject(Reason::NotDir { kind: file.kind() }),
                None => {
                    let rule = dirs::authorize(batch, caller, &location, tags::among(metadata))?;
                    check(wanted, false, None)?;
                    let dir = paths::create_dir(batch, caller, &location, DirOrigin::Marker, rule)?;
                    if !metadata.0.is_empty() || acl.is_some() {
                        set_key(
                            batch,
                            caller,
                            Some(location),
                            dir.inode(),
                            DirOrigin::Marker,
                            Some(metadata),
                            acl,
                        )?;
                    }
                    return Ok(dir.output(Effect::Changed));
                }
            }
        }
    };
    let details = tags::requested(tags::among(metadata)).into();
    require(
        batch,
        caller,
        Action::Write,
        location.as_ref(),
        inode,
        details,
    )?;
    let dir = batch.dir(inode)?;
    let is_empty = dir.stats.visible_entries() == 0 && dir.stats.junctions == 0;
    let exists = dir.origin == DirOrigin::Marker || dir.origin == DirOrigin::Plain && is_empty;
    if wanted != Precondition::Is(dir.attrs.id) {
        check(wanted, exists, dir.attrs.xattrs)?;
    }
    if acl.is_some() {
        public_acl::ensure_read_not_forbidden(batch, caller, location.as_ref(), Subject::DirName)?;
    }
    set_key(
        batch,
        caller,
        location,
        inode,
        DirOrigin::Marker,
        Some(metadata),
        acl,
    )
}

/// Applies `ObjectStep::DeleteDirMarker` and `MakeImplicit`. An implicit directory may be pruned, so the
/// caller must be allowed to remove it.
pub(super) fn delete(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
) -> StepResult<OpOutput> {
    let (location, inode) = match own_root(batch, caller, op)? {
        Some(root) => (None, root),
        None => {
            let goal = Goal::new(Action::Delete, &op.path, Subject::DirName);
            let location = paths::locate_existing(batch, caller, op, goal.action, goal.name)?;
            let Some(location) = location else {
                return Ok(OpOutput::UNCHANGED);
            };
            match resolve::find(batch, location.parent, &location.name)?.map(|found| found.entry) {
                Some(Entry::Dir { inode, .. }) => (Some(location), inode),
                Some(Entry::Junction { .. }) => return reject(Reason::WrongShard),
                Some(Entry::File { .. }) | None => {
                    goal.require(batch, caller, &location)?;
                    return Ok(OpOutput::UNCHANGED);
                }
            }
        }
    };
    if batch.dir(inode)?.origin == DirOrigin::Implicit {
        access::require(
            batch,
            caller,
            Action::Delete,
            &location,
            Subject::DirName,
            Details::default(),
        )?;
        return Ok(OpOutput::UNCHANGED);
    }
    let details = Details {
        changes_dir: true,
        ..Details::default()
    };
    require(
        batch,
        caller,
        Action::Delete,
        location.as_ref(),
        inode,
        details,
    )?;
    if let ObjectStep::MakeImplicit(Some(id)) = op.step
        && id != batch.dir(inode)?.attrs.id
    {
        return reject(Reason::DirReplaced);
    }
    let origin = origin_without_key(batch, caller, op, location.as_ref(), inode)?;
    let output = set_key(batch, caller, location, inode, origin, None, None)?;
    prune::prune_upward(batch, caller.wall, inode)?;
    Ok(output)
}

fn require(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    action: Action,
    location: Option<&EntryLocation>,
    inode: Inode,
    details: Details<'_>,
) -> StepResult<()> {
    let id = batch.dir(inode)?.attrs.id;
    let dir = Entry::Dir { inode, id };
    permission::authorize(batch, caller, action, location, &dir, details)
}

/// Returns the origin of a directory whose key is deleted. One with settings or permissions of its own
/// becomes plain. If it is empty, S3 would still show its key, so the delete is rejected.
fn origin_without_key(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
    location: Option<&EntryLocation>,
    inode: Inode,
) -> StepResult<DirOrigin> {
    let is_copy = matches!(op.step, ObjectStep::MakeImplicit(_));
    let has_own_permissions = settings::has_own_permissions(batch, inode)?;
    if is_copy && has_own_permissions {
        let action = Action::SetPermissions;
        require(batch, caller, action, location, inode, Details::default())?;
    }
    let must_stay = settings::has_own_settings(batch, inode)? || has_own_permissions && !is_copy;
    if !must_stay {
        return Ok(DirOrigin::Implicit);
    }
    let stats = batch.dir(inode)?.stats;
    if caller.checked && !is_copy && stats.visible_entries() == 0 && stats.junctions == 0 {
        return reject(AccessReason::HasOwnSettings);
    }
    Ok(DirOrigin::Plain)
}

/// Returns the shard's root if the key names it.
fn own_root(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
) -> StepResult<Option<Inode>> {
    paths::ensure_below_bucket(&op.path, op.bucket_depth)?;
    if !resolve::is_own_root(batch, &op.path)? {
        return Ok(None);
    }
    access::look_up_root(batch, caller)?;
    Ok(Some(batch.header().root))
}

/// Rejects unless a precondition holds for a marker that exists, or does not. `xattrs` are its directory's.
fn check(wanted: Precondition, exists: bool, xattrs: Option<BlobId>) -> StepResult<()> {
    use Precondition as P;
    match (wanted, exists) {
        (P::Any | P::Unchanged(..), _) => reject(Reason::Invalid(Invalid::Precondition)),
        // The caller has compared the id.
        (P::Is(_), _) => reject(Reason::DirReplaced),
        (P::Supersede, _) | (P::Absent, false) => Ok(()),
        (P::Exists | P::MatchesS3(MARKER_CHECKSUM), true) => Ok(()),
        (P::Absent | P::DiffersFromS3(MARKER_CHECKSUM), true) => reject(Reason::DirExists),
        (P::DiffersFromS3(_), _) => Ok(()),
        (P::MarkerUnchanged(seen), true) if seen == xattrs => Ok(()),
        (P::Matches(_) | P::MatchesS3(_) | P::MarkerUnchanged(_), true) => {
            reject(Reason::DirReplaced)
        }
        (P::Exists | P::Matches(_) | P::MatchesS3(_) | P::MarkerUnchanged(_), false) => {
            reject(Reason::ExpectedFileGone)
        }
    }
}

/// Sets the origin of a directory and the metadata of its key; `None`: the key is deleted.
fn set_key(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<EntryLocation>,
    inode: Inode,
    origin: DirOrigin,
    metadata: Option<&Xattrs>,
    acl: Option<NewPublicAcl>,
) -> StepResult<OpOutput> {
    let mut record = DirRecord {
        origin,
        ..batch.dir(inode)?.clone()
    };
    replace_metadata(batch, caller, location.as_ref(), &mut record, metadata)?;
    // Only a caller who may replace the metadata changes the ACL.
    let was_public = record.attrs.extensions.take::<PublicObject>().is_some();
    let at = location.as_ref();
    let details = tags::requested(metadata.and_then(tags::among)).into();
    if metadata.is_some() && (was_public || acl.is_some()) {
        require(batch, caller, Action::SetXattrs, at, inode, details)?;
    }
    if let Some(acl) = acl {
        let public = public_acl::publish(batch, caller, at, Subject::DirName, details, acl)?;
        record.attrs.extensions.set(&public);
    }
    let id = record.attrs.id;
    let is_changed = attrs::change_dir(batch, caller, location, inode, record)?;
    Ok(Entry::Dir { inode, id }.output(attrs::effect(is_changed)))
}

/// Replaces the extended attributes that hold a key's metadata. The directory keeps all others,
/// because S3 clients put the key `d/` again whenever they write below it.
fn replace_metadata(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<&EntryLocation>,
    record: &mut DirRecord,
    metadata: Option<&Xattrs>,
) -> StepResult<()> {
    let own = record.inherited();
    let subject = Subject::Dir(&own.permissions, &own.settings);
    let attrs = &mut record.attrs;
    let mut old = blobs::xattrs(batch, attrs.xattrs)?;
    // `apply` keeps the hidden ones, and rejects a change that names them.
    old.0
        .retain(|name, _| caller.user.admin || !is_hidden_xattr(name));
    let mut new = old.clone();
    new.0
        .retain(|name, _| name != TYPE_XATTR && !name.starts_with("user.s3."));
    new.0.extend(metadata.cloned().unwrap_or_default().0);
    if new == old {
        return Ok(());
    }
    let changes = AttrChanges {
        xattrs: Some(Box::new(XattrChange::Replace(new))),
        ..AttrChanges::default()
    };
    // The right to delete the key includes its metadata.
    if let Some(metadata) = metadata
        && let Err(denied) = authorize(batch, caller, location, subject, attrs, &changes)
    {
        // A user who may write in a sticky directory may put its key again, which leaves its owner's
        // metadata. Clients add a content type by themselves.
        let is_bare = metadata.0.keys().all(|name| name == TYPE_XATTR);
        let is_ignored = is_bare && matches!(denied, OpError::Rejected(_));
        return if is_ignored { Ok(()) } else { Err(denied) };
    }
    apply(batch, caller, attrs, Kind::Dir, &changes).map(drop)
}
