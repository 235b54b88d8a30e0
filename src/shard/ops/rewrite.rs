//! Pure: applies `Body::Rewrite`, which replaces the chunks of a file and keeps everything else.
//!
//! The shard cannot verify that the bytes are the same. So a rewrite needs the rights with which the
//! caller could purge the file and create it again.

use crate::links;
use crate::ops::{access, write};
use crate::schema::records::{Displaced, Entry, LoggedChange, OldVersion};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::content::draft::{ContentWriter, Packing};
use crate::state::leases::ranges;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::state::{tags, versions};
use crate::versioning::object_lock;
use dfs_access::{Action, Details, PublicObject, Subject};
use dfs_core::error::{Invalid, Reason, VersioningReason};
use dfs_core::types::{
    Compression, Content, FileInfo, ImportedFrom, Kind, Pages, Precondition, RewriteInfo,
    SET_ID_BITS, VersionHistory,
};
use dfs_proto::{AttrChanges, Data, OpOutput, Target, Write};

/// Applies the write `op`, whose body has `data` and `compression`.
pub(crate) fn rewrite(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &Write,
    data: &Data,
    compression: Compression,
) -> StepResult<OpOutput> {
    if !matches!(op.precondition, Precondition::Matches(_)) || op.attrs != AttrChanges::default() {
        return reject(Reason::Invalid(Invalid::Precondition));
    }
    let location = match &op.target {
        Target::Path(path) => access::target(batch, caller, path)?,
        Target::Entry(entry) => access::target_entry(batch, caller, entry)?,
    };
    let found = resolve::find(batch, location.parent, &location.name)?;
    let found = access::existing(batch, caller, &location, op.precondition, found)?;
    let Entry::File {
        inode,
        old_versions,
        file: current,
    } = &found.entry
    else {
        return reject(Reason::IsDir);
    };
    if caller.checked {
        authorize(batch, caller, &location, &found.entry, current)?;
    }
    object_lock::ensure_unlocked(batch, caller.wall, current)?;
    let content = store_content(batch, caller, &location, current, data)?;
    let mut file = next_version(caller, current, content, compression);
    file.incarnation = batch.header().incarnation;

    // The replaced version is erased before retention could count it, so no older one is dropped.
    let mut replaced = OldVersion {
        file: current.clone(),
        superseded: batch.header().time,
        unseen: false,
        displaced: Displaced::default(),
    };
    versions::pass_on_gaps(*old_versions, &mut replaced.file, &mut file);
    versions::put_old(batch, *inode, &replaced);
    let file = versions::erase(batch, *inode, old_versions + 1, &file, &replaced.file)?;

    let change = LoggedChange::Wrote(file.version);
    let output = write::output(&file, true);
    let entry = Entry::File {
        inode: *inode,
        old_versions: *old_versions,
        file,
    };
    links::update(batch, caller, &location, &found, &entry, change)?;
    Ok(output)
}

/// Rejects unless the caller may rewrite the file. An advisory lock prevents it too, because its
/// holder relies on being the only writer.
fn authorize(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
    file: &FileInfo,
) -> StepResult<()> {
    let user = caller.actor();
    if !user.admin && (user.uid != file.attrs.uid || file.attrs.mode & SET_ID_BITS != 0) {
        return reject(Reason::OnlyOwnerRewrites);
    }
    // Only an administrator's rewrite keeps the version id.
    if !user.admin && location.versioned_tree().is_some() {
        return reject(VersioningReason::OnlyAdminRewrites);
    }
    access::unlink(batch, caller, location, entry)?;
    let kept = tags::of(batch, &file.attrs)?;
    let details = Details {
        owner_overrides: true,
        ..tags::requested(kept.as_deref()).into()
    };
    let mut actions = vec![Action::Write, Action::Erase];
    if kept.is_some() {
        actions.push(Action::SetTags);
    }
    if file.attrs.extensions.contains::<PublicObject>() {
        actions.push(Action::SetPermissions);
    }
    for action in actions {
        access::require(
            batch,
            caller,
            action,
            location,
            Subject::File(file),
            details,
        )?;
    }
    match ranges::holders(batch, entry)?.first() {
        None => Ok(()),
        Some(holder) => reject(Reason::Locked {
            holder: holder.lease.user,
            remaining_ms: holder.lease.expires.since(batch.header().time),
        }),
    }
}

/// Stores the new content. Rejects it if its size, its holes or its hash show that it is another.
fn store_content(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    current: &FileInfo,
    data: &Data,
) -> StepResult<Content> {
    let kind = current.kind();
    if kind != Kind::File {
        return reject(Reason::NotRegularFile { kind });
    }
    let mut records = ContentWriter::default();
    let draft = write::draft_of(batch, caller, location, &mut records, data)?;
    let hashes = draft.hash(batch)?.zip(current.hash());
    if draft.size() != current.size || hashes.is_some_and(|(new, old)| new != old) {
        return reject(Reason::HashMismatch);
    }
    let content = records.store_content(batch, draft, Packing::Full)?;
    if content.pages().map_or(0, Pages::hole_bytes) != current.hole_bytes() {
        return reject(Reason::HashMismatch);
    }
    Ok(content)
}

fn next_version(
    caller: &Caller<'_>,
    current: &FileInfo,
    content: Content,
    compression: Compression,
) -> FileInfo {
    let mut file = FileInfo {
        version: versions::number_after(current.version, current),
        content,
        ..current.clone()
    };
    if let Some(history) = current.attrs.extensions.get::<VersionHistory>()
        && history.null == Some(current.version)
    {
        let null = Some(file.version);
        file.attrs
            .extensions
            .set(&VersionHistory { null, ..history });
    }
    let earlier = current.rewrite();
    file.attrs.extensions.set(&current.generation());
    file.attrs.extensions.set(&RewriteInfo {
        original: earlier.map_or(current.etag(), |it| it.original),
        by_admin: caller.actor().admin && earlier.is_none_or(|it| it.by_admin),
        compression,
    });
    if !caller.actor().admin {
        // Otherwise an owner could change the bytes unnoticed, or in the name of another author.
        file.author = caller.user.author();
        file.rewritten = Some(caller.wall);
        file.attrs.ctime = caller.wall;
    }
    if file.author != current.author
        && let Some(ImportedFrom { modified, .. }) = current.attrs.extensions.get()
    {
        // An import would take the claim of the old author for one of the new.
        let record = ImportedFrom::time_only(modified);
        file.attrs.extensions.set(&record);
    }
    file
}
