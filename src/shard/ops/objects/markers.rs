//! Pure: the keys that end in `/`. Such a key is the [`DirOrigin`] of a directory, so the shard that
//! has the directory's record changes it. Nothing below the directory is touched.

use crate::ops::objects::{paths, prune};
use crate::ops::{access, attrs};
use crate::schema::records::{DirRecord, Entry};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::permission::WRITE;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Invalid, Reason};
use dfs_core::types::{DirOrigin, Inode, Precondition, S3Checksum};
use dfs_proto::{Effect, ObjectOp, OpOutput};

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
) -> StepResult<OpOutput> {
    let (location, inode) = match own_root(batch, caller, op)? {
        Some(root) => (None, root),
        None => {
            let location = paths::locate_creating(batch, caller, &op.path, op.bucket_depth)?;
            match resolve::find(batch, location.parent, &location.name)?.map(|found| found.entry) {
                Some(Entry::Dir { inode, .. }) => (Some(location), inode),
                Some(Entry::Mount { .. }) => return reject(Reason::WrongShard),
                Some(file) => return reject(Reason::NotDir { kind: file.kind() }),
                None => {
                    check(wanted, false)?;
                    let dir = paths::create_dir(batch, caller, &location, DirOrigin::Marker)?;
                    return Ok(dir.output(Effect::Changed));
                }
            }
        }
    };
    let dir = batch.dir(inode)?;
    access::require(caller, &dir.attrs, WRITE)?;
    let is_empty = dir.stats.visible_entries() == 0 && dir.stats.mounts == 0;
    let exists = dir.origin == DirOrigin::Marker || dir.origin == DirOrigin::Plain && is_empty;
    check(wanted, exists)?;
    set_origin(batch, caller, location, inode, DirOrigin::Marker)
}

/// Applies `ObjectStep::DeleteDirMarker`. An implicit directory may be pruned, so the caller must be
/// allowed to remove it.
pub(super) fn delete(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
) -> StepResult<OpOutput> {
    let (location, inode) = match own_root(batch, caller, op)? {
        Some(root) => (None, root),
        None => {
            let location = paths::locate_existing(batch, caller, &op.path, op.bucket_depth)?;
            let Some(location) = location else {
                return Ok(OpOutput::UNCHANGED);
            };
            match resolve::find(batch, location.parent, &location.name)?.map(|found| found.entry) {
                Some(Entry::Dir { inode, .. }) => (Some(location), inode),
                Some(Entry::Mount { .. }) => return reject(Reason::WrongShard),
                Some(Entry::File { .. }) | None => return Ok(OpOutput::UNCHANGED),
            }
        }
    };
    if batch.dir(inode)?.origin == DirOrigin::Implicit {
        return Ok(OpOutput::UNCHANGED);
    }
    access::unlink_dir(batch, caller, location.as_ref(), inode)?;
    let output = set_origin(batch, caller, location, inode, DirOrigin::Implicit)?;
    prune::prune_upward(batch, caller.wall, inode)?;
    Ok(output)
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
    access::search_above(batch, caller)?;
    Ok(Some(batch.header().root))
}

/// Rejects unless a precondition holds for a marker that exists, or does not.
fn check(wanted: Precondition, exists: bool) -> StepResult<()> {
    use Precondition as P;
    match (wanted, exists) {
        (P::Any | P::Is(_), _) => reject(Reason::Invalid(Invalid::Precondition)),
        (P::Supersede, _) | (P::Absent, false) => Ok(()),
        (P::Exists | P::MatchesS3(MARKER_CHECKSUM), true) => Ok(()),
        (P::Absent | P::DiffersFromS3(MARKER_CHECKSUM), true) => reject(Reason::DirExists),
        (P::DiffersFromS3(_), _) => Ok(()),
        (P::Matches(_) | P::MatchesS3(_), true) => reject(Reason::DirReplaced),
        (P::Exists | P::Matches(_) | P::MatchesS3(_), false) => reject(Reason::ExpectedFileGone),
    }
}

fn set_origin(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<EntryLocation>,
    inode: Inode,
    origin: DirOrigin,
) -> StepResult<OpOutput> {
    let record = DirRecord {
        origin,
        ..batch.dir(inode)?.clone()
    };
    let id = record.attrs.id;
    let is_changed = attrs::change_dir(batch, caller, location, inode, record)?;
    Ok(Entry::Dir { inode, id }.output(attrs::effect(is_changed)))
}
