//! Pure: applies a write of a [`RestoredVersion`].
//!
//! A version gets the number that it had. So its old id leads to it like any other, and no later write
//! gets that id. An old version goes directly to its place, because it could have more readers while it
//! was current.

use crate::ops::objects::versions::Selected;
use crate::ops::write::body::{object_fields, validate_special};
use crate::ops::write::content::{NewContent, whole_content};
use crate::ops::{access, write};
use crate::quotas::enforce::note_commit;
use crate::schema::records::{Displaced, LoggedChange, OldVersion};
use crate::schema::reject::{StepResult, reject};
use crate::schema::usage::counted_bytes;
use crate::state::caller::Caller;
use crate::state::content::draft::ContentWriter;
use crate::state::content::pages;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::state::{attrs, changelog, entries, versions};
use crate::versioning::chain::{ChainRow, VersionChain};
use crate::versioning::supersede::{self, NewVersion};
use crate::versioning::{hidden_dirs, markers, object_lock};
use dfs_access::{Action, Details, Subject, Superseded};
use dfs_core::error::{Invalid, Reason, VersioningReason};
use dfs_core::limits::HISTORY_VERSIONS_MAX;
use dfs_core::types::{
    ChargedTo, Content, FileId, FileInfo, Kind, Pages, Precondition, RestoredId, VersionHistory,
};
use dfs_proto::{Body, OpOutput, RestoredVersion, Target, VersionPlace, Write};

/// No name gets this many versions, and its later numbers cannot overflow.
const NUMBER_MAX: u64 = 1 << 48;

/// A restore at a location where the caller may do that.
struct Restorer<'a> {
    caller: &'a Caller<'a>,
    location: EntryLocation,
    op: &'a Write,
    version: &'a RestoredVersion,
}

/// Applies the write `op`, whose attributes have `version`.
pub(crate) fn restore_version(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &Write,
    version: &RestoredVersion,
) -> StepResult<OpOutput> {
    let location = match &op.target {
        Target::Path(path) => access::target_in_history(batch, caller, path)?,
        Target::Entry(entry) => access::entry_to_restore(batch, caller, entry)?,
    };
    let details = Details::default();
    access::require(
        batch,
        caller,
        Action::Administer,
        &location,
        Subject::Name,
        details,
    )?;
    if location.versioned_tree().is_none() {
        return reject(VersioningReason::NotVersioned);
    }
    if !(1..=NUMBER_MAX).contains(&version.id.version.0) {
        return reject(Reason::Invalid(Invalid::Payload));
    }
    let found = VersionChain::find_separated(batch, caller, &location)?;
    let latest = found.as_ref().map(|(_, chain)| chain.latest.etag());
    match (op.precondition, latest) {
        (Precondition::Absent, None) => {}
        (Precondition::Absent, Some(current)) => return reject(Reason::FileExists { current }),
        (Precondition::Matches(_), None) => return reject(Reason::ExpectedFileGone),
        (Precondition::Matches(etag), Some(current)) if etag == current => {}
        (Precondition::Matches(_), Some(current)) => {
            return reject(Reason::VersionMismatch { current });
        }
        _ => return reject(Reason::Invalid(Invalid::Precondition)),
    }
    note_commit(batch, &location);
    let restorer = Restorer {
        caller,
        location,
        op,
        version,
    };
    let output = match (&version.place, found) {
        (VersionPlace::Latest, None) => restorer.create(batch),
        (VersionPlace::Latest, Some((row, chain))) => restorer.append(batch, row, chain),
        (VersionPlace::Replacement, Some((row, chain))) => restorer.replace(batch, row, chain),
        (VersionPlace::Old(record), Some((row, chain))) => {
            restorer.insert(batch, row, chain, record)
        }
        (_, None) => reject(VersioningReason::NoPlaceForVersion),
    };
    // Quotas bind a restore.
    batch.usage_log.is_removal = false;
    output
}

impl Restorer<'_> {
    /// Gives a name its first version.
    fn create(&self, batch: &mut WriteBatch<'_>) -> StepResult<OpOutput> {
        let location = &self.location;
        let inode = batch.next_inode()?;
        let id = FileId(inode.0);
        let mut chain = VersionChain {
            inode,
            old_versions: 0,
            latest: self.store(batch, id)?,
        };
        chain
            .latest
            .attrs
            .extensions
            .set(&VersionHistory::default());
        self.note_in_history(&mut chain);
        let output = write::output(&chain.latest, true);
        let entry = chain.into_entry();
        if entry.kind() == Kind::DeleteMarker {
            markers::insert(batch, location, entry)?;
            return Ok(output);
        }
        if resolve::find(batch, location.parent, &location.name)?.is_some() {
            return reject(Reason::IsDir);
        }
        hidden_dirs::reveal_ancestors(batch, self.caller, location)?;
        let change = LoggedChange::Created(entry.kind());
        let object = changelog::objects::replaced(self.caller, None, &entry);
        let stamp = changelog::record_object(batch, self.caller, id, location, change, object);
        entries::set(batch, stamp, location, None, Some(&entry))?;
        Ok(output)
    }

    fn replace(
        &self,
        batch: &mut WriteBatch<'_>,
        row: ChainRow,
        chain: VersionChain,
    ) -> StepResult<OpOutput> {
        if chain.old_versions > 0 {
            return reject(VersioningReason::NoPlaceForVersion);
        }
        let only = Selected {
            location: &self.location,
            file: chain.latest.clone(),
            row,
            chain,
        };
        only.erase(batch, self.caller, Precondition::Any, false)?;
        self.create(batch)
    }

    fn append(
        &self,
        batch: &mut WriteBatch<'_>,
        row: ChainRow,
        previous: VersionChain,
    ) -> StepResult<OpOutput> {
        let number = self.version.id.version;
        if number < versions::number_after(previous.latest.version, &previous.latest) {
            return reject(VersioningReason::NoPlaceForVersion);
        }
        previous.charge(batch)?;
        let mut numbers = Vec::from_iter(previous.numbers());
        numbers.reverse();
        numbers.extend([number, number.next()]);
        let id = self.file_id(batch, [Some(&previous.latest), None])?;
        let new = NewVersion {
            inode: previous.inode,
            file: self.store(batch, id)?,
            is_blind: true,
            // A restore does not erase the version that has this id now.
            is_null: false,
            shared_bytes: 0,
        };
        let mut chain = supersede::push(batch, self.caller, &self.location, Some(previous), new)?;
        versions::set_gaps(&mut chain.latest, &numbers);
        self.note_in_history(&mut chain);
        let output = write::output(&chain.latest, true);
        row.replace(batch, self.caller, &self.location, chain)?;
        Ok(output)
    }

    fn insert(
        &self,
        batch: &mut WriteBatch<'_>,
        row: ChainRow,
        mut chain: VersionChain,
        record: &Superseded,
    ) -> StepResult<OpOutput> {
        if !record.is_within_limit() {
            return reject(Reason::Invalid(Invalid::Payload));
        }
        let is_removed = chain.latest.kind() == Kind::DeleteMarker;
        if chain.old_versions + 1 >= HISTORY_VERSIONS_MAX + u32::from(is_removed) {
            return reject(VersioningReason::TooManyVersions);
        }
        chain.charge(batch)?;
        let number = self.version.id.version;
        let mut numbers = Vec::from_iter(chain.numbers());
        numbers.reverse();
        let at = match numbers.binary_search(&number) {
            Err(at) if at < numbers.len() => at,
            _ => return reject(VersioningReason::NoPlaceForVersion),
        };
        let newer = chain.read(batch, numbers[at])?;
        let older = numbers[..at].last().map(|it| chain.read(batch, *it));
        let older = older.transpose()?;
        // A rewrite is found by a lower number, if no version lies between.
        if newer.stable_id().version <= number {
            return reject(VersioningReason::NoPlaceForVersion);
        }
        if let Some(older) = &older {
            separate(batch, &chain, older, &newer)?;
        }
        let id = self.file_id(batch, [older.as_ref(), Some(&newer)])?;
        let mut file = self.store(batch, id)?;
        if !self.version.is_marker {
            file.attrs.extensions.set(record);
        }
        let output = write::output(&file, true);
        let old = OldVersion {
            superseded: batch.header().time,
            unseen: false,
            displaced: Displaced {
                by: newer.author,
                bytes: counted_bytes(&file),
            },
            file,
        };
        let mut sums =
            versions::version_bytes(batch, chain.inode, chain.old_versions, &chain.latest)?;
        sums.add(&old);
        versions::put_old(batch, chain.inode, &old);
        numbers.insert(at, number);
        numbers.push(versions::number_after(chain.latest.version, &chain.latest));
        versions::set_gaps(&mut chain.latest, &numbers);
        chain.old_versions += 1;
        chain.latest.attrs.extensions.set(&sums);
        chain.latest.attr_changes += 1;
        self.note_in_history(&mut chain);
        row.replace(batch, self.caller, &self.location, chain)?;
        Ok(output)
    }

    /// Returns the file id for a version between these. The versions of one file must stay consecutive.
    fn file_id(
        &self,
        batch: &mut WriteBatch<'_>,
        around: [Option<&FileInfo>; 2],
    ) -> StepResult<FileId> {
        let [older, newer] = around.map(|it| it.map(|file| file.attrs.id));
        match self.version.file {
            Some(id) if [older, newer].contains(&Some(id)) => Ok(id),
            None if older != newer => Ok(FileId(batch.next_inode()?.0)),
            _ => reject(VersioningReason::NoPlaceForVersion),
        }
    }

    /// Makes the latest version tell of the id `null` and the lock of this one. A later `null` keeps that id.
    fn note_in_history(&self, chain: &mut VersionChain) {
        let version = self.version;
        chain.edit_history(|history| {
            history.null = history
                .null
                .max(version.is_null.then_some(version.id.version));
            history.may_be_locked |= version.lock.retention.is_some() || version.lock.legal_hold;
        });
    }

    /// Stores the content and the extended attributes, and returns the version.
    fn store(&self, batch: &mut WriteBatch<'_>, id: FileId) -> StepResult<FileInfo> {
        let Restorer {
            caller,
            location,
            op,
            version,
        } = self;
        let mut records = ContentWriter::default();
        let (size, content_hash, content) = match &op.body {
            Body::Edit(edits) if version.is_marker && edits.is_empty() => {
                (0, None, Content::DeleteMarker)
            }
            Body::Special(special) if !version.is_marker => {
                validate_special(caller, special)?;
                NewContent::Special(special.clone()).store(batch, records)?
            }
            Body::Replace { data, hash, .. } if !version.is_marker => {
                let draft = write::draft_of(batch, caller, location, &mut records, data)?;
                whole_content(batch, draft, *hash)?.store(batch, records)?
            }
            _ => return reject(Reason::Invalid(Invalid::Payload)),
        };
        let mut file = FileInfo {
            attrs: attrs::new(caller, id, 0o600),
            version: version.id.version,
            incarnation: batch.header().incarnation,
            attr_changes: 0,
            author: version.author,
            rewritten: Some(version.committed.min(caller.wall)),
            size,
            content_hash,
            content,
        };
        let kind = file.kind();
        attrs::apply(batch, caller, &mut file.attrs, kind, &op.attrs)?;
        let fields = &mut file.attrs.extensions;
        fields.extend(&object_fields(&op.body).unwrap_or_default());
        fields.set(&RestoredId(version.id));
        if let Some(user) = version.charged_to {
            fields.set(&ChargedTo(user));
        }
        if let Some(source) = op.attrs.source.as_ref().and_then(|it| it.imported_from) {
            fields.set(&source);
        }
        if !version.is_marker {
            object_lock::restore_lock(batch, caller, location, &mut file, version)?;
        }
        Ok(file)
    }
}

/// Makes room between two versions. Only consecutive ones may share records.
fn separate(
    batch: &mut WriteBatch<'_>,
    chain: &VersionChain,
    older: &FileInfo,
    newer: &FileInfo,
) -> StepResult<()> {
    let list = |paged: &Pages| pages::list(batch, paged);
    let all = versions::owned(older, None, list)?.pages;
    if versions::owned(older, Some(newer), list)?.pages != all {
        return reject(VersioningReason::NoPlaceForVersion);
    }
    match older.attrs.xattrs {
        Some(blob) if newer.attrs.xattrs == Some(blob) => {
            chain.copy_xattrs_before(batch, newer.version, blob)
        }
        _ => Ok(()),
    }
}
