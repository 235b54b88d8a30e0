//! Pure: changes files that may have several names, and keeps the rules of `schema::links`. For a
//! file with one name, no function here reads or writes a further record.
//!
//! A transaction puts an intent on all names of a file or on none. So the check of the name through
//! which an operation arrives covers the others.

use crate::schema::keys;
use crate::schema::records::{Entry, LoggedChange, PageIndex, encode};
use crate::schema::reject::StepResult;
use crate::schema::usage::VersionBytes;
use crate::state::caller::Caller;
use crate::state::content::{blobs, pages};
use crate::state::leases::ranges;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Scope;
use crate::state::{changelog, entries};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{
    ChangedRanges, Content, DfsPath, ErasedVersions, FileId, FileInfo, FileVersion, Generation,
    Inode, Name, PageId, Pages, RewriteInfo, TruncatedSince, VersionHistory,
};

/// Returns whether two paths, one of which is at this location, are in one directory and one shard.
pub(crate) fn is_beside(
    batch: &WriteBatch<'_>,
    location: &EntryLocation,
    one: &DfsPath,
    other: &DfsPath,
) -> bool {
    let mut names = one.name().into_iter().chain(other.name());
    one.parent() == other.parent()
        && names.all(|name| batch.ensure_owns(location.parent, &name).is_ok())
}

/// Replaces the entry `found` of a file under all its names, and logs `change` for each.
pub(crate) fn update(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: &StoredEntry,
    entry: &Entry,
    change: LoggedChange,
) -> Result<()> {
    if found.entry.is_linked() {
        let names = all_names(batch, location.parent, &location.name, &found.entry)?;
        return store(batch, caller, location, entry.for_names(names), &change);
    }
    let object = match change {
        LoggedChange::Attributes => changelog::objects::changed_file(Some(&found.entry), entry),
        _ => changelog::objects::replaced(caller, Some(&found.entry), entry),
    };
    let stamp = changelog::record_object(batch, caller, entry.id(), location, change, object);
    entries::set(batch, stamp, location, Some(found), Some(entry))
}

/// Stores a change of a file's old versions, which no listing shows, under all its names. `raw` is the
/// stored entry with this key.
pub(crate) fn update_unlogged(
    batch: &mut WriteBatch<'_>,
    scope: Scope<'_>,
    key: Bytes,
    raw: &Bytes,
    entry: &Entry,
) -> Result<()> {
    if !entry.is_linked() {
        return entries::replace_unlogged(batch, scope, key, raw, entry);
    }
    let dir = keys::inode_of(&key)?;
    for (name, entry) in entry.for_names(all_names(batch, dir, &keys::name_of(&key)?, entry)?) {
        let key = keys::entry(dir, &name);
        if let Some(raw) = batch.get(&key)? {
            entries::replace_unlogged(batch, scope, key, &raw, &entry)?;
        }
    }
    Ok(())
}

/// Gives the file at a location a further name, which must be free.
pub(crate) fn add_name(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
    name: Name,
) -> Result<()> {
    let mut names = all_names(batch, location.parent, &location.name, entry)?;
    names.push(name);
    set_names(batch, caller, location, entry, names)
}

/// Updates the other names of an entry that was renamed to a location in its directory.
pub(crate) fn after_rename(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
) -> Result<()> {
    if !entry.is_linked() {
        return Ok(());
    }
    let names = all_names(batch, location.parent, &location.name, entry)?;
    set_names(batch, caller, location, entry, names)
}

/// Updates the other names of an entry that has lost the one at a location. Returns whether it has
/// any. If so, it must not go to the trash.
pub(crate) fn after_removal(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
) -> Result<bool> {
    let names = entry.other_names(batch, location.parent)?;
    let Some(next) = names.first() else {
        return Ok(false);
    };
    ranges::follow(batch, entry, &location.sibling(next.clone()))?;
    set_names(batch, caller, location, entry, names)?;
    Ok(true)
}

/// Gives one of several names of the file `found` to a new file that has inherited its attributes.
pub(crate) fn replace_name(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: &StoredEntry,
    mut file: FileInfo,
) -> StepResult<()> {
    file.attrs.created = caller.wall;
    file.rewritten = None;
    let shared = found.entry.file().and_then(|old| old.attrs.xattrs);
    if let Some(id) = shared.filter(|_| shared == file.attrs.xattrs) {
        file.attrs.xattrs = Some(blobs::add(batch, blobs::get(batch, id)?)?);
    }
    let entry = Entry::File {
        inode: Inode(file.attrs.id.0),
        old_versions: 0,
        file,
    };
    let entries = entry.for_names(vec![location.name.clone()]);
    store(batch, caller, location, entries, &LoggedChange::Attributes)?;
    after_removal(batch, caller, location, &found.entry)?;
    Ok(())
}

/// Leaves the file at a location with only that name, and returns its entry. The other names become
/// those of a copy. Delete markers, version ids and Object Lock all belong to one name.
pub(crate) fn separate(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: StoredEntry,
) -> StepResult<StoredEntry> {
    let Some(file) = found.entry.file().filter(|file| file.links() > 1) else {
        return Ok(found);
    };
    let others = found.entry.other_names(batch, location.parent)?;
    let mut entries = copy_of(batch, file)?.for_names(others);
    let alone = found.entry.without_links();
    entries.push((location.name.clone(), alone.clone()));
    store(batch, caller, location, entries, &LoggedChange::Attributes)?;
    ranges::follow(batch, &alone, location)?;
    Ok(StoredEntry::of(alone))
}

/// Like [`separate`], for a name that is about to be removed. That name gets the copy, so the others
/// keep the file's id, versions and advisory locks.
pub(crate) fn separate_for_removal(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
) -> StepResult<()> {
    if let Some(file) = entry.file() {
        let copy = copy_of(batch, file)?.for_names(vec![location.name.clone()]);
        store(batch, caller, location, copy, &LoggedChange::Attributes)?;
        after_removal(batch, caller, location, entry)?;
    }
    Ok(())
}

fn all_names(batch: &WriteBatch<'_>, dir: Inode, name: &Name, entry: &Entry) -> Result<Vec<Name>> {
    let mut names = entry.other_names(batch, dir)?;
    names.push(name.clone());
    Ok(names)
}

/// Stores a file under these names, with a new ctime.
fn set_names(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    beside: &EntryLocation,
    entry: &Entry,
    names: Vec<Name>,
) -> Result<()> {
    let mut entry = entry.clone();
    if let Entry::File { file, .. } = &mut entry {
        file.attrs.ctime = caller.wall;
        file.attr_changes = file.attr_changes.saturating_add(1);
    }
    let entries = entry.for_names(names);
    store(batch, caller, beside, entries, &LoggedChange::Attributes)
}

/// Stores entries in the directory of a location. Logs `change` for the names that keep their file.
fn store(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    beside: &EntryLocation,
    entries: Vec<(Name, Entry)>,
    change: &LoggedChange,
) -> Result<()> {
    for (name, entry) in entries {
        let location = beside.sibling(name);
        let old = resolve::find(batch, location.parent, &location.name)?;
        let change = match &old {
            Some(old) if old.entry == entry => continue,
            Some(old) if old.entry.id() == entry.id() => change.clone(),
            _ => LoggedChange::Created(entry.kind()),
        };
        let old_entry = old.as_ref().map(|it| &it.entry);
        let object = match change {
            LoggedChange::Attributes => changelog::objects::changed_file(old_entry, &entry),
            _ => changelog::objects::replaced(caller, old_entry, &entry),
        };
        let stamp = changelog::record_object(batch, caller, entry.id(), &location, change, object);
        entries::set(batch, stamp, &location, old.as_ref(), Some(&entry))?;
    }
    Ok(())
}

/// Returns a new file with the attributes and chunks of a version, and stores its records.
fn copy_of(batch: &mut WriteBatch<'_>, source: &FileInfo) -> StepResult<Entry> {
    let inode = batch.next_inode()?;
    let mut file = source.clone();
    file.attrs.id = FileId(inode.0);
    file.version = FileVersion(1);
    let fields = &mut file.attrs.extensions;
    fields.take::<ChangedRanges>();
    fields.take::<ErasedVersions>();
    fields.take::<Generation>();
    fields.take::<TruncatedSince>();
    fields.take::<RewriteInfo>();
    fields.take::<VersionBytes>();
    fields.take::<VersionHistory>();
    if let Some(id) = &mut file.attrs.xattrs {
        *id = blobs::add(batch, blobs::get(batch, *id)?)?;
    }
    match &mut file.content {
        Content::Empty | Content::Special(_) | Content::DeleteMarker => {}
        Content::Inline(id) => *id = blobs::add(batch, blobs::get(batch, *id)?)?,
        Content::Paged(paged) => {
            let mut list = pages::list(batch, paged)?;
            for listed in &mut list {
                let page = pages::get(batch, listed.id)?;
                listed.id = PageId(batch.next_id()?);
                pages::put(batch, listed.id, &page);
            }
            match paged {
                Pages::One(page) => *page = list[0],
                Pages::Index { id, .. } => {
                    *id = blobs::add(batch, encode(&PageIndex { pages: list }))?;
                }
            }
        }
    }
    Ok(Entry::File {
        inode,
        old_versions: 0,
        file,
    })
}
