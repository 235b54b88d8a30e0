//! Pure: applies `Op::Write`, which creates a file or makes its next version.

pub(super) mod body;
pub(super) mod content;

use crate::links;
use crate::ops::attrs::change_file;
use crate::ops::writable::{self, Grant, WriteRequest};
use crate::ops::{access, public_acl, uploads};
use crate::quotas::enforce::note_commit;
use crate::schema::records::LoggedChange;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::content::draft::{self, ContentWriter, Draft, Packing};
use crate::state::resolve::{EntryLocation, StoredEntry};
use crate::state::write_batch::WriteBatch;
use crate::state::{attrs, changelog, entries, leases, permission, precondition, tags, versions};
use crate::versioning::chain::VersionChain;
use crate::versioning::supersede::NewVersion;
use crate::versioning::{markers, object_lock, supersede, tree};
use body::{has_checksum, object_fields, only_appends, validate_special};
use content::{NewContent, is_equal, whole_content};
use dfs_access::lifecycle::last_modified;
use dfs_access::{Acls, Action, STICKY, Subject};
use dfs_core::error::{Invalid, Reason, Result};
use dfs_core::types::{
    Attrs, ChargedTo, ChunkHash, Extensions, FileId, FileInfo, FileVersion, Generation,
    ImportedFrom, Kind, MultipartUpload, Precondition, SET_ID_BITS, Timestamp, TruncatedSince,
    Xattrs,
};
use dfs_proto::{
    AttrChanges, Body, Data, Edit, Effect, NewLock, NewPublicAcl, OpOutput, Target, Write,
    XattrChange,
};
use std::borrow::Cow;

/// A write whose target is resolved and whose precondition holds.
struct Writer<'a> {
    caller: &'a Caller<'a>,
    precondition: Precondition,
    attrs: &'a AttrChanges,
    /// The fields that describe the content of an object; `None` for any other write.
    object: Option<Extensions>,
    lock: NewLock,
    location: EntryLocation,
    found: Option<StoredEntry>,
    grant: Option<Grant>,
    /// The kind of the new version.
    kind: Kind,
    /// The write changes the content of a regular file, if there is one, rather than replacing it.
    keeps_generation: bool,
}

/// Applies `Op::Write`.
pub(crate) fn write(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    write: &Write,
) -> StepResult<OpOutput> {
    let location = match &write.target {
        Target::Path(path) => access::target(batch, caller, path)?,
        Target::Entry(entry) => access::target_entry(batch, caller, entry)?,
    };
    let is_conditional = !matches!(write.precondition, Precondition::Any | Precondition::Is(_));
    if !is_conditional && !only_appends(&write.body) {
        return reject(Reason::PreconditionRequired);
    }
    let kind = match &write.body {
        Body::Special(special) => special.kind(),
        _ => Kind::File,
    };
    let keeps_generation = match &write.body {
        Body::Replace { checksum: None, .. } => {
            caller.posix.is_some_and(|options| options.keeps_generation)
        }
        Body::Edit(_) | Body::Rewrite { .. } => true,
        Body::Special(_) | Body::Replace { .. } => false,
    };
    let request = WriteRequest {
        precondition: write.precondition,
        kind,
        values: tags::requested(tags::after(&write.attrs, None)),
        edit: keeps_generation.then_some(&write.attrs),
        is_object: false,
    };
    let (found, grant) = writable::find(batch, caller, &location, request)?;
    let mut writer = Writer {
        caller,
        precondition: write.precondition,
        attrs: &write.attrs,
        object: object_fields(&write.body),
        lock: NewLock::default(),
        found,
        grant,
        kind,
        keeps_generation,
        location,
    };
    if keeps_generation && let Some(file) = writer.current() {
        precondition::ensure_not_rewritten(write.precondition, file)?;
    }
    let mut records = ContentWriter::default();
    let new = writer.build(batch, &mut records, &write.body)?;
    if write.skip_if_equal
        && let (Some(found), Some(current)) = (&writer.found, writer.current())
        && writer.may_keep(batch, current)?
        && !writer.replaces_link()
        && !tree::lacks_retention(caller, &writer.location, current)
        && has_checksum(current, &write.body)
        && is_equal(batch, current, &new)?
    {
        records.discard(batch);
        let changes = writer.changes(batch, &current.attrs)?;
        change_file(batch, caller, &writer.location, found, &changes)?;
        return Ok(output(current, false));
    }
    writer.commit(batch, records, new)
}

/// A version of an object, without its content.
pub(crate) struct NewObject<'a> {
    pub precondition: Precondition,
    /// All its extended attributes.
    pub xattrs: &'a Xattrs,
    /// The fields that describe its content, such as its S3 ETag.
    pub fields: Extensions,
    pub hash: Option<ChunkHash>,
    pub lock: NewLock,
    pub acl: Option<NewPublicAcl>,
}

/// Creates an object or its next version. `content` is called once the precondition holds.
pub(crate) fn write_object(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: EntryLocation,
    object: NewObject<'_>,
    content: impl FnOnce(&mut WriteBatch<'_>, &mut ContentWriter, &EntryLocation) -> StepResult<Draft>,
) -> StepResult<OpOutput> {
    let precondition = object.precondition;
    if matches!(precondition, Precondition::Any | Precondition::Is(_)) {
        return reject(Reason::PreconditionRequired);
    }
    let source = object.fields.get::<ImportedFrom>();
    let attrs = AttrChanges {
        mtime: source.map(|source| source.modified),
        xattrs: Some(Box::new(XattrChange::Replace(object.xattrs.clone()))),
        ..AttrChanges::default()
    };
    let mut request = WriteRequest::object(precondition, tags::among(object.xattrs), object.lock);
    // The first step of a multipart upload, which cannot be skipped, has had the headers.
    request.values.skips_object_headers = object.fields.contains::<MultipartUpload>();
    let (found, grant) = writable::find(batch, caller, &location, request)?;
    let mut fields = object.fields;
    if let Some(acl) = object.acl {
        let at = Some(&location);
        let details = request.values.into();
        let public = public_acl::publish(batch, caller, at, Subject::Name, details, acl)?;
        fields.set(&public);
    }
    let mut writer = Writer {
        caller,
        precondition,
        attrs: &attrs,
        object: Some(fields),
        lock: object.lock,
        found,
        grant,
        kind: Kind::File,
        keeps_generation: false,
        location,
    };
    let mut records = ContentWriter::default();
    let draft = content(batch, &mut records, &writer.location)?;
    let new = whole_content(batch, draft, object.hash)?;
    let mut output = writer.commit(batch, records, new)?;
    if let Effect::Written { size, chunks, .. } = output.effect
        && writer.location.versioned_tree().is_some()
    {
        let is_null = tree::is_suspended(&writer.location);
        output.effect = Effect::WrittenVersion {
            size,
            chunks,
            is_null,
        };
    }
    Ok(output)
}

/// Returns the content of `data`, and consumes its upload.
pub(crate) fn draft_of(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    records: &mut ContentWriter,
    data: &Data,
) -> StepResult<Draft> {
    let rest = Draft::requested(&data.extents, caller.user.uid)?;
    let Some(staged) = &data.staged else {
        return Ok(rest);
    };
    let upload = uploads::consume(batch, caller, location, staged)?;
    let mut draft = records.take(batch, &upload)?;
    draft.resize(batch, staged.size)?;
    draft.append(rest)?;
    Ok(draft)
}

impl Writer<'_> {
    fn current(&self) -> Option<&FileInfo> {
        self.found.as_ref()?.entry.file()
    }

    /// Returns whether the write replaces another user's entry by the right to remove its name. The
    /// new version then is like a new file, and keeps nothing of the old one but its id.
    fn takes_over(&self) -> bool {
        self.current().is_some_and(|file| {
            !self.caller.counts_as_owner(&file.attrs)
                && (file.kind(), self.kind) != (Kind::File, Kind::File)
        })
    }

    fn is_from_mount(&self) -> bool {
        self.caller.posix.is_some_and(|it| !it.is_command)
    }

    /// Returns whether the write takes one of several names from a file. Only an edit and a mount
    /// write through a hard link.
    fn replaces_link(&self) -> bool {
        let writes_through = self.keeps_generation || self.is_from_mount() && !self.takes_over();
        !writes_through && self.current().is_some_and(|file| file.links() > 1)
    }

    /// Returns whether the caller may learn that the content is equal, and keep the version with its tags.
    fn may_keep(&self, batch: &mut WriteBatch<'_>, current: &FileInfo) -> Result<bool> {
        let file = Subject::File(current);
        let details = access::as_if_open();
        let read = permission::verdict(
            batch,
            self.caller,
            Action::Read,
            &self.location,
            file,
            details,
        )?;
        let clears_tags = !self.keeps_generation
            && tags::after(self.attrs, None).is_none()
            && tags::of(batch, &current.attrs)?.is_some();
        Ok(read.is_allowed() && !self.takes_over() && !clears_tags)
    }

    /// Returns the attribute changes that apply to `base`.
    fn changes(
        &self,
        batch: &mut WriteBatch<'_>,
        base: &Attrs,
    ) -> StepResult<Cow<'_, AttrChanges>> {
        let location = &self.location;
        let changes = match self.current().filter(|_| !self.takes_over()) {
            Some(file) => writable::changes_of(batch, self.caller, location, file, self.attrs)?,
            None if self.grant.is_some() => Cow::Owned(Grant::limit(location, self.attrs)),
            None => Cow::Borrowed(self.attrs),
        };
        attrs::authorize_owner(batch, self.caller, location, base, &changes)?;
        Ok(changes)
    }

    fn build(
        &self,
        batch: &mut WriteBatch<'_>,
        records: &mut ContentWriter,
        body: &Body,
    ) -> StepResult<NewContent> {
        match body {
            Body::Special(special) => {
                validate_special(self.caller, special)?;
                Ok(NewContent::Special(special.clone()))
            }
            Body::Replace { data, hash, .. } => {
                let draft = self.data(batch, records, data)?;
                whole_content(batch, draft, *hash)
            }
            // `dispatch` passes it to `rewrite`.
            Body::Rewrite { .. } => reject(Reason::Invalid(Invalid::Payload)),
            Body::Edit(edits) => self.edit(batch, records, edits),
        }
    }

    fn edit(
        &self,
        batch: &mut WriteBatch<'_>,
        records: &mut ContentWriter,
        edits: &[Edit],
    ) -> StepResult<NewContent> {
        let current = self.current().map(|file| draft::of_file(batch, file));
        let mut draft = current.transpose()?.unwrap_or_default();
        let mut kept_size = draft.size();
        let mut overwritten = 0_u64;
        for edit in edits {
            draft::charge_edit(batch, &draft)?;
            match edit {
                Edit::Write { offset, data } => {
                    let data = self.data(batch, records, data)?;
                    let overlap = data.size().min(kept_size.saturating_sub(*offset));
                    overwritten = overwritten.saturating_add(overlap);
                    draft.write(batch, *offset, data)?;
                }
                Edit::Append(data) => draft.append(self.data(batch, records, data)?)?,
                Edit::Truncate(size) => draft.resize(batch, *size)?,
            }
            kept_size = kept_size.min(draft.size());
        }
        Ok(NewContent::Regular {
            draft,
            packing: Packing::of_edits(self.caller, self.current(), edits),
            hash: None,
            shared_bytes: kept_size.saturating_sub(overwritten),
        })
    }

    fn data(
        &self,
        batch: &mut WriteBatch<'_>,
        records: &mut ContentWriter,
        data: &Data,
    ) -> StepResult<Draft> {
        draft_of(batch, self.caller, &self.location, records, data)
    }

    /// Stores the new version and makes it the current one.
    fn commit(
        &mut self,
        batch: &mut WriteBatch<'_>,
        records: ContentWriter,
        new: NewContent,
    ) -> StepResult<OpOutput> {
        let location = &self.location;
        note_commit(batch, location);
        if let Some(found) = self.found.take_if(|_| location.versioned_tree().is_some()) {
            self.found = Some(links::separate(batch, self.caller, location, found)?);
        }
        if let Some(found) = self.found.as_ref().filter(|_| self.replaces_link()) {
            let id = FileId(batch.next_inode()?.0);
            let mut file = self.next_version(batch, id, FileVersion(1), records, new)?;
            object_lock::lock_new_version(batch, self.caller, location, &mut file, self.lock)?;
            let output = output(&file, true);
            links::replace_name(batch, self.caller, location, found, file)?;
            return Ok(output);
        }
        let previous = self.take_previous(batch)?;
        let (inode, id) = match &self.found {
            Some(found) => (found.entry.inode(), found.entry.id()),
            None => batch.next_inode().map(|it| (it, self.caller.id_for(it)))?,
        };
        let next =
            |chain: &VersionChain| versions::number_after(chain.latest.version, &chain.latest);
        let number = previous.as_ref().map_or(FileVersion(1), next);
        let shared_bytes = match new {
            NewContent::Regular { shared_bytes, .. } => shared_bytes,
            NewContent::Special(_) => 0,
        };
        let mut file = self.next_version(batch, id, number, records, new)?;
        object_lock::lock_new_version(batch, self.caller, location, &mut file, self.lock)?;
        let output = output(&file, true);
        let new = NewVersion {
            inode: previous.as_ref().map_or(inode, |chain| chain.inode),
            file,
            is_blind: self.precondition.supersedes(),
            is_null: tree::is_suspended(location),
            shared_bytes,
        };
        let entry = supersede::push(batch, self.caller, location, previous, new)?.into_entry();
        if let Some(found) = &self.found {
            let change = LoggedChange::Wrote(number);
            links::update(batch, self.caller, location, found, &entry, change)?;
        } else {
            let change = LoggedChange::Created(entry.kind());
            let object = changelog::objects::replaced(self.caller, None, &entry);
            let stamp = changelog::record_object(batch, self.caller, id, location, change, object);
            entries::set(batch, stamp, location, None, Some(&entry))?;
        }
        Ok(output)
    }

    /// Returns the versions that the write continues. Removes their marker row, if they have one.
    fn take_previous(&self, batch: &mut WriteBatch<'_>) -> StepResult<Option<VersionChain>> {
        if let Some(found) = &self.found {
            return Ok(VersionChain::of(found.entry.clone()));
        }
        let Some(marker) = markers::find_at(batch, &self.location)? else {
            return Ok(None);
        };
        markers::take(batch, &marker, self.location.scope())?;
        leases::purge(batch, &marker.row.entry, self.location.parent)?;
        Ok(VersionChain::of(marker.row.entry))
    }

    fn next_version(
        &self,
        batch: &mut WriteBatch<'_>,
        id: FileId,
        version: FileVersion,
        records: ContentWriter,
        new: NewContent,
    ) -> StepResult<FileInfo> {
        let (size, hash, content) = new.store(batch, records)?;
        let mut attrs = self.base_attrs(id);
        let changes = self.changes(batch, &attrs)?;
        let is_edit =
            self.keeps_generation && self.current().is_some_and(|it| it.kind() == Kind::File);
        attrs::apply_to_version(batch, self.caller, &mut attrs, self.kind, &changes, is_edit)?;
        if self.takes_over() || self.current().map(FileInfo::kind) != Some(self.kind) {
            attrs::inherit_acls(batch, &self.location, &mut attrs, self.kind, &changes)?;
        }
        if self.grant.is_some() {
            writable::charge_caller(self.caller, &mut attrs);
        }
        if let Some(fields) = &self.object {
            attrs.extensions.extend(fields);
        }
        let current = self.current();
        if let Some(file) = current.filter(|_| is_edit) {
            attrs.extensions.set(&file.generation());
        } else {
            attrs.extensions.take::<Generation>();
            attrs.extensions.take::<TruncatedSince>();
            if let Some(file) = current.filter(|_| self.is_from_mount()) {
                attrs.extensions.set(&file.after_truncation());
            }
        }

        let mut file = FileInfo {
            attrs,
            version,
            incarnation: batch.header().incarnation,
            attr_changes: 0,
            author: self.caller.user.author(),
            rewritten: current.map(|_| self.caller.wall),
            size,
            content_hash: hash,
            content,
        };
        let earliest = current.map_or(Timestamp::MIN, last_modified);
        attrs::apply_source(&mut file, self.attrs, Some(earliest));
        Ok(file)
    }

    /// Returns the attributes of the new version before the write's own changes.
    fn base_attrs(&self, id: FileId) -> Attrs {
        let kind = self.kind;
        let parent = self.location.parent_permissions().plain_mode();
        let default_mode = match kind {
            Kind::Symlink => 0o777,
            // A user who may remove an object may write its next version.
            _ if self.object.is_some() && parent & STICKY == 0 => parent & 0o666 | 0o644,
            _ => 0o644,
        };
        let Some(current) = self.current().filter(|_| !self.takes_over()) else {
            let mut attrs = attrs::new(self.caller, id, default_mode);
            attrs::inherit_group(&self.location, &mut attrs);
            if let Some(grant) = self.grant {
                writable::give_to(grant.owner, &self.location, &mut attrs);
            }
            return attrs;
        };
        let mut attrs = current.attrs.clone();
        attrs.id = id;
        attrs.ctime = self.caller.wall;
        attrs.mtime = self.caller.wall;
        attrs.extensions.clear_content_fields();
        attrs.extensions.take::<ChargedTo>();
        // A file that replaces a link must not inherit its mode, which lets all users write.
        attrs.mode = if current.kind() == kind {
            attrs.mode & !SET_ID_BITS
        } else {
            Acls::default().store_in(&mut attrs);
            default_mode
        };
        attrs
    }
}

pub(super) fn output(file: &FileInfo, new_version: bool) -> OpOutput {
    OpOutput {
        etag: file.etag(),
        effect: Effect::Written {
            size: file.size,
            chunks: file.chunks(),
            new_version,
        },
    }
}
