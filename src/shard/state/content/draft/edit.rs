//! Pure: edits a sequence of extents that is stored in pages, and cuts the result into pages again.
//!
//! # Appends
//! If every append rewrote the last page, it would rewrite 128 extents and their references on
//! average. If every append added a page, the index would grow without bound. So the last pages
//! merge like the digits of a binary counter: new extents absorb the page before them while that
//! page is no larger and both fit in one. An extent is then rewritten at most log2(256) = 8 times,
//! and at most 8 trailing pages are not full.

use crate::schema::records::Page;
use crate::schema::reject::{StepResult, reject};
use crate::state::content::pages::inline_bytes;
use bytes::Bytes;
use dfs_core::error::{Invalid, Reason};
use dfs_core::limits::{
    EMBEDDED_BYTES_MAX, FILE_BYTES_MAX, INDEX_PAGES_MAX, INLINE_BYTES_MAX, PAGE_EXTENTS_MAX,
};
use dfs_core::types::{ChunkHash, Extent, PageId, PageRef, Uid};

/// Pages of each side that [`Draft::equals`] reads at most: half a TiB in chunks of 16 MiB.
const COMPARED_PAGES_MAX: usize = 128;
/// Extents in a page of [`Packing::Small`]. With fewer, a reader would need too many requests.
const SMALL_PAGE_EXTENTS: usize = 64;
/// Such a page may also have one extent for this many pages of its file, because each edit rewrites
/// the index too. So the largest files have full pages.
const PAGES_PER_SMALL_PAGE_EXTENT: usize = 8;

/// Extents, each with the user who wrote it.
type Run = Vec<(Extent, Uid)>;

/// Reads the stored pages that a draft opens.
pub(crate) trait PageSource {
    /// Returns a page. A rejection ends the edit.
    fn open(&mut self, id: PageId) -> StepResult<Page>;
}

/// A content that is being edited. After a rejection it must be dropped.
///
/// 1. No two open parts are adjacent, and none is empty or has adjacent holes.
/// 2. The parts add up to `size`, which is at most `FILE_BYTES_MAX`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Draft {
    parts: Vec<Part>,
    size: u64,
}

/// Consecutive extents of a draft. In the result of [`Draft::pack`], each part is one page.
#[derive(Clone, Debug)]
pub(crate) enum Part {
    Stored(PageRef),
    Open(Run),
}

/// When new extents absorb the page before them, if both fit in one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packing {
    /// If it has no more extents. For pages of a file version, which must be copied to be changed.
    Amortized,
    /// Always. For pages of an upload, which are changed in place.
    Full,
    /// Like `Amortized`, with smaller pages. For random writes, each of which rewrites a page and all
    /// its references.
    Small,
}

impl Draft {
    /// Returns the content that consists of these stored pages.
    pub fn stored(pages: &[PageRef]) -> Draft {
        Draft {
            size: pages.iter().map(|page| page.bytes).sum(),
            parts: pages.iter().copied().map(Part::Stored).collect(),
        }
    }

    /// Returns the content that consists of these valid extents.
    pub fn opened(extents: Run) -> StepResult<Draft> {
        let mut draft = Draft::default();
        for (extent, user) in extents {
            draft.push(extent, user)?;
        }
        Ok(draft)
    }

    /// Validates the extents of a request, and returns the content that consists of them.
    pub fn requested(extents: &[Extent], user: Uid) -> StepResult<Draft> {
        let mut draft = Draft::default();
        let mut embedded = 0;
        for extent in extents {
            let is_valid = match extent {
                Extent::Hole(bytes) => *bytes > 0,
                Extent::Chunk(range) => {
                    range.is_valid() && range.chunk.redundancy.is_valid_for(range.chunk_len)
                }
                Extent::Inline(data) => {
                    embedded += extent.bytes();
                    !data.is_empty() && embedded <= EMBEDDED_BYTES_MAX
                }
            };
            if !is_valid {
                return reject(Reason::Invalid(Invalid::Extent));
            }
            match extent {
                Extent::Inline(data) => {
                    for piece in data.chunks(INLINE_BYTES_MAX as usize) {
                        draft.push(Extent::Inline(data.slice_ref(piece)), user)?;
                    }
                }
                Extent::Hole(_) | Extent::Chunk(_) => draft.push(extent.clone(), user)?,
            }
        }
        Ok(draft)
    }

    /// Returns the number of bytes, including holes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the number of stored pages and runs of open extents.
    pub fn parts(&self) -> usize {
        self.parts.len()
    }

    /// Returns the number of stored pages and open extents.
    pub fn items(&self) -> usize {
        let items = self.parts.iter().map(|part| match part {
            Part::Stored(_) => 1,
            Part::Open(run) => run.len(),
        });
        items.sum()
    }

    /// Adds a content at the end.
    pub fn append(&mut self, other: Draft) -> StepResult<()> {
        self.grow(other.size)?;
        for part in other.parts {
            match (self.parts.last_mut(), part) {
                (Some(Part::Open(run)), Part::Open(more)) => join(run, more),
                (_, part) => self.parts.push(part),
            }
        }
        Ok(())
    }

    /// Overwrites from `offset` on; a gap becomes a hole. Writing nothing changes nothing.
    pub fn write(
        &mut self,
        source: &mut impl PageSource,
        offset: u64,
        data: Draft,
    ) -> StepResult<()> {
        if data.size == 0 {
            return Ok(());
        }
        let tail = self.split_off(source, offset.saturating_add(data.size))?;
        self.resize(source, offset)?;
        self.append(data)?;
        self.append(tail)
    }

    /// Cuts the content to `size`, or extends it with a hole.
    pub fn resize(&mut self, source: &mut impl PageSource, size: u64) -> StepResult<()> {
        match size.checked_sub(self.size) {
            Some(0) => Ok(()),
            // The user of a hole is never read.
            Some(gap) => self.push(Extent::Hole(gap), Uid::default()),
            None => self.split_off(source, size).map(drop),
        }
    }

    /// Returns all bytes, if there are at most `bytes_max` and all are inline.
    pub fn inline(
        &self,
        source: &mut impl PageSource,
        bytes_max: u64,
    ) -> StepResult<Option<Bytes>> {
        let is_inline = |part: &Part| match part {
            Part::Stored(page) => page.chunks == 0 && page.hole_bytes == 0,
            Part::Open(run) => inline_bytes(run) == part.bytes(),
        };
        if self.size > bytes_max || !self.parts.iter().all(is_inline) {
            return Ok(None);
        }
        let pieces = self.extents(source)?.into_iter();
        let pieces = pieces.filter_map(|extent| match extent {
            Extent::Inline(data) => Some(data),
            Extent::Hole(_) | Extent::Chunk(_) => None,
        });
        Ok(Some(match &pieces.collect::<Vec<Bytes>>()[..] {
            [only] => only.clone(),
            pieces => pieces.concat().into(),
        }))
    }

    /// Returns the hash of the content if the shard can tell it: the content is embedded, or is one
    /// entire chunk in an open part.
    pub fn hash(&self, source: &mut impl PageSource) -> StepResult<Option<ChunkHash>> {
        if let [Part::Open(run)] = &self.parts[..]
            && let [(Extent::Chunk(range), _)] = &run[..]
        {
            return Ok(range.is_entire().then_some(range.chunk.hash));
        }
        let bytes = self.inline(source, EMBEDDED_BYTES_MAX)?;
        Ok(bytes.map(|bytes| ChunkHash::of(&bytes)))
    }

    /// Returns whether two contents have the same holes, inline bytes and ranges of chunks at the
    /// same offsets, however they are divided. Contents of many pages count as different.
    pub fn equals(&self, source: &mut impl PageSource, other: &Draft) -> StepResult<bool> {
        if self.size != other.size || self.parts().max(other.parts()) > COMPARED_PAGES_MAX {
            return Ok(false);
        }
        let mut ours = self.extents(source)?;
        let mut theirs = other.extents(source)?;
        // Compares from the end, and puts back the start of the longer extent.
        while let (Some(one), Some(other)) = (ours.pop(), theirs.pop()) {
            let common = one.bytes().min(other.bytes());
            let end = |extent: &Extent| extent.slice(extent.bytes() - common, extent.bytes());
            if end(&one).is_none() || end(&one) != end(&other) {
                return Ok(false);
            }
            ours.extend(one.slice(0, one.bytes() - common));
            theirs.extend(other.slice(0, other.bytes() - common));
        }
        Ok(true)
    }

    /// Cuts the open parts into pages. Returns all pages of the content.
    pub fn pack(self, source: &mut impl PageSource, packing: Packing) -> StepResult<Vec<Part>> {
        let both_open = |pair: &[Part]| matches!(pair, [Part::Open(_), Part::Open(_)]);
        debug_assert!(
            !self.parts.windows(2).any(both_open),
            "invariant 1: open parts are adjacent"
        );
        let capacity = match packing {
            Packing::Small => (self.parts.len() / PAGES_PER_SMALL_PAGE_EXTENT)
                .clamp(SMALL_PAGE_EXTENTS, PAGE_EXTENTS_MAX),
            Packing::Amortized | Packing::Full => PAGE_EXTENTS_MAX,
        };
        let mut pages = Vec::with_capacity(self.parts.len());
        let mut parts = self.parts.into_iter().peekable();
        while let Some(part) = parts.next() {
            match part {
                Part::Stored(_) => pages.push(part),
                Part::Open(run) => {
                    let run = absorb(source, &mut pages, run, packing, capacity)?;
                    cut(&mut pages, run, capacity, parts.peek().is_none());
                }
            }
        }
        if pages.len() <= INDEX_PAGES_MAX {
            Ok(pages)
        } else {
            reject(Reason::FileTooLarge)
        }
    }

    fn grow(&mut self, bytes: u64) -> StepResult<()> {
        let size = self.size.checked_add(bytes);
        let size = size.filter(|size| *size <= FILE_BYTES_MAX);
        self.size = size.ok_or(Reason::FileTooLarge)?;
        Ok(())
    }

    fn push(&mut self, extent: Extent, user: Uid) -> StepResult<()> {
        self.grow(extent.bytes())?;
        match self.parts.last_mut() {
            Some(Part::Open(run)) => join(run, [(extent, user)]),
            _ => self.parts.push(Part::Open(vec![(extent, user)])),
        }
        Ok(())
    }

    /// Removes and returns everything from `offset` on. Opens a page only if `offset` is inside it.
    fn split_off(&mut self, source: &mut impl PageSource, offset: u64) -> StepResult<Draft> {
        let Some((at, inside)) = locate(self.parts.iter().map(Part::bytes), offset) else {
            return Ok(Draft::default());
        };
        let mut parts = self.parts.split_off(at);
        if inside > 0 {
            let mut head = match &mut parts[0] {
                Part::Stored(page) => source.open(page.id)?.extents,
                Part::Open(run) => std::mem::take(run),
            };
            let mut tail = split_run(&mut head, inside)?;
            if let Some(Part::Open(next)) = parts.get_mut(1) {
                join(&mut tail, std::mem::take(next));
                parts.remove(1);
            }
            parts[0] = Part::Open(tail);
            match self.parts.last_mut() {
                Some(Part::Open(run)) => join(run, head),
                _ => self.parts.push(Part::Open(head)),
            }
        }
        let size = self.size - offset;
        self.size = offset;
        Ok(Draft { parts, size })
    }

    fn extents(&self, source: &mut impl PageSource) -> StepResult<Vec<Extent>> {
        let mut all = Vec::new();
        for part in &self.parts {
            let run = match part {
                Part::Stored(page) => source.open(page.id)?.extents,
                Part::Open(run) => run.clone(),
            };
            all.extend(run.into_iter().map(|(extent, _)| extent));
        }
        Ok(all)
    }
}

impl Part {
    fn bytes(&self) -> u64 {
        match self {
            Part::Stored(page) => page.bytes,
            Part::Open(run) => run.iter().map(|(extent, _)| extent.bytes()).sum(),
        }
    }
}

/// Returns which of these consecutive lengths contains `offset`, and the offset inside it.
pub(crate) fn locate(lengths: impl Iterator<Item = u64>, mut offset: u64) -> Option<(usize, u64)> {
    for (at, length) in lengths.enumerate() {
        match offset.checked_sub(length) {
            Some(rest) => offset = rest,
            None => return Some((at, offset)),
        }
    }
    None
}

/// Adds extents at the end of a run, and merges adjacent holes.
fn join(run: &mut Run, more: impl IntoIterator<Item = (Extent, Uid)>) {
    for next in more {
        match (run.last_mut(), next) {
            (Some((Extent::Hole(bytes), _)), (Extent::Hole(more), _)) => *bytes += more,
            (_, next) => run.push(next),
        }
    }
}

/// Removes and returns the extents from `offset` on, and slices the extent that contains it.
fn split_run(run: &mut Run, offset: u64) -> StepResult<Run> {
    let lengths = run.iter().map(|(extent, _)| extent.bytes());
    let (at, inside) = locate(lengths, offset).unwrap_or((run.len(), 0));
    let mut tail = run.split_off(at);
    if inside > 0 {
        let (extent, user) = &mut tail[0];
        let slice = |start, end| extent.slice(start, end).ok_or(Reason::UnalignedEdit);
        run.push((slice(0, inside)?, *user));
        *extent = slice(inside, extent.bytes())?;
    }
    Ok(tail)
}

/// Moves the stored pages at the end of `pages` to the start of a run, as far as `packing` says.
fn absorb(
    source: &mut impl PageSource,
    pages: &mut Vec<Part>,
    mut run: Run,
    packing: Packing,
    capacity: usize,
) -> StepResult<Run> {
    while let Some(Part::Stored(previous)) = pages.last() {
        let extents = usize::from(previous.extents);
        let is_larger = packing != Packing::Full && extents > run.len();
        if is_larger || extents + run.len() > capacity {
            break;
        }
        let mut merged = source.open(previous.id)?.extents;
        if inline_bytes(&merged) + inline_bytes(&run) > INLINE_BYTES_MAX {
            break;
        }
        join(&mut merged, run);
        run = merged;
        pages.pop();
    }
    Ok(run)
}

/// Cuts a run into pages. At the end of a content they are filled, because appends follow.
/// Elsewhere they get equal shares, as in a B-tree, so that the next edit does not split them again.
fn cut(pages: &mut Vec<Part>, run: Run, capacity: usize, is_last: bool) {
    let extents_max = if is_last {
        capacity
    } else {
        run.len().div_ceil(run.len().div_ceil(capacity))
    };
    let mut page = Run::new();
    let mut inline = 0;
    for extent in run {
        let more = inline_bytes(std::slice::from_ref(&extent));
        if page.len() == extents_max || inline + more > INLINE_BYTES_MAX {
            pages.push(Part::Open(std::mem::take(&mut page)));
            inline = 0;
        }
        inline += more;
        page.push(extent);
    }
    pages.push(Part::Open(page));
}
