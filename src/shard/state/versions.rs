//! Pure: the old versions of a file, their retention, and the records that versions share.
//!
//! 1. Old versions are numbered consecutively up to the current one, and dropped oldest first.
//! 2. A version shares records only with its predecessor: pages that an edit did not touch, and
//!    extended attributes that did not change. Inline content and indexes are never shared.
//!
//! So a record is named by a run of consecutive versions. The newest of them *owns* it, and a
//! comparison with the next version shows what a version owns. No reference counts are needed.

use crate::schema::keys;
use crate::schema::records::{OldVersion, Released, decode, encode};
use crate::schema::reject::corrupt_record;
use crate::state::write_batch::WriteBatch;
use crate::state::{blobs, checksum, pages, released};
use dfs_core::error::Result;
use dfs_core::types::{
    Attrs, BlobId, Content, FileInfo, FileVersion, Inode, PageId, PageRef, Pages, Settings,
    ShardTime,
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
    let end = current.version.0;
    (end.saturating_sub(old_versions.into())..end).map(FileVersion)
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
    checksum::replace_content(batch, key, None, Some(encode(old)));
}

/// Returns whether the oldest of a file's `old_versions` is past retention at `time`.
pub(crate) fn is_expired(
    oldest: &OldVersion,
    old_versions: u32,
    settings: &Settings,
    time: ShardTime,
) -> bool {
    if oldest.unseen && old_versions == 1 {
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
    (old_versions, current): (u32, &FileInfo),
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
        drop_oldest(batch, inode, &oldest.file, current)?;
        dropped += 1;
    }
    Ok(dropped)
}

/// Drops all versions of a file. The caller removes its entry.
pub(crate) fn drop_file(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    old_versions: u32,
    current: &FileInfo,
) -> Result<()> {
    for number in numbers(old_versions, current) {
        let oldest = old(batch, inode, number)?;
        drop_oldest(batch, inode, &oldest.file, current)?;
    }
    release(batch, inode, current, None)
}

fn drop_oldest(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    oldest: &FileInfo,
    current: &FileInfo,
) -> Result<()> {
    match oldest.version.next() {
        next if next == current.version => release(batch, inode, oldest, Some(current))?,
        next => {
            let next = old(batch, inode, next)?;
            release(batch, inode, oldest, Some(&next.file))?;
        }
    }
    checksum::set_content(batch, keys::version(inode, oldest.version), None)
}

/// Gives up the records that a version owns. Its blobs go at once, because a reader gets them when
/// it resolves the version. Its pages and index are read later, so they are released.
fn release(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    file: &FileInfo,
    next: Option<&FileInfo>,
) -> Result<()> {
    let owned = owned(file, next, |paged| pages::list(batch, paged))?;
    for blob in owned.blobs {
        blobs::remove(batch, blob)?;
    }
    let row = Released {
        of: Some((inode, file.version)),
        index: owned.index,
        pages: owned.pages,
    };
    released::add(batch, &row);
    Ok(())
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
    let previous = FileVersion(before.version.0.saturating_sub(1));
    match find(batch, inode, previous)? {
        Some(previous) if previous.file.attrs.xattrs == Some(replaced) => Ok(()),
        _ => blobs::remove(batch, replaced),
    }
}
