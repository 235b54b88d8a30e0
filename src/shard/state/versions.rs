//! Pure: the old versions of a file, their retention, and the records that versions share.
//!
//! 1. Old versions are numbered consecutively up to the current one, except for the numbers that
//!    the current one lists as [`ErasedVersions`]. Retention drops them oldest first.
//! 2. A version shares records only with its predecessor: pages that an edit did not touch, and
//!    extended attributes that did not change. Inline content and indexes are never shared.
//! 3. No number is given to two versions of a file, not even after the current one was erased.
//! 4. A version with the number N + 1 was made from version N. Erasing the current version skips a
//!    number, so that a client which appends without a condition can tell what it has appended to.
//!
//! So a record is named by a run of consecutive versions. The newest of them *owns* it, and a
//! comparison with the next version shows what a version owns. No reference counts are needed.

use crate::schema::keys;
use crate::schema::records::{OldVersion, Released, decode, encode};
use crate::schema::reject::corrupt_record;
use crate::schema::usage::{VersionBytes, counted_bytes};
use crate::state::checksum;
use crate::state::content::pages;
use crate::state::snapshots::retained;
use crate::state::write_batch::WriteBatch;
use dfs_core::error::Result;
use dfs_core::types::{
    Attrs, BlobId, Content, ErasedVersions, FileInfo, FileVersion, Inode, PageId, PageRef, Pages,
    Settings, ShardTime, VersionHistory,
};
use dfs_store::KeyspaceRead;
use std::collections::HashSet;

/// The records that one version owns.
#[derive(Debug, Default)]
pub(crate) struct Owned {
    /// Its inline content and its extended attributes.
    pub blobs: Vec<BlobId>,
    pub index: Option<BlobId>,
    pub pages: Vec<PageId>,
}

/// Returns the records that `file` owns, given the next version. `list` reads a content's pages.
pub(crate) fn owned(
    file: &FileInfo,
    next: Option<&FileInfo>,
    mut list: impl FnMut(&Pages) -> Result<Vec<PageRef>>,
) -> Result<Owned> {
    let mut owned = Owned::default();
    let next_xattrs = next.and_then(|next| next.attrs.xattrs);
    let xattrs = file.attrs.xattrs.filter(|id| Some(*id) != next_xattrs);
    owned.blobs.extend(xattrs);
    match &file.content {
        Content::Inline(id) => owned.blobs.push(*id),
        Content::Paged(paged) => {
            let next_pages = next.and_then(|next| next.content.pages());
            let next_pages = next_pages.map(&mut list).transpose()?.unwrap_or_default();
            let passed_on: HashSet<PageId> = next_pages.iter().map(|page| page.id).collect();
            let all = list(paged)?.into_iter().map(|page| page.id);
            owned.pages = all.filter(|id| !passed_on.contains(id)).collect();
            owned.index = pages::index_of(paged);
        }
        Content::Empty | Content::Special(_) | Content::DeleteMarker => {}
    }
    Ok(owned)
}

/// Returns the numbers of a file's old versions, oldest first.
pub(crate) fn numbers(
    old_versions: u32,
    current: &FileInfo,
) -> impl DoubleEndedIterator<Item = FileVersion> + use<> {
    let mut runs = Vec::new();
    let mut left = u64::from(old_versions);
    let mut end = current.version.0;
    for (gap_start, gap_end) in gaps(current).into_iter().rev() {
        if gap_start < end {
            let count = end.saturating_sub(gap_end).min(left);
            runs.push(end - count..end);
            left -= count;
            end = gap_start;
        }
    }
    let oldest = end.saturating_sub(left)..end;
    let newer = runs.into_iter().rev().flatten();
    oldest.chain(newer).map(FileVersion)
}

/// Returns the number that follows one of a file's versions. For the current version, that is the
/// number of the next write (rule 3).
pub(crate) fn number_after(number: FileVersion, current: &FileInfo) -> FileVersion {
    let next = number.next();
    let gap = gaps(current).into_iter().find(|gap| gap.0 == next.0);
    gap.map_or(next, |(_, end)| next.max(FileVersion(end)))
}

fn gaps(current: &FileInfo) -> Vec<(u64, u64)> {
    let ErasedVersions(gaps) = current.attrs.extensions.get().unwrap_or_default();
    gaps
}

/// Lists in a version the gaps between `numbers`: those of all kept versions, then the next one.
pub(crate) fn set_gaps(current: &mut FileInfo, numbers: &[FileVersion]) {
    let between = numbers.windows(2).map(|pair| (pair[0].0 + 1, pair[1].0));
    let gaps = between.filter(|(start, end)| start < end).collect();
    (current.attrs.extensions).set_or_remove(&ErasedVersions(gaps));
}

/// Moves the list of gaps from a version to the `new` one that supersedes it.
pub(crate) fn pass_on_gaps(old_versions: u32, old: &mut FileInfo, new: &mut FileInfo) {
    if old.attrs.extensions.contains::<ErasedVersions>() {
        let kept = numbers(old_versions, old).chain([old.version, new.version]);
        set_gaps(new, &kept.collect::<Vec<_>>());
        old.attrs.extensions.take::<ErasedVersions>();
    }
}

/// Erases one version of a file that has old ones. Returns the version that is current then, which
/// the caller stores in the file's entry, with one old version less.
pub(crate) fn erase(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    old_versions: u32,
    current: &FileInfo,
    erased: &FileInfo,
) -> Result<FileInfo> {
    let mut kept = Vec::from_iter(numbers(old_versions, current).chain([current.version]));
    kept.retain(|number| *number != erased.version);
    let read = |number: &FileVersion| {
        if *number == current.version {
            Ok(current.clone())
        } else {
            old(batch, inode, *number).map(|old| old.file)
        }
    };
    let (older, newer) = kept.split_at(kept.partition_point(|number| *number < erased.version));
    let previous = older.last().map(read).transpose()?;
    let next = newer.first().map(read).transpose()?;

    let list = |paged: &Pages| pages::list(batch, paged);
    let mut alone = owned(erased, next.as_ref(), list)?;
    let since_previous = owned(erased, previous.as_ref(), list)?;
    let new_pages: HashSet<PageId> = since_previous.pages.into_iter().collect();
    alone.blobs.retain(|id| since_previous.blobs.contains(id));
    let passes_on_pages = alone.pages.iter().any(|id| !new_pages.contains(id));
    alone.pages.retain(|id| new_pages.contains(id));
    let mut until = batch.header().time;
    let mut sums = current
        .attrs
        .extensions
        .get::<VersionBytes>()
        .unwrap_or_default();
    if erased.version != current.version {
        let row = old(batch, inode, erased.version)?;
        sums.subtract(&row);
        if batch.newest_snapshot() > 0 {
            until = row.superseded;
        }
        if let Some(heir) = &previous {
            pass_on(batch, inode, &row, heir.version, passes_on_pages, &mut sums)?;
        }
    } else if let Some(reinstated) = &previous {
        sums.subtract(&old(batch, inode, reinstated.version)?);
    }
    release_owned(batch, inode, erased, current, alone, until)?;

    let mut left = match (next, previous) {
        (Some(_), _) => current.clone(),
        (None, Some(previous)) => previous,
        (None, None) => return Err(corrupt_record(format!("file {inode} has no old version"))),
    };
    // The row of the erased version goes, or that of the version that is current again.
    let row = keys::version(inode, erased.version.min(left.version));
    checksum::set_content(batch, row, None)?;
    let mut next_write = number_after(current.version, current);
    if erased.version.next() == next_write {
        // Rule 4.
        next_write = next_write.next();
    }
    kept.push(next_write);
    set_gaps(&mut left, &kept);
    if let Some(mut history) = current.attrs.extensions.get::<VersionHistory>() {
        history.null.take_if(|null| *null == erased.version);
        left.attrs.extensions.set(&history);
    }
    if current.attrs.extensions.contains::<VersionBytes>() {
        left.attrs.extensions.set(&sums);
    }
    Ok(left)
}

/// Updates the predecessor of an old version that is erased. It may have shared the displaced bytes,
/// and then holds them alone. If it inherits pages, it also takes the time until which they were
/// visible. Otherwise it would later drop them although a snapshot shows them.
fn pass_on(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    erased: &OldVersion,
    heir: FileVersion,
    inherits_pages: bool,
    sums: &mut VersionBytes,
) -> Result<()> {
    let mut row = old(batch, inode, heir)?;
    if inherits_pages && batch.newest_snapshot() > 0 {
        row.superseded = row.superseded.max(erased.superseded);
    }
    sums.subtract(&row);
    let bytes = row.displaced.bytes.saturating_add(erased.displaced.bytes);
    row.displaced.bytes = bytes.min(counted_bytes(&row.file));
    sums.add(&row);
    checksum::set_content(batch, keys::version(inode, heir), Some(encode(&row)))
}

/// Returns the displaced bytes of a file's old versions. Reads them all, unless it has the sums.
pub(crate) fn version_bytes(
    view: &dyn KeyspaceRead,
    inode: Inode,
    old_versions: u32,
    current: &FileInfo,
) -> Result<VersionBytes> {
    if let Some(sums) = current.attrs.extensions.get() {
        return Ok(sums);
    }
    let mut sums = VersionBytes::default();
    for number in numbers(old_versions, current) {
        sums.add(&old(view, inode, number)?);
    }
    Ok(sums)
}

/// Changes the attributes of an old version.
pub(crate) fn replace_old(batch: &mut WriteBatch<'_>, inode: Inode, file: FileInfo) -> Result<()> {
    let key = keys::version(inode, file.version);
    let before = old(batch, inode, file.version)?;
    checksum::set_content(batch, key, Some(encode(&OldVersion { file, ..before })))
}

/// Reads an old version, if it is kept.
pub(crate) fn find(
    view: &dyn KeyspaceRead,
    inode: Inode,
    version: FileVersion,
) -> Result<Option<OldVersion>> {
    let row = view.get(&keys::version(inode, version))?;
    row.map(|row| decode(&row)).transpose()
}

/// Reads an old version that must exist.
pub(crate) fn old(
    view: &dyn KeyspaceRead,
    inode: Inode,
    version: FileVersion,
) -> Result<OldVersion> {
    let missing = || corrupt_record(format!("version {version} of file {inode} is missing"));
    find(view, inode, version)?.ok_or_else(missing)
}

/// Stores an old version. The caller counts it in the file's entry.
pub(crate) fn put_old(batch: &mut WriteBatch<'_>, inode: Inode, old: &OldVersion) {
    let key = keys::version(inode, old.file.version);
    batch.replace_content(key, None, Some(encode(old)));
}

/// Returns whether the oldest of a file's `old_versions` is past retention at `time`. In a versioned
/// tree it never is.
pub(crate) fn is_expired(
    oldest: &OldVersion,
    old_versions: u32,
    settings: &Settings,
    time: ShardTime,
) -> bool {
    if settings.versioning.is_some() || oldest.unseen && old_versions == 1 {
        return false;
    }
    let is_young = time < oldest.superseded.plus_ms(settings.keep_for_ms);
    old_versions > settings.versions_max || (old_versions > settings.keep_versions && !is_young)
}

/// Drops at most `limit` old versions that are past retention. Returns how many it dropped, which
/// the caller subtracts in the file's entry.
pub(crate) fn drop_expired(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    old_versions: u32,
    current: &FileInfo,
    settings: &Settings,
    limit: u32,
) -> Result<u32> {
    let mut dropped = 0;
    for number in numbers(old_versions, current).take(limit as usize) {
        let left = old_versions - dropped;
        if left <= settings.keep_versions.min(settings.versions_max) {
            break;
        }
        let oldest = old(batch, inode, number)?;
        if !is_expired(&oldest, left, settings, batch.header().time) {
            break;
        }
        drop_oldest(batch, inode, &oldest, current)?;
        dropped += 1;
    }
    Ok(dropped)
}

/// Drops a file's old versions, oldest first, until the slice of work is used. Returns how many it
/// dropped: at least one, if there is any.
pub(crate) fn drop_old(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    old_versions: u32,
    current: &FileInfo,
) -> Result<u32> {
    let mut dropped = 0;
    for number in numbers(old_versions, current) {
        let oldest = old(batch, inode, number)?;
        drop_oldest(batch, inode, &oldest, current)?;
        dropped += 1;
        if batch.is_slice_used() {
            break;
        }
    }
    Ok(dropped)
}

/// Drops the only version that a file has left, and that was visible until `removed`. The caller
/// removes its entry.
pub(crate) fn drop_current(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    current: &FileInfo,
    removed: ShardTime,
) -> Result<()> {
    let owned = owned(current, None, |paged| pages::list(batch, paged))?;
    release_owned(batch, inode, current, current, owned, removed)
}

fn drop_oldest(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    row: &OldVersion,
    current: &FileInfo,
) -> Result<()> {
    let oldest = &row.file;
    let number = number_after(oldest.version, current);
    let next = (number != current.version).then(|| old(batch, inode, number));
    let next = next.transpose()?;
    let next = next.as_ref().map_or(current, |next| &next.file);
    let owned = owned(oldest, Some(next), |paged| pages::list(batch, paged))?;
    release_owned(batch, inode, oldest, current, owned, row.superseded)?;
    checksum::set_content(batch, keys::version(inode, oldest.version), None)
}

/// Gives up the records that the version `file` owns, which was visible until `until`. Those that a
/// snapshot needs are retained. The other blobs are dropped at once, because a reader gets them when
/// it resolves the version. The other pages and the index are read later, so they are released.
fn release_owned(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    file: &FileInfo,
    current: &FileInfo,
    owned: Owned,
    until: ShardTime,
) -> Result<()> {
    debug_assert!(
        batch.may_drop(file),
        "versioning invariant 3: a locked version of file {inode} is dropped"
    );
    for blob in owned.blobs {
        if file.attrs.xattrs == Some(blob) {
            retained::give_up_xattrs(batch, blob)?;
        } else {
            retained::give_up_inline(batch, blob, until)?;
        }
    }
    // Any earlier version may have named the pages, even an erased one that is still being read.
    let next = number_after(file.version, current);
    let row = Released {
        of: Some((inode, FileVersion(next.0.saturating_sub(1)))),
        index: owned.index,
        pages: owned.pages,
    };
    retained::give_up_pages(batch, row, until)
}

/// Drops the extended attributes that a file's current version had `before` they were changed,
/// unless the previous version has them too.
pub(crate) fn drop_replaced_xattrs(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    before: &FileInfo,
    after: &Attrs,
) -> Result<()> {
    let Some(replaced) = before.attrs.xattrs.filter(|id| Some(*id) != after.xattrs) else {
        return Ok(());
    };
    let previous = numbers(1, before).next().unwrap_or_default();
    match find(batch, inode, previous)? {
        Some(previous) if previous.file.attrs.xattrs == Some(replaced) => Ok(()),
        _ => retained::give_up_xattrs(batch, replaced),
    }
}
