//! Pure: applies `ObjectStep::Version`, and deletes the objects of versioned trees.

use crate::ops::objects::paths;
use crate::ops::{access, public_acl, remove};
use crate::schema::links::clear_links;
use crate::schema::reject::{StepResult, reject};
use crate::schema::versioning::Bypass;
use crate::state::caller::Caller;
use crate::state::content::blobs;
use crate::state::resolve::EntryLocation;
use crate::state::snapshots::retained;
use crate::state::write_batch::WriteBatch;
use crate::state::{attrs, leases, permission, resolve, versions};
use crate::versioning::chain::{ChainRow, VersionChain};
use crate::versioning::{hidden_dirs, markers, object_lock, rights, supersede, tree};
use bytes::Bytes;
use dfs_access::{Action, Details, Subject, User};
use dfs_core::error::{Reason, VersioningReason};
use dfs_core::types::{FileInfo, Kind, Precondition, SET_ID_BITS, VersionId};
use dfs_proto::{
    AttrChanges, Effect, ExpiryState, NewPublicAcl, ObjectOp, OpOutput, VersionStep, XattrChange,
};

/// One version or delete marker, with the other versions of its name.
pub(super) struct Selected<'a> {
    pub location: &'a EntryLocation,
    pub row: ChainRow,
    pub chain: VersionChain,
    pub file: FileInfo,
}

/// Applies `ObjectStep::Version`.
pub(super) fn apply(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
    id: Option<VersionId>,
    step: &VersionStep,
) -> StepResult<OpOutput> {
    let missing = |reason| match step {
        VersionStep::Erase { .. } | VersionStep::Expire { .. } => Ok(OpOutput::UNCHANGED),
        _ => reject::<OpOutput>(reason),
    };
    let Some(location) = &paths::locate_existing(batch, caller, op, Action::Lookup, Subject::Name)?
    else {
        return missing(Reason::NoSuchEntry);
    };
    let Some((row, chain)) = VersionChain::find(batch, location)? else {
        ensure_may_miss(batch, caller, location, step)?;
        return missing(Reason::NoSuchEntry);
    };
    // Naming a version tests a guess of its ETag. In a versioned tree, listings show it anyway.
    if id.is_some()
        && location.versioned_tree().is_none()
        && !is_granted_erasure(batch, caller, location)?
    {
        access::ensure_etag_visible(batch, caller, location, row.entry())?;
    }
    chain.charge(batch)?;
    let Some(file) = chain.select(batch, id)? else {
        ensure_may_miss(batch, caller, location, step)?;
        return missing(Reason::NoSuchVersion {
            current: chain.latest.version,
        });
    };
    let selected = Selected {
        location,
        row,
        chain,
        file,
    };
    let output = apply_to(batch, caller, selected, step)?;
    hidden_dirs::discard_emptied(batch, caller, location)?;
    Ok(output)
}

fn apply_to(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    selected: Selected<'_>,
    step: &VersionStep,
) -> StepResult<OpOutput> {
    let location = selected.location;
    match *step {
        VersionStep::Erase {
            precondition,
            bypass_governance,
        } => {
            selected.authorize_erasure(batch, caller)?;
            batch.with_bypass(bypass_governance.then_some(Bypass::Governance), |batch| {
                selected.erase(batch, caller, precondition, bypass_governance)
            })
        }
        VersionStep::Expire {
            state,
            attr_changes,
        } => selected.expire(batch, caller, state, attr_changes),
        VersionStep::SetRetention {
            retention,
            bypass_governance,
        } => {
            let details = object_lock::requesting(caller, retention, None);
            let mut file = selected.lockable(batch, caller, Action::SetRetention, details)?;
            object_lock::set_retention(
                batch,
                caller,
                location,
                &mut file,
                retention,
                bypass_governance,
            )?;
            selected.store(batch, caller, file)
        }
        VersionStep::SetLegalHold(is_held) => selected.set_legal_hold(batch, caller, is_held),
        VersionStep::SetAcl(acl) => selected.set_acl(batch, caller, acl, None),
        VersionStep::CopyAcl(acl, ref author) => {
            selected.set_acl(batch, caller, Some(acl), Some(author))
        }
        VersionStep::SetXattr {
            ref name,
            ref value,
        } => selected.set_xattr(batch, caller, name, value.clone()),
    }
}

/// Erasing a version that does not exist succeeds, but not for a caller who could erase none.
fn ensure_may_miss(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    step: &VersionStep,
) -> StepResult<()> {
    let mut ask = |action| rights::implied(batch, caller, action, location, Subject::Name);
    if let VersionStep::Erase { .. } = step {
        let verdict = ask(Action::Erase)?;
        // A writer may erase its own versions, and repeat that request.
        let is_writer = ask(Action::Delete)?
            .result()
            .is_ok_and(|rule| rule.granting_bucket().is_none());
        if rights::is_forbidden(verdict) || !is_writer {
            permission::enforce(caller, verdict)?;
        }
    }
    Ok(())
}

/// Returns whether an Allow lets the caller erase versions, and so name them.
fn is_granted_erasure(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
) -> StepResult<bool> {
    let verdict = rights::implied(batch, caller, Action::Erase, location, Subject::Name)?;
    Ok(verdict
        .result()
        .is_ok_and(|rule| rule.granting_bucket().is_some()))
}

/// Adds a delete marker to a key, unless its name belongs to something that is no object.
pub(super) fn delete(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    wanted: Precondition,
) -> StepResult<OpOutput> {
    match resolve::find(batch, location.parent, &location.name)? {
        Some(found) if found.entry.kind() == Kind::File => {
            access::unlink(batch, caller, location, &found.entry)?;
            access::precondition(batch, caller, location, wanted, Some(&found.entry))?;
        }
        None if wanted == Precondition::Any => match markers::find_at(batch, location)? {
            Some(marker) => access::unlink(batch, caller, location, &marker.row.entry)?,
            None => access::require(
                batch,
                caller,
                Action::Delete,
                location,
                Subject::Name,
                Details::default(),
            )?,
        },
        Some(_) | None => return Ok(OpOutput::UNCHANGED),
    }
    let is_null = tree::is_suspended(location);
    Ok(OpOutput {
        etag: supersede::add_marker(batch, caller, location, is_null)?,
        effect: Effect::RemovedVersion {
            is_marker: true,
            is_null,
        },
    })
}

impl Selected<'_> {
    fn is_latest(&self) -> bool {
        self.file.version == self.chain.latest.version
    }

    /// Leaves the file with only this name, before a change that must not reach the others.
    fn separate(&mut self, batch: &mut WriteBatch<'_>, caller: &Caller<'_>) -> StepResult<()> {
        if self.row.entry().is_linked() {
            let found = VersionChain::find_separated(batch, caller, self.location)?;
            (self.row, self.chain) = found.ok_or(Reason::NoSuchEntry)?;
        }
        Ok(())
    }

    fn authorize_erasure(&self, batch: &mut WriteBatch<'_>, caller: &Caller<'_>) -> StepResult<()> {
        let location = self.location;
        let mut verdict = rights::implied(
            batch,
            caller,
            Action::Erase,
            location,
            Subject::File(&self.file),
        )?;
        // Without versioning, all versions belong to the owner of the current one.
        if location.versioned_tree().is_none()
            && !self.is_latest()
            && !rights::is_forbidden(verdict)
        {
            let current = Subject::File(&self.chain.latest);
            verdict = rights::implied(batch, caller, Action::Erase, location, current)?;
        }
        permission::enforce(caller, verdict).map(drop)
    }

    /// Erases the version, for a caller who has the permission. Rejects it if it is locked.
    pub fn erase(
        mut self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        wanted: Precondition,
        bypass_governance: bool,
    ) -> StepResult<OpOutput> {
        let is_latest = self.is_latest();
        if is_latest {
            self.separate(batch, caller)?;
        }
        let Selected {
            location,
            row,
            mut chain,
            file,
        } = self;
        let alone = VersionChain {
            latest: file.clone(),
            ..chain
        };
        access::precondition(batch, caller, location, wanted, Some(&alone.into_entry()))?;
        object_lock::ensure_erasable(batch, caller, location, &file, bypass_governance)?;
        let effect = Effect::RemovedVersion {
            is_marker: file.kind() == Kind::DeleteMarker,
            is_null: chain.latest.history().null == Some(file.version),
        };
        let output = OpOutput {
            etag: file.stable_id(),
            effect,
        };
        if chain.old_versions == 0 {
            row.remove(batch, caller, location, None)?;
            leases::purge(batch, row.entry(), location.parent)?;
            versions::drop_current(batch, chain.inode, &file, batch.header().time)?;
            return Ok(output);
        }
        let is_versioned = location.versioned_tree().is_some();
        if is_versioned {
            // Otherwise the predecessor of the version `null` would get that id.
            chain.edit_history(|_| {});
        }
        chain.erase(batch, &file)?;
        if is_latest {
            rights::reinstate(batch, caller, location, &mut chain.latest, &file)?;
            chain.latest.attrs.mode &= !SET_ID_BITS;
        }
        row.replace(batch, caller, location, chain)?;
        Ok(output)
    }

    fn expire(
        self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        state: ExpiryState,
        attr_changes: u64,
    ) -> StepResult<OpOutput> {
        if self.file.attr_changes != attr_changes || !self.is_in(state) {
            return Ok(OpOutput::UNCHANGED);
        }
        let location = self.location;
        match self.row {
            ChainRow::Entry(found) if state == ExpiryState::Current => {
                if location.versioned_tree().is_some() {
                    return delete(batch, caller, location, Precondition::Any);
                }
                access::unlink(batch, caller, location, &found.entry)?;
                remove::discard(batch, caller, location, found, location.settings().trash_ms)
            }
            _ => {
                self.authorize_erasure(batch, caller)?;
                self.erase(batch, caller, Precondition::Any, false)
            }
        }
    }

    fn is_in(&self, state: ExpiryState) -> bool {
        let successors = || {
            self.chain
                .numbers()
                .take_while(|number| *number > self.file.version)
        };
        match state {
            ExpiryState::Current => self.is_latest() && self.file.kind() == Kind::File,
            ExpiryState::LoneMarker => {
                self.chain.old_versions == 0 && self.file.kind() == Kind::DeleteMarker
            }
            ExpiryState::Noncurrent {
                newer,
                newer_noncurrent_min,
            } => {
                successors().any(|number| number == newer)
                    && successors().count() > newer_noncurrent_min as usize
            }
        }
    }

    /// Returns the version, unless it is a delete marker.
    fn with_content(&self) -> StepResult<FileInfo> {
        match self.file.kind() {
            Kind::DeleteMarker => reject(VersioningReason::IsDeleteMarker),
            _ => Ok(self.file.clone()),
        }
    }

    /// Returns the version if the caller may change its lock.
    fn lockable(
        &self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        action: Action,
        details: Details<'_>,
    ) -> StepResult<FileInfo> {
        object_lock::ensure_enabled(self.location)?;
        access::require(
            batch,
            caller,
            action,
            self.location,
            Subject::File(&self.file),
            details,
        )?;
        self.with_content()
    }

    fn set_legal_hold(
        self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        is_held: bool,
    ) -> StepResult<OpOutput> {
        let action = if !is_held && self.file.has_legal_hold() {
            Action::ReleaseLegalHold
        } else {
            Action::SetLegalHold
        };
        let details = object_lock::requesting(caller, None, Some(is_held));
        let mut file = self.lockable(batch, caller, action, details)?;
        object_lock::set_legal_hold(caller, &mut file, is_held);
        self.store(batch, caller, file)
    }

    fn set_acl(
        self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        acl: Option<NewPublicAcl>,
        author: Option<&User>,
    ) -> StepResult<OpOutput> {
        let file = &self.file;
        let guard = &self.chain.guard_of(batch, file)?;
        let subject = if self.is_latest() {
            Subject::File(file)
        } else {
            Subject::OldVersion { file, guard }
        };
        let mut changed = self.with_content()?;
        public_acl::replace(batch, caller, self.location, subject, &mut changed, acl)?;
        if let Some(author) = author {
            public_acl::set_author(batch, caller, self.location, &mut changed, author)?;
        }
        self.store(batch, caller, changed)
    }

    fn set_xattr(
        self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        name: &str,
        value: Option<Bytes>,
    ) -> StepResult<OpOutput> {
        let mut file = self.with_content()?;
        let is_absent = value.is_none()
            && !blobs::xattrs(batch, file.attrs.xattrs)?
                .0
                .contains_key(name);
        let name = name.to_owned();
        let change = match value {
            Some(value) => XattrChange::Set { name, value },
            None => XattrChange::Remove(name),
        };
        let changes = AttrChanges {
            xattrs: Some(Box::new(change)),
            ..AttrChanges::default()
        };
        let kind = file.kind();
        let guard = &self.chain.guard_of(batch, &file)?;
        let subject = if self.is_latest() {
            Subject::File(&file)
        } else {
            Subject::OldVersion { file: &file, guard }
        };
        attrs::authorize(
            batch,
            caller,
            Some(self.location),
            subject,
            &file.attrs,
            &changes,
        )?;
        if !is_absent && attrs::apply(batch, caller, &mut file.attrs, kind, &changes)? {
            self.give_up_xattrs(batch)?;
        }
        self.store(batch, caller, file)
    }

    /// Ends the version's share in its extended attributes. Only consecutive versions may share
    /// them, so if it was in the middle of such a run, the older ones get a copy.
    fn give_up_xattrs(&self, batch: &mut WriteBatch<'_>) -> StepResult<()> {
        let Some(blob) = self.file.attrs.xattrs else {
            return Ok(());
        };
        let own = self.file.version;
        let previous = self.chain.numbers().find(|number| *number < own);
        let next = self
            .chain
            .numbers()
            .take_while(|number| *number > own)
            .last();
        let mut sharers = 0;
        for number in next.into_iter().chain(previous) {
            sharers += usize::from(self.chain.read(batch, number)?.attrs.xattrs == Some(blob));
        }
        if sharers == 0 {
            retained::give_up_xattrs(batch, blob)?;
        } else if sharers == 2 {
            self.chain.copy_xattrs_before(batch, own, blob)?;
        }
        Ok(())
    }

    /// Replaces the version with one that may have other attributes.
    fn store(
        mut self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        mut file: FileInfo,
    ) -> StepResult<OpOutput> {
        let etag = file.stable_id();
        if file == self.file {
            return Ok(OpOutput {
                etag,
                effect: Effect::Unchanged,
            });
        }
        file.attrs.ctime = caller.wall;
        file.attr_changes += 1;
        let is_locked = object_lock::ensure_unlocked(batch, caller.wall, &file).is_err();
        if is_locked {
            self.separate(batch, caller)?;
            clear_links(&mut file);
        }
        self.chain.replace(batch, file)?;
        if is_locked {
            self.chain
                .edit_history(|history| history.may_be_locked = true);
        }
        self.row.replace(batch, caller, self.location, self.chain)?;
        Ok(OpOutput {
            etag,
            effect: Effect::Changed,
        })
    }
}
