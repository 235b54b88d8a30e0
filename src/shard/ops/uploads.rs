//! Pure: uploads. An upload is a hidden content that its user fills in bounded steps, until a write
//! makes it part of a file. That write costs the same however much was staged.
//!
//! No operation looks at the expiry time: an upload exists until maintenance drops it. So a write
//! that a cross-shard transaction has prepared cannot fail because time has passed.

use crate::ops::access;
use crate::ops::writable::{self, WriteRequest};
use crate::quotas::enforce::ensure_upload_fits;
use crate::schema::keys;
use crate::schema::records::{
    ForConversion, GrantedTtl, Header, Reach, Released, Upload, decode, encode,
};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::checksum;
use crate::state::content::draft::{ContentWriter, Draft, Packing};
use crate::state::content::{pages, released};
use crate::state::dir_delta::DirDelta;
use crate::state::permission;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::{Direction, Scope};
use crate::versioning::markers;
use bytes::Bytes;
use dfs_access::{Action, Details, Rule, Subject};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{
    ChargedTo, DfsPath, ETag, Extensions, Extent, FileInfo, Precondition, UploadId,
};
use dfs_proto::{Effect, OpOutput, Origin, Staged, UploadRef};

/// A decoded upload with its key and stored bytes.
pub(crate) struct StoredUpload {
    pub key: Bytes,
    pub raw: Bytes,
    pub row: Upload,
}

/// Applies `Op::Reserve`: starts an upload, or extends the reservation with this id.
pub(crate) fn reserve(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    id: UploadId,
    precondition: Precondition,
) -> StepResult<OpOutput> {
    let location = access::target_in_history(batch, caller, path)?;
    // An administrator restores versions behind a marker, even if a directory has their name.
    let is_behind_marker = match precondition {
        Precondition::Matches(etag) if caller.user.admin => markers::find_at(batch, &location)?
            .is_some_and(|marker| marker.row.entry.file().map(FileInfo::etag) == Some(etag)),
        _ => false,
    };
    if is_behind_marker {
        writable::continue_upload(batch, caller, &location)?;
    } else {
        if location.is_hidden() {
            // This reports the first directory that is missing.
            access::target(batch, caller, path)?;
        }
        let request = WriteRequest::reservation(precondition, false);
        let found = writable::find(batch, caller, &location, request).map(drop);
        match precondition {
            Precondition::Any => writable::unless_replaceable(batch, caller, &location, found)?,
            _ => found?,
        }
    }
    reserve_at(batch, caller, &location, id)
}

/// Like [`reserve`], at a location where the caller may write.
pub(crate) fn reserve_at(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    id: UploadId,
) -> StepResult<OpOutput> {
    let stored = find(batch, caller, location, id)?;
    let settings = location.settings();
    let row = match &stored {
        Some(stored) => stored.row.clone(),
        None => Upload {
            user: caller.user.uid,
            size: 0,
            pages: None,
            expires: batch.header().time,
            extensions: Extensions::default(),
        },
    };
    let mut row = renewed(row, batch.header(), settings.upload_ttl_ms);
    if stored.is_none() && caller.user.author() != row.user {
        row.extensions.set(&ChargedTo(caller.user.author()));
    }
    if stored.is_none() && caller.user.role == dfs_access::Role::Node && settings.cold.is_some() {
        row.extensions.set(&ForConversion);
    }
    let key = keys::upload(location.parent, &location.name, id);
    let old = stored.as_ref().map(|stored| &stored.raw);
    set_row(batch, key, old, Some(&row), location.scope())?;
    let header = batch.header();
    let effect = Effect::Reserved {
        dir: location.parent,
        origin: Origin {
            shard: header.group,
            revision: header.revision,
        },
        chunk_bytes: settings.chunk_bytes,
        redundancy: settings.redundancy,
        coded_bytes_min: settings.coded_bytes_min,
        compression: settings.compression,
    };
    Ok(output(effect))
}

/// Applies `Op::Stage`.
pub(crate) fn stage(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    upload: &UploadRef,
    offset: u64,
    extents: &[Extent],
) -> StepResult<OpOutput> {
    let location = access::entry_to_restore(batch, caller, &upload.entry)?;
    let stored = find(batch, caller, &location, upload.id)?.ok_or(Reason::NoSuchUpload)?;
    writable::continue_upload(batch, caller, &location)?;
    let mut records = ContentWriter::default();
    let mut draft = records.take(batch, &stored.row)?;
    draft.write(batch, offset, Draft::requested(extents, caller.user.uid)?)?;
    // Without extents, the offset announces the size that the upload will reach.
    let size = draft.size().max(offset);
    let larger = (size > stored.row.size).then_some(size);
    ensure_upload_fits(batch, caller, &location, &stored.key, larger)?;
    let row = Upload {
        size: draft.size(),
        pages: records.store_pages(batch, draft, Packing::Full)?,
        ..stored.row
    };
    let row = renewed(row, batch.header(), location.settings().upload_ttl_ms);
    set_row(
        batch,
        stored.key,
        Some(&stored.raw),
        Some(&row),
        location.scope(),
    )?;
    Ok(output(Effect::Unchanged))
}

/// Lets an upload expire `ttl_ms` from now.
fn renewed(mut row: Upload, header: &Header, ttl_ms: u64) -> Upload {
    row.expires = header.time.plus_ms(ttl_ms);
    row.extensions.set(&GrantedTtl(ttl_ms));
    row
}

/// Applies `Op::Abort`. Only the scope of a key limits it, so that a user who has lost the
/// permission to write can still free the space.
pub(crate) fn abort(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    upload: &UploadRef,
) -> StepResult<OpOutput> {
    let location = resolve::entry_in_history(batch, &upload.entry)?;
    let own = Subject::Upload(caller.user.uid);
    let details = Details::default();
    let verdict = permission::verdict(batch, caller, Action::AbortUpload, &location, own, details)?;
    if verdict.rule == Rule::Scope {
        permission::enforce(caller, verdict)?;
    }
    if let Some(stored) = find(batch, caller, &location, upload.id)? {
        release(batch, stored, location.scope())?;
    }
    Ok(output(Effect::Unchanged))
}

/// Removes the row of a complete upload and returns it. The caller takes over its pages. The upload
/// may end before `staged.size`, like any other gap in it, if the rest is a hole.
pub(crate) fn consume(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    staged: &Staged,
) -> StepResult<Upload> {
    let stored = find(batch, caller, location, staged.upload)?.ok_or(Reason::NoSuchUpload)?;
    let holes = stored.row.pages.map_or(0, |pages| pages.hole_bytes());
    let last_gap = staged.size.checked_sub(stored.row.size);
    if last_gap.and_then(|gap| gap.checked_add(holes)) != Some(staged.hole_bytes) {
        return reject(Reason::UploadIncomplete);
    }
    set_row(batch, stored.key, Some(&stored.raw), None, location.scope())?;
    Ok(stored.row)
}

/// Removes an upload and releases its pages.
pub(crate) fn release(
    batch: &mut WriteBatch<'_>,
    stored: StoredUpload,
    scope: Scope<'_>,
) -> Result<()> {
    release_pages(batch, &stored.row)?;
    set_row(batch, stored.key, Some(&stored.raw), None, scope)
}

/// Releases the pages of an upload whose row is removed.
pub(crate) fn release_pages(batch: &mut WriteBatch<'_>, upload: &Upload) -> Result<()> {
    if let Some(paged) = &upload.pages {
        let list = pages::list(batch, paged)?;
        let row = Released {
            of: None,
            index: pages::index_of(paged),
            pages: list.iter().map(|page| page.id).collect(),
        };
        released::add(batch, &row);
    }
    Ok(())
}

/// Removes the rows of several uploads of one directory, with a single walk to the root.
pub(crate) fn remove_rows(
    batch: &mut WriteBatch<'_>,
    uploads: &[StoredUpload],
    scope: Scope<'_>,
) -> Result<()> {
    let Some(first) = uploads.first() else {
        return Ok(());
    };
    let mut delta = DirDelta::default();
    for stored in uploads {
        let hash = checksum::replace(batch, stored.key.clone(), Some(&stored.raw), None)?;
        delta.checksum = delta.checksum.wrapping_add(hash);
        delta = delta.plus(batch.count_upload(scope, &stored.row, Direction::Out)?);
    }
    batch.propagate_in(scope, keys::inode_of(&first.key)?, delta)
}

/// Looks up an upload, and rejects it if it is another user's.
fn find(
    batch: &WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    id: UploadId,
) -> StepResult<Option<StoredUpload>> {
    let key = keys::upload(location.parent, &location.name, id);
    let Some(raw) = batch.get(&key)? else {
        return Ok(None);
    };
    let row: Upload = decode(&raw)?;
    if row.user == caller.user.uid {
        Ok(Some(StoredUpload { key, raw, row }))
    } else {
        reject(Reason::OtherUsersUpload)
    }
}

/// Creates, replaces or removes an upload's row, and updates the directories above it.
pub(crate) fn set_row(
    batch: &mut WriteBatch<'_>,
    key: Bytes,
    old: Option<&Bytes>,
    new: Option<&Upload>,
    scope: Scope<'_>,
) -> Result<()> {
    let dir = keys::inode_of(&key)?;
    if old.is_none() {
        batch.raise_reach(dir, Reach::default().behind(&keys::name_of(&key)?))?;
    }
    let mut delta = DirDelta::checksum(checksum::replace(batch, key, old, new.map(encode))?);
    if let Some(old) = old {
        delta = delta.plus(batch.count_upload(scope, &decode(old)?, Direction::Out)?);
    }
    if let Some(new) = new {
        delta = delta.plus(batch.count_upload(scope, new, Direction::In)?);
    }
    batch.propagate_in(scope, dir, delta)
}

fn output(effect: Effect) -> OpOutput {
    let etag = ETag::default();
    OpOutput { etag, effect }
}
