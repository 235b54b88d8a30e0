//! Pure: applies `Op::Multipart`. [`schema::multipart`](crate::schema::multipart) describes the rows.
//!
//! 1. A part is visible only with all its content, and replaces its predecessor in the same step.
//! 2. An object consists of exactly the parts that its writer has named by number and MD5.
//! 3. The step that ends an upload hands every page of its parts to the object, or releases it.

use crate::ops::access::Goal;
use crate::ops::uploads::{self, StoredUpload};
use crate::ops::writable::{self, WriteRequest};
use crate::ops::write::{self, NewObject};
use crate::ops::{access, objects};
use crate::quotas::enforce::ensure_upload_fits;
use crate::schema::multipart::{MultipartKeys, PartDetails, UploadDetails};
use crate::schema::records::{Upload, decode};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::content::draft::{ContentWriter, Draft, Packing};
use crate::state::resolve::{self, EntryLocation};
use crate::state::tags;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Scope;
use crate::versioning::hidden_dirs;
use bytes::Bytes;
use dfs_access::policy::Fact;
use dfs_access::{Action, Details, Subject};
use dfs_core::error::{Invalid, Reason, Result};
use dfs_core::limits::{MULTIPART_TTL_MS, PART_CHECKSUM_BYTES_MAX, PARTS_MAX};
use dfs_core::types::{
    ETag, Extension, Extensions, MultipartUpload, Precondition, S3Checksum, ShardTime, UploadId,
    Xattrs,
};
use dfs_proto::{
    Completion, Data, Effect, MultipartOp, MultipartStep, NewLock, OpOutput, PartDigests,
};

/// Dropping the row of a part costs about as much as rewriting this many extents.
const EXTENTS_PER_PART: usize = 16;
/// The parts of an object with at most this many chunks are packed into full pages, so that a reader
/// needs few requests. That rewrites a reference for each chunk. A larger object keeps the pages of
/// its parts.
const PACKED_CHUNKS_MAX: u64 = 2_048;

/// An upload that the caller may use.
struct UsableUpload {
    location: EntryLocation,
    keys: MultipartKeys,
    stored: StoredUpload,
}

/// Applies one step of a multipart upload.
pub(crate) fn apply(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &MultipartOp,
) -> StepResult<OpOutput> {
    match &op.step {
        MultipartStep::Create {
            bucket_depth,
            xattrs,
        } => create(batch, caller, op, *bucket_depth, xattrs)?,
        MultipartStep::ReservePart { reservation } => {
            let found = find(batch, caller, op)?;
            extend(batch, &found.location, found.stored)?;
            return uploads::reserve_at(batch, caller, &found.location, *reservation);
        }
        MultipartStep::PutPart {
            number,
            data,
            digests,
        } => {
            let found = find(batch, caller, op)?;
            put_part(batch, caller, &found, *number, data, digests)?;
            extend(batch, &found.location, found.stored)?;
        }
        MultipartStep::Complete(completion, lock) => {
            let found = find(batch, caller, op)?;
            return complete(batch, caller, found, op.upload, completion, *lock);
        }
        MultipartStep::Abort => {
            let found = find(batch, caller, op)?;
            let parts = release_parts(batch, &found.keys, found.location.scope())?;
            batch.charge_extents(parts * EXTENTS_PER_PART)?;
            uploads::release(batch, found.stored, found.location.scope())?;
        }
    }
    let etag = ETag::default();
    let effect = Effect::Unchanged;
    Ok(OpOutput { etag, effect })
}

/// Drops all parts of an upload and releases their pages. Returns their number.
pub(crate) fn release_parts(
    batch: &mut WriteBatch<'_>,
    keys: &MultipartKeys,
    scope: Scope<'_>,
) -> Result<usize> {
    let parts = parts(batch, keys)?;
    uploads::remove_rows(batch, &parts, scope)?;
    for part in &parts {
        uploads::release_pages(batch, &part.row)?;
    }
    Ok(parts.len())
}

fn create(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &MultipartOp,
    bucket_depth: u16,
    xattrs: &Xattrs,
) -> StepResult<()> {
    if !xattrs.is_within_limit() {
        let bytes = xattrs.bytes() as u64;
        return reject(Reason::XattrsTooLarge { bytes });
    }
    let location = objects::target(batch, caller, &op.path, bucket_depth)?;
    let mut request =
        WriteRequest::object(Precondition::Any, tags::among(xattrs), NewLock::default());
    request.values.retention = Fact::CheckedElsewhere;
    request.values.legal_hold = Fact::CheckedElsewhere;
    writable::find(batch, caller, &location, request)?;
    let key = MultipartKeys::new(location.parent, &location.name, op.upload).upload();
    if let Some(stored) = get(batch, key.clone())? {
        return if stored.row.user == caller.user.uid {
            Ok(())
        } else {
            reject(Reason::OtherUsersUpload)
        };
    }
    let row = Upload {
        user: caller.user.uid,
        size: 0,
        pages: None,
        expires: batch.header().time.plus_ms(MULTIPART_TTL_MS),
        extensions: with_field(&UploadDetails {
            created: caller.wall,
            xattrs: xattrs.clone(),
        }),
    };
    Ok(uploads::set_row(
        batch,
        key,
        None,
        Some(&row),
        location.scope(),
    )?)
}

fn put_part(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    found: &UsableUpload,
    number: u16,
    data: &Data,
    digests: &PartDigests,
) -> StepResult<()> {
    if !(1..=PARTS_MAX).contains(&number.into()) || digests.checksum.len() > PART_CHECKSUM_BYTES_MAX
    {
        return reject(Reason::Invalid(Invalid::Part));
    }
    let mut records = ContentWriter::default();
    let draft = write::draft_of(batch, caller, &found.location, &mut records, data)?;
    let row = Upload {
        user: caller.user.uid,
        size: draft.size(),
        pages: records.store_pages(batch, draft, Packing::Full)?,
        expires: ShardTime(u64::MAX),
        extensions: with_field(&PartDetails {
            modified: caller.wall,
            digests: digests.clone(),
        }),
    };
    let key = found.keys.part(number);
    let replaced = get(batch, key.clone())?;
    let scope = found.location.scope();
    if let Some(replaced) = replaced {
        uploads::release(batch, replaced, scope)?;
    }
    ensure_upload_fits(batch, caller, &found.location, &key, Some(row.size))?;
    Ok(uploads::set_row(batch, key, None, Some(&row), scope)?)
}

fn complete(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    found: UsableUpload,
    id: UploadId,
    completion: &Completion,
    lock: NewLock,
) -> StepResult<OpOutput> {
    let named = &completion.parts;
    if !(1..=PARTS_MAX).contains(&named.len()) || !named.is_sorted_by(|one, next| one.0 < next.0) {
        return reject(Reason::Invalid(Invalid::Part));
    }
    objects::clear_hidden(batch, caller, &found.location)?;
    let mut fields = with_field(&MultipartUpload(id));
    fields.set(&S3Checksum {
        md5: completion.md5,
        parts: named.len() as u16,
    });
    let object = NewObject {
        precondition: completion.precondition,
        xattrs: &completion.xattrs,
        fields,
        hash: None,
        acl: completion.acl,
        lock,
    };
    let output = write::write_object(
        batch,
        caller,
        found.location.clone(),
        object,
        |batch, records, location| join_parts(batch, records, location.scope(), &found.keys, named),
    )?;
    uploads::release(batch, found.stored, found.location.scope())?;
    Ok(output)
}

/// Drops all parts. Returns the content of the named ones, and releases the pages of the others.
fn join_parts(
    batch: &mut WriteBatch<'_>,
    records: &mut ContentWriter,
    scope: Scope<'_>,
    keys: &MultipartKeys,
    named: &[(u16, [u8; 16])],
) -> StepResult<Draft> {
    let parts = parts(batch, keys)?;
    batch.charge_extents(parts.len() * EXTENTS_PER_PART)?;
    uploads::remove_rows(batch, &parts, scope)?;
    let pages = parts.iter().filter_map(|part| part.row.pages);
    let is_packed = pages.map(|pages| pages.chunks().max(1)).sum::<u64>() <= PACKED_CHUNKS_MAX;
    let mut draft = Draft::default();
    let mut named = named.iter().peekable();
    for part in parts {
        let info = part.row.part_info(&part.key)?;
        if named
            .next_if_eq(&&(info.number, info.digests.md5))
            .is_none()
        {
            uploads::release_pages(batch, &part.row)?;
            continue;
        }
        draft.append(if is_packed {
            records.take(batch, &part.row)?
        } else {
            records.take_unopened(batch, &part.row)?
        })?;
    }
    match named.next() {
        Some(&(number, _)) => reject(Reason::InvalidPart { number }),
        None => Ok(draft),
    }
}

/// Looks up the upload of an operation, and rejects it unless the caller may take this step.
fn find(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &MultipartOp,
) -> StepResult<UsableUpload> {
    let is_abort = op.step == MultipartStep::Abort;
    let action = if is_abort {
        Action::AbortUpload
    } else {
        Action::Lookup
    };
    let goal = Goal::new(action, &op.path, Subject::Name);
    let located = resolve::locate(batch, &op.path);
    let location = match located.map_err(|why| access::unless_denied(batch, caller, goal, why)) {
        Err(OpError::Rejected(why))
            if matches!(
                why.reason,
                Reason::NoSuchAncestor { .. } | Reason::AncestorNotDir { .. }
            ) =>
        {
            // An upload in a hidden directory still uses quota.
            let hidden = hidden_dirs::follow(batch, &op.path)?;
            hidden.filter(|it| is_abort && it.depth() == op.path.depth())
        }
        located => located?,
    };
    let location = location.ok_or(Reason::NoSuchMultipartUpload)?;
    let keys = MultipartKeys::new(location.parent, &location.name, op.upload);
    let stored = get(batch, keys.upload())?;
    let subject = stored
        .as_ref()
        .map_or(Subject::Name, |it| Subject::Upload(it.row.user));
    access::require(
        batch,
        caller,
        action,
        &location,
        subject,
        Details::default(),
    )?;
    let stored = stored.ok_or(Reason::NoSuchMultipartUpload)?;
    if !is_abort {
        if stored.row.user != caller.user.uid {
            return reject(Reason::OtherUsersUpload);
        }
        writable::continue_upload(batch, caller, &location)?;
    }
    Ok(UsableUpload {
        location,
        keys,
        stored,
    })
}

/// Restarts the idle time of an upload.
fn extend(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    stored: StoredUpload,
) -> Result<()> {
    let row = Upload {
        expires: batch.header().time.plus_ms(MULTIPART_TTL_MS),
        ..stored.row
    };
    uploads::set_row(
        batch,
        stored.key,
        Some(&stored.raw),
        Some(&row),
        location.scope(),
    )
}

fn get(batch: &WriteBatch<'_>, key: Bytes) -> Result<Option<StoredUpload>> {
    let Some(raw) = batch.get(&key)? else {
        return Ok(None);
    };
    let row = decode(&raw)?;
    Ok(Some(StoredUpload { key, raw, row }))
}

/// Returns the parts of an upload in ascending order; at most `PARTS_MAX`.
fn parts(batch: &WriteBatch<'_>, keys: &MultipartKeys) -> Result<Vec<StoredUpload>> {
    let mut parts = Vec::new();
    batch.scan(&keys.part(0), Some(&keys.upload()), &mut |key, raw| {
        parts.push(StoredUpload {
            key: Bytes::copy_from_slice(key),
            raw: Bytes::copy_from_slice(raw),
            row: decode(raw)?,
        });
        Ok(true)
    })?;
    Ok(parts)
}

fn with_field(field: &impl Extension) -> Extensions {
    let mut fields = Extensions::default();
    fields.set(field);
    fields
}
