//! Pure: pages of extents, and their references to chunks.
//!
//! A page has one reference for each distinct chunk in it. The references are derived from the page
//! by [`references`], and are written and removed together with it.

use crate::schema::keys;
use crate::schema::records::{Page, PageIndex, Reference, decode, encode};
use crate::schema::reject::corrupt_record;
use crate::state::checksum;
use crate::state::content::blobs;
use crate::state::write_batch::WriteBatch;
use dfs_core::error::Result;
use dfs_core::limits::{INLINE_BYTES_MAX, PAGE_EXTENTS_MAX};
use dfs_core::types::{BlobId, ChunkId, Extent, PageId, PageRef, Pages, Uid};
use dfs_store::KeyspaceRead;
use std::collections::BTreeMap;

/// Reads a page that must exist.
pub(crate) fn get(view: &dyn KeyspaceRead, id: PageId) -> Result<Page> {
    let page = view.get(&keys::page(id))?;
    decode(&page.ok_or_else(|| corrupt_record(format!("page {id} is missing")))?)
}

/// Returns the pages of a content, in order.
pub(crate) fn list(view: &dyn KeyspaceRead, pages: &Pages) -> Result<Vec<PageRef>> {
    match pages {
        Pages::One(page) => Ok(vec![*page]),
        Pages::Index { id, .. } => Ok(decode::<PageIndex>(&blobs::get(view, *id)?)?.pages),
    }
}

/// Returns the blob that holds a content's index, if it has one.
pub(crate) fn index_of(pages: &Pages) -> Option<BlobId> {
    match pages {
        Pages::One(_) => None,
        Pages::Index { id, .. } => Some(*id),
    }
}

/// Returns the number of inline bytes in these extents.
pub(crate) fn inline_bytes(extents: &[(Extent, Uid)]) -> u64 {
    let lengths = extents.iter().map(|(extent, _)| match extent {
        Extent::Inline(data) => data.len() as u64,
        Extent::Hole(_) | Extent::Chunk(_) => 0,
    });
    lengths.sum()
}

/// Returns whether a page keeps the limits of [`Page`] and has only valid extents.
pub(crate) fn is_valid(page: &Page) -> bool {
    (1..=PAGE_EXTENTS_MAX).contains(&page.extents.len())
        && page.extents.iter().all(|(extent, _)| extent.is_valid())
        && inline_bytes(&page.extents) <= INLINE_BYTES_MAX
}

/// Returns a page's entry in an index.
pub(crate) fn describe(id: PageId, page: &Page) -> PageRef {
    let mut totals = PageRef {
        id,
        bytes: 0,
        hole_bytes: 0,
        extents: 0,
        chunks: 0,
    };
    for (extent, _) in &page.extents {
        totals.bytes = totals.bytes.saturating_add(extent.bytes());
        totals.extents = totals.extents.saturating_add(1);
        match extent {
            Extent::Hole(bytes) => totals.hole_bytes = totals.hole_bytes.saturating_add(*bytes),
            Extent::Chunk(_) => totals.chunks = totals.chunks.saturating_add(1),
            Extent::Inline(_) => {}
        }
    }
    totals
}

/// Returns the totals over the pages that the index `id` lists.
pub(crate) fn describe_index(id: BlobId, pages: &[PageRef]) -> Pages {
    let holes = pages.iter().map(|page| page.hole_bytes);
    Pages::Index {
        id,
        hole_bytes: holes.fold(0, u64::saturating_add),
        chunks: pages.iter().map(|page| u64::from(page.chunks)).sum(),
    }
}

/// Returns the references that a page has. A chunk is known to the first user who wrote all of it.
pub(crate) fn references(page: &Page) -> BTreeMap<ChunkId, Reference> {
    let mut references = BTreeMap::new();
    for (extent, user) in &page.extents {
        if let Some(range) = extent.chunk() {
            let reference = references.entry(range.chunk).or_insert(Reference {
                len: range.chunk_len,
                known_to: None,
            });
            reference.known_to = reference.known_to.or(range.is_entire().then_some(*user));
        }
    }
    references
}

/// Stores a page and its references under an unused id.
pub(crate) fn put(batch: &mut WriteBatch<'_>, id: PageId, page: &Page) {
    for (chunk, reference) in references(page) {
        let key = keys::reference(&chunk, id);
        batch.replace_content(key, None, Some(encode(&reference)));
    }
    batch.replace_content(keys::page(id), None, Some(encode(page)));
}

/// Changes a page in place, and writes only the references that differ. Only for the page of an
/// upload, which has no readers.
pub(crate) fn rewrite(batch: &mut WriteBatch<'_>, id: PageId, page: &Page) -> Result<()> {
    let mut unused = references(&get(batch, id)?);
    for (chunk, reference) in references(page) {
        if unused.remove(&chunk).as_ref() != Some(&reference) {
            checksum::set_content(batch, keys::reference(&chunk, id), Some(encode(&reference)))?;
        }
    }
    for chunk in unused.keys() {
        checksum::set_content(batch, keys::reference(chunk, id), None)?;
    }
    checksum::set_content(batch, keys::page(id), Some(encode(page)))
}

/// Removes a page and its references. Returns the number of records removed.
pub(crate) fn remove(batch: &mut WriteBatch<'_>, id: PageId) -> Result<u64> {
    let references = references(&get(batch, id)?);
    for chunk in references.keys() {
        checksum::set_content(batch, keys::reference(chunk, id), None)?;
    }
    checksum::set_content(batch, keys::page(id), None)?;
    Ok(references.len() as u64 + 1)
}
