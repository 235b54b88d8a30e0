//! Pure: reads drafts from a write batch, and stores them as blobs, pages and indexes.

use crate::schema::records::{Page, PageIndex, Released, Upload, encode};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::content::draft::edit::{Draft, Packing, PageSource, Part};
use crate::state::content::{blobs, pages, released};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::work_limits::bytes_as_extents;
use dfs_core::error::Reason;
use dfs_core::limits::INLINE_BYTES_MAX;
use dfs_core::types::{Content, Extent, FileInfo, PageId, PageRef, Pages};
use dfs_proto::Edit;
use std::collections::HashSet;

/// This many entries of an index cost about as much to rewrite as one extent with its reference.
const INDEX_ENTRIES_PER_EXTENT: usize = 16;
/// An edit passes over this many pages or open extents for one unit of the work budget.
const ITEMS_SEARCHED_PER_UNIT: usize = 4;

impl PageSource for WriteBatch<'_> {
    fn open(&mut self, id: PageId) -> StepResult<Page> {
        let page = pages::get(self, id)?;
        let inline = bytes_as_extents(pages::inline_bytes(&page.extents));
        self.charge_extents(page.extents.len().max(inline))?;
        Ok(page)
    }
}

impl Packing {
    /// Returns the packing for edits of `file`. A program that overwrites the middle of a file through
    /// a mount is likely to do so again.
    pub fn of_edits(caller: &Caller<'_>, file: Option<&FileInfo>, edits: &[Edit]) -> Packing {
        let size = file.map_or(0, |file| file.size);
        let is_within = |edit: &Edit| match edit {
            Edit::Write { offset, data } => {
                let lengths = data.extents.iter().map(Extent::bytes);
                data.staged.is_none() && lengths.fold(*offset, u64::saturating_add) < size
            }
            Edit::Append(_) | Edit::Truncate(_) => false,
        };
        if caller.posix.is_some() && edits.iter().any(is_within) {
            Packing::Small
        } else {
            Packing::Amortized
        }
    }
}

/// Returns the content of a regular file. Its records stay with that version.
pub(crate) fn of_file(batch: &mut WriteBatch<'_>, file: &FileInfo) -> StepResult<Draft> {
    match &file.content {
        Content::Empty => Ok(Draft::default()),
        Content::Inline(id) => {
            batch.charge_extents(bytes_as_extents(file.size))?;
            let extent = Extent::Inline(blobs::get(batch, *id)?);
            Draft::opened(vec![(extent, file.author)])
        }
        Content::Paged(paged) => Ok(Draft::stored(&list(batch, paged)?)),
        Content::Special(_) | Content::DeleteMarker => {
            reject(Reason::NotRegularFile { kind: file.kind() })
        }
    }
}

/// Charges the search for the pages that one edit touches.
pub(crate) fn charge_edit(batch: &mut WriteBatch<'_>, draft: &Draft) -> StepResult<()> {
    batch.charge((draft.items() / ITEMS_SEARCHED_PER_UNIT) as u64)?;
    batch.charge_extents(draft.parts() / INDEX_ENTRIES_PER_EXTENT.pow(2))
}

fn list(batch: &mut WriteBatch<'_>, paged: &Pages) -> StepResult<Vec<PageRef>> {
    let list = pages::list(batch, paged)?;
    batch.charge_extents(list.len() / INDEX_ENTRIES_PER_EXTENT)?;
    Ok(list)
}

/// Stores one draft, and accounts for the pages of the uploads that went into it. No reader has seen
/// those pages, so each is kept as it is, changed in place, or released without a delay.
#[derive(Debug, Default)]
#[must_use = "the pages of the uploads would leak"]
pub(crate) struct ContentWriter {
    upload_pages: Vec<PageId>,
}

impl ContentWriter {
    /// Takes over the records of an upload and returns its content. The caller replaces or removes
    /// the upload's row.
    pub fn take(&mut self, batch: &mut WriteBatch<'_>, upload: &Upload) -> StepResult<Draft> {
        let stored = self.take_unopened(batch, upload)?;
        match &upload.pages {
            // An open page can merge with its neighbours. Otherwise each small upload that is
            // appended to a file would lengthen the file's index.
            Some(Pages::One(page)) => Draft::opened(batch.open(page.id)?.extents),
            Some(Pages::Index { .. }) | None => Ok(stored),
        }
    }

    /// Like [`take`](Self::take), but reads no page.
    pub fn take_unopened(
        &mut self,
        batch: &mut WriteBatch<'_>,
        upload: &Upload,
    ) -> StepResult<Draft> {
        let Some(paged) = &upload.pages else {
            return Ok(Draft::default());
        };
        let list = list(batch, paged)?;
        self.upload_pages.extend(list.iter().map(|page| page.id));
        if let Some(index) = pages::index_of(paged) {
            blobs::remove(batch, index)?;
        }
        Ok(Draft::stored(&list))
    }

    /// Stores a draft as the content of a file version.
    pub fn store_content(
        self,
        batch: &mut WriteBatch<'_>,
        draft: Draft,
        packing: Packing,
    ) -> StepResult<Content> {
        match draft.inline(batch, INLINE_BYTES_MAX)? {
            Some(bytes) if !bytes.is_empty() => {
                self.discard(batch);
                Ok(Content::Inline(blobs::add(batch, bytes)?))
            }
            _ => {
                let pages = self.store_pages(batch, draft, packing)?;
                Ok(pages.map_or(Content::Empty, Content::Paged))
            }
        }
    }

    /// Stores a draft as pages; `None` if it is empty.
    pub fn store_pages(
        mut self,
        batch: &mut WriteBatch<'_>,
        draft: Draft,
        packing: Packing,
    ) -> StepResult<Option<Pages>> {
        let parts = draft.pack(batch, packing)?;
        if !self.upload_pages.is_empty() {
            let kept = parts.iter().filter_map(|part| match part {
                Part::Stored(page) => Some(page.id),
                Part::Open(_) => None,
            });
            let kept: HashSet<PageId> = kept.collect();
            self.upload_pages.retain(|id| !kept.contains(id));
            self.upload_pages.reverse();
        }
        let mut list = Vec::with_capacity(parts.len());
        for part in parts {
            list.push(match part {
                Part::Stored(page) => page,
                Part::Open(extents) => self.store_page(batch, &Page { extents })?,
            });
        }
        self.discard(batch);
        if list.len() < 2 {
            return Ok(list.pop().map(Pages::One));
        }
        let index = PageIndex { pages: list };
        let id = blobs::add(batch, encode(&index))?;
        Ok(Some(pages::describe_index(id, &index.pages)))
    }

    /// Releases the pages that were taken and not used.
    pub fn discard(self, batch: &mut WriteBatch<'_>) {
        let row = Released {
            of: None,
            index: None,
            pages: self.upload_pages,
        };
        released::add(batch, &row);
    }

    /// Stores a page in place of the first unused page of an upload, which normally has most of its
    /// references already, or else under a new id.
    fn store_page(&mut self, batch: &mut WriteBatch<'_>, page: &Page) -> StepResult<PageRef> {
        batch.charge(page.extents.len() as u64)?;
        if let Some(id) = self.upload_pages.pop() {
            pages::rewrite(batch, id, page)?;
            return Ok(pages::describe(id, page));
        }
        let id = PageId(batch.next_id()?);
        pages::put(batch, id, page);
        Ok(pages::describe(id, page))
    }
}
