//! Pure: all versions of one name, whether it has an entry or a marker row.

use crate::links;
use crate::schema::keys;
use crate::schema::records::{Entry, LoggedChange};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::content::blobs;
use crate::state::resolve::{EntryLocation, StoredEntry};
use crate::state::trash::StoredDeletion;
use crate::state::write_batch::WriteBatch;
use crate::state::{changelog, checksum, entries, leases, resolve, versions};
use crate::versioning::{hidden_dirs, markers};
use dfs_access::mode_within;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{BlobId, FileInfo, FileVersion, Inode, Kind, VersionHistory, VersionId};
use dfs_store::KeyspaceRead;

/// Version numbers that cost one unit of the work budget. They are computed, not read.
const NUMBERS_PER_UNIT: u32 = 8;

/// The versions and delete markers of one name. They share an inode and one sequence of numbers, but
/// a file that is created after a marker has a new id.
#[derive(Clone, Debug)]
pub(crate) struct VersionChain {
    pub inode: Inode,
    pub old_versions: u32,
    pub latest: FileInfo,
}

/// The row in which a chain is stored.
#[derive(Clone, Debug)]
pub(crate) enum ChainRow {
    Entry(StoredEntry),
    Marker(StoredDeletion),
}

impl VersionChain {
    /// Returns the versions of an entry; `None` for a directory.
    pub fn of(entry: Entry) -> Option<VersionChain> {
        match entry {
            Entry::File {
                inode,
                old_versions,
                file,
            } => Some(VersionChain {
                inode,
                old_versions,
                latest: file,
            }),
            Entry::Dir { .. } | Entry::Junction { .. } => None,
        }
    }

    /// Returns the versions of a name, with their row.
    pub fn find(
        batch: &WriteBatch<'_>,
        location: &EntryLocation,
    ) -> Result<Option<(ChainRow, VersionChain)>> {
        let row = match resolve::find(batch, location.parent, &location.name)? {
            Some(found) if found.entry.file().is_some() => Some(ChainRow::Entry(found)),
            _ => markers::find_at(batch, location)?.map(ChainRow::Marker),
        };
        let chain = row
            .as_ref()
            .and_then(|row| VersionChain::of(row.entry().clone()));
        Ok(row.zip(chain))
    }

    /// Like [`find`](Self::find), but first [separates](links::separate) the name from any others.
    pub fn find_separated(
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        location: &EntryLocation,
    ) -> StepResult<Option<(ChainRow, VersionChain)>> {
        match VersionChain::find(batch, location)? {
            Some((ChainRow::Entry(found), _)) if found.entry.is_linked() => {
                links::separate(batch, caller, location, found)?;
                Ok(VersionChain::find(batch, location)?)
            }
            found => Ok(found),
        }
    }

    /// Returns the entry that stores the chain.
    pub fn into_entry(self) -> Entry {
        Entry::File {
            inode: self.inode,
            old_versions: self.old_versions,
            file: self.latest,
        }
    }

    /// Returns the numbers of all versions, newest first.
    pub fn numbers(&self) -> impl Iterator<Item = FileVersion> + use<> {
        versions::numbers(self.old_versions, &self.latest)
            .chain([self.latest.version])
            .rev()
    }

    /// Charges the budget for a few passes over the numbers, as selecting or erasing a version makes.
    pub fn charge(&self, batch: &WriteBatch<'_>) -> Result<()> {
        batch.charge(u64::from(self.old_versions / NUMBERS_PER_UNIT))
    }

    /// Reads a version that is kept.
    pub fn read(&self, view: &dyn KeyspaceRead, number: FileVersion) -> Result<FileInfo> {
        if number == self.latest.version {
            return Ok(self.latest.clone());
        }
        Ok(versions::old(view, self.inode, number)?.file)
    }

    /// Reads the version with an id, if it is kept; `None`: the latest.
    pub fn select(
        &self,
        view: &dyn KeyspaceRead,
        id: Option<VersionId>,
    ) -> Result<Option<FileInfo>> {
        let wanted = match (id, self.latest.history().null) {
            (None, _) => return Ok(Some(self.latest.clone())),
            (Some(VersionId::Null), None) => return Ok(None),
            (Some(VersionId::Null), Some(number)) | (Some(VersionId::Number(number)), _) => number,
            (Some(VersionId::ETag(etag)), _) => etag.version,
        };
        // A rewrite has the next number that is kept.
        let number = self.numbers().take_while(|number| *number >= wanted).last();
        let file = number.map(|number| self.read(view, number)).transpose()?;
        Ok(file.filter(|file| match id {
            Some(VersionId::ETag(etag)) => file.has_id(etag),
            _ => file.version == wanted,
        }))
    }

    /// Returns whether the name was changed in a versioned tree.
    pub fn is_versioned(&self) -> bool {
        self.latest.attrs.extensions.contains::<VersionHistory>()
    }

    /// Returns the newest version or marker of the same file. Its mode guards the older ones, so a
    /// later file of that name neither opens nor closes them.
    pub fn guard_of(&self, view: &dyn KeyspaceRead, file: &FileInfo) -> Result<FileInfo> {
        if file.attrs.id == self.latest.attrs.id {
            return Ok(self.latest.clone());
        }
        // A binary search, because the versions of one file are consecutive.
        let newer = Vec::from_iter(self.numbers().take_while(|number| *number > file.version));
        let mut unknown = &newer[..];
        let mut guard = file.clone();
        while let (before, [middle, after @ ..]) = unknown.split_at(unknown.len() / 2) {
            let found = self.read(view, *middle)?;
            if found.attrs.id == file.attrs.id {
                guard = found;
                unknown = before;
            } else {
                unknown = after;
            }
        }
        Ok(guard)
    }

    /// Changes what the latest version says about all of them.
    pub fn edit_history(&mut self, edit: impl FnOnce(&mut VersionHistory)) {
        let mut history = self.latest.history();
        edit(&mut history);
        self.latest.attrs.extensions.set(&history);
    }

    /// Erases one of several versions. The caller has checked that it is not locked.
    pub fn erase(&mut self, batch: &mut WriteBatch<'_>, file: &FileInfo) -> Result<()> {
        let next = self.numbers().take_while(|it| *it > file.version).last();
        let next = next.map(|number| self.read(batch, number)).transpose()?;
        // The predecessor of a guard becomes the guard, and must keep closed what that has closed.
        if next.is_none_or(|next| next.attrs.id != file.attrs.id) {
            self.narrow_before(batch, file, 1)?;
        }
        self.latest = versions::erase(batch, self.inode, self.old_versions, &self.latest, file)?;
        self.old_versions -= 1;
        Ok(())
    }

    /// Takes the rights that `guard` does not give from the modes of up to `count` versions of its file
    /// before it.
    pub fn narrow_before(
        &self,
        batch: &mut WriteBatch<'_>,
        guard: &FileInfo,
        count: usize,
    ) -> Result<()> {
        for number in self
            .numbers()
            .skip_while(|it| *it >= guard.version)
            .take(count)
        {
            let mut file = self.read(batch, number)?;
            if file.attrs.id != guard.attrs.id {
                break;
            }
            let mode = mode_within(&file.attrs, &guard.attrs);
            if mode != file.attrs.mode {
                file.attrs.mode = mode;
                versions::replace_old(batch, self.inode, file)?;
            }
        }
        Ok(())
    }

    /// Erases the newest `count` versions in one pass. They must be delete markers, and not all.
    pub fn erase_markers(&mut self, batch: &mut WriteBatch<'_>, count: usize) -> Result<()> {
        let mut kept = Vec::from_iter(self.numbers());
        for number in kept.drain(1..count) {
            checksum::set_content(batch, keys::version(self.inode, number), None)?;
            self.old_versions -= 1;
        }
        self.edit_history(|history| history.null = history.null.filter(|it| kept.contains(it)));
        kept.reverse();
        kept.push(versions::number_after(self.latest.version, &self.latest));
        versions::set_gaps(&mut self.latest, &kept);
        self.erase(batch, &self.latest.clone())
    }

    /// Gives the versions before `number` a copy of the extended attributes in `blob`, as far as they share it.
    pub fn copy_xattrs_before(
        &self,
        batch: &mut WriteBatch<'_>,
        number: FileVersion,
        blob: BlobId,
    ) -> StepResult<()> {
        let copy = blobs::add(batch, blobs::get(batch, blob)?)?;
        for older in self.numbers().skip_while(|it| *it >= number) {
            let mut file = self.read(batch, older)?;
            if file.attrs.xattrs.replace(copy) != Some(blob) {
                break;
            }
            versions::replace_old(batch, self.inode, file)?;
        }
        Ok(())
    }

    /// Replaces a version with one that has other attributes.
    pub fn replace(&mut self, batch: &mut WriteBatch<'_>, file: FileInfo) -> Result<()> {
        if file.version != self.latest.version {
            // The entry must change too, or a rename that has copied it to another shard would commit.
            self.latest.attr_changes += 1;
            return versions::replace_old(batch, self.inode, file);
        }
        self.latest = file;
        Ok(())
    }
}

impl ChainRow {
    pub fn entry(&self) -> &Entry {
        match self {
            ChainRow::Entry(found) => &found.entry,
            ChainRow::Marker(found) => &found.row.entry,
        }
    }

    /// Removes the row, and with an entry its name. The caller stores or drops the versions, of which
    /// `marker` becomes the latest.
    pub fn remove(
        &self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        location: &EntryLocation,
        marker: Option<&FileInfo>,
    ) -> Result<()> {
        match self {
            ChainRow::Marker(found) => markers::take(batch, found, location.scope()),
            ChainRow::Entry(found) => {
                let object = match marker {
                    Some(marker) => changelog::objects::delete_marker(marker),
                    None => changelog::objects::departed(batch, &found.entry)?,
                };
                let id = found.entry.id();
                let change = LoggedChange::Removed;
                let stamp = changelog::record_object(batch, caller, id, location, change, object);
                entries::set(batch, stamp, location, Some(found), None)
            }
        }
    }

    /// Stores a changed chain in the kind of row that it needs now, and logs what watchers see of
    /// that. Rejects a file that would return to a name which a directory has.
    pub fn replace(
        &self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        location: &EntryLocation,
        chain: VersionChain,
    ) -> StepResult<()> {
        // Elsewhere, a version that is current again has not counted before.
        batch.usage_log.is_removal = location.versioned_tree().is_some();
        let kind = chain.latest.kind();
        let id = chain.latest.attrs.id;
        let is_same_file = id == self.entry().id();
        if let ChainRow::Entry(found) = self
            && is_same_file
            && kind != Kind::DeleteMarker
        {
            return Ok(update_entry(batch, caller, location, found, chain)?);
        }
        let marker = (kind == Kind::DeleteMarker).then_some(&chain.latest);
        self.remove(batch, caller, location, marker)?;
        if !is_same_file {
            leases::purge(batch, self.entry(), location.parent)?;
        }
        if kind == Kind::DeleteMarker {
            return Ok(markers::insert(batch, location, chain.into_entry())?);
        }
        if resolve::find(batch, location.parent, &location.name)?.is_some() {
            return reject(Reason::DirExists);
        }
        hidden_dirs::reveal_ancestors(batch, caller, location)?;
        let entry = chain.into_entry();
        let object = changelog::objects::arrived(caller, &entry);
        let change = LoggedChange::Created(kind);
        let stamp = changelog::record_object(batch, caller, id, location, change, object);
        Ok(entries::set(batch, stamp, location, None, Some(&entry))?)
    }
}

fn update_entry(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: &StoredEntry,
    chain: VersionChain,
) -> Result<()> {
    let latest = &chain.latest;
    let change = match found.entry.file() {
        Some(old) if old.version != latest.version => LoggedChange::Wrote(latest.version),
        Some(old) if old.attr_changes != latest.attr_changes => LoggedChange::Attributes,
        _ => {
            // No listing shows old versions, so there is no change row, as when they expire.
            let entry = chain.into_entry();
            let key = keys::entry(location.parent, &location.name);
            return links::update_unlogged(batch, location.scope(), key, &found.raw, &entry);
        }
    };
    links::update(batch, caller, location, found, &chain.into_entry(), change)
}
