//! Finds the unchanged bytes that a commit should store again: short extents, to join them, and the
//! rest of mostly dead chunks, to free those. They become ordinary edits of that commit, so its
//! condition and its locks guard them.

use crate::handle::content::Content;
use crate::handle::pieces::union;
use crate::handle::source::ContentSource;
use crate::handle::version::Version;
use crate::version::OpenVersion;
use dfs_core::error::Result;
use dfs_core::limits::{
    BATCH_ITEMS_MAX, FRAGMENT_BYTES_MIN, FRAGMENT_BYTES_PREFERRED, GROUP_BYTES, MIB,
};
use dfs_core::types::{ChunkId, Extent, FragmentLayout, Settings};
use futures::{StreamExt, TryStreamExt};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// The search for short extents looks at this many bytes before the end of the last change, and at
/// this many of their extents. Both bound what it adds to a commit.
const COMPACTED_BYTES_MAX: u64 = 2 * MIB;
const COMPACTED_EXTENTS_MAX: usize = 256;
/// It joins adjacent writes there that are shorter than a group, if that saves this many extents.
const SAVED_EXTENTS_MIN: usize = 16;
/// A commit frees no further chunk once it moves this many bytes, which take a fraction of a second,
/// or this many runs, each of which is an edit.
const MOVED_BYTES_MAX: u64 = 32 * MIB;
const MOVED_RUNS_MAX: usize = BATCH_ITEMS_MAX / 2;
/// Extents that each step of the search for dead chunks lists for one commit. They fit in the cache
/// of a version.
const LISTED_EXTENTS_MAX: usize = 4_096;
/// A smaller chunk is one run of a commit. A larger one may be a spilled buffer, whose parts can be
/// anywhere in the file.
const SPILLED_CHUNK_BYTES_MIN: u64 = MIB;
/// This many short extents around a write stand for all those of its chunk, which may be thousands.
const SAMPLE_EXTENTS_MIN: usize = 32;
/// Chunks that wait for later commits, at 64 bytes each.
const CANDIDATES_MAX: usize = 4_096;

/// A commit looks for an uncoded tail only if the file grows past a multiple of this, the length of the
/// shortest coded chunk. That spares short appends the requests.
const TAIL_STEP_BYTES: u64 = 2 * FRAGMENT_BYTES_MIN;
/// An uncoded tail may grow to one part in this many of its file, since a longer chunk is cut more
/// evenly.
const TAIL_DIVISOR: u64 = 4;

/// Extents with the bytes of the file that they cover.
type Listed = Vec<(Range<u64>, Extent)>;

/// The chunks of which a handle has replaced a part, and that it has not examined since.
#[derive(Default)]
pub(super) struct Candidates(VecDeque<Candidate>);

struct Candidate {
    chunk: ChunkId,
    len: u32,
    /// Where the chunk is in the file, if it was written in one piece.
    span: Range<u64>,
}

/// What a commit does to its base.
pub(super) struct Changes<'a> {
    pub(super) content: &'a Content,
    pub(super) base: &'a OpenVersion,
    /// The ranges that it replaces or removes, in order.
    pub(super) replaced: Vec<Range<u64>>,
}

impl Candidates {
    /// Returns the bytes that the file still has in chunks which are mostly dead after the changes.
    /// A chunk is freed only if that at least halves its space. Short writes between its parts move
    /// with them and become one extent, so at most twice as many bytes move as have died.
    pub(super) async fn find_moves(&mut self, changes: &Changes<'_>) -> Result<Vec<Range<u64>>> {
        self.add(changes).await?;
        let base = changes.base;
        let is_short = base.file.chunks() <= LISTED_EXTENTS_MAX as u64 / 2;
        let mut all = None;
        let mut listed = 0;
        let mut moves: Vec<Range<u64>> = Vec::new();
        while listed < LISTED_EXTENTS_MAX
            && moves.len() < MOVED_RUNS_MAX
            && moves.iter().map(|run| run.end - run.start).sum::<u64>() < MOVED_BYTES_MAX
            && let Some(candidate) = self.0.pop_front()
        {
            // Usually the cached extents show that enough of the chunk is live.
            let cached = base.cached_extents(candidate.span.clone());
            if candidate.seems_live(&cached) || changes.rest_to_move(&candidate, &cached).is_none()
            {
                continue;
            }
            let near = list(base, candidate.span.clone(), LISTED_EXTENTS_MAX).await?;
            listed += near.len();
            let mut rest = changes.rest_to_move(&candidate, &near);
            if rest.is_some() && is_short && u64::from(candidate.len) >= SPILLED_CHUNK_BYTES_MIN {
                let all = match &all {
                    Some(all) => all,
                    None => &*all.insert(list(base, 0..u64::MAX, LISTED_EXTENTS_MAX).await?),
                };
                rest = changes.rest_to_move(&candidate, all);
            }
            for run in rest.unwrap_or_default() {
                let gap = |last: &Range<u64>| run.start.checked_sub(last.end);
                match moves.last_mut() {
                    Some(last) if gap(last).is_some_and(|it| it < GROUP_BYTES) => {
                        last.end = run.end
                    }
                    _ => moves.push(run),
                }
            }
        }
        Ok(moves)
    }

    /// Adds the chunks that lose a part.
    async fn add(&mut self, changes: &Changes<'_>) -> Result<()> {
        let mut known: BTreeSet<ChunkId> = self.0.iter().map(|it| it.chunk).collect();
        let mut left = LISTED_EXTENTS_MAX;
        for replaced in &changes.replaced {
            for (bytes, extent) in list(changes.base, replaced.clone(), left).await? {
                left -= 1;
                let is_replaced = replaced.start <= bytes.start && bytes.end <= replaced.end;
                if let Extent::Chunk(range) = extent
                    && !(is_replaced && range.is_entire())
                    && self.0.len() < CANDIDATES_MAX
                    && known.insert(range.chunk)
                {
                    let start = bytes.start.saturating_sub(range.offset.into());
                    self.0.push_back(Candidate {
                        chunk: range.chunk,
                        len: range.chunk_len,
                        span: start..bytes.start + u64::from(range.chunk_len - range.offset),
                    });
                }
            }
        }
        Ok(())
    }
}

impl Candidate {
    /// Returns whether a sample of the extents in its span is finely cut, and mostly in this chunk.
    fn seems_live(&self, sample: &Listed) -> bool {
        let is_own = |extent: &&Extent| extent.chunk().is_some_and(|it| it.chunk == self.chunk);
        let extents = sample.iter().map(|(_, extent)| extent);
        let bytes: u64 = extents.clone().map(Extent::bytes).sum();
        let live: u64 = extents.filter(is_own).map(Extent::bytes).sum();
        let count = sample.len();
        count >= SAMPLE_EXTENTS_MIN && bytes < count as u64 * GROUP_BYTES && 2 * live > bytes
    }
}

impl Changes<'_> {
    /// Returns the runs of a chunk that the changes leave of `extents`, if they are worth moving.
    fn rest_to_move(&self, candidate: &Candidate, extents: &Listed) -> Option<Vec<Range<u64>>> {
        let mut runs = Vec::new();
        for (bytes, extent) in extents {
            if extent.chunk().is_some_and(|it| it.chunk == candidate.chunk) {
                self.push_unchanged(&mut runs, bytes.clone());
            }
        }
        // A short run of an erasure-coded chunk would be replicated.
        let raw_bytes = |len: u32| {
            FragmentLayout::new(candidate.chunk.redundancy.for_chunk(len), len).raw_bytes()
        };
        let lengths = runs.iter().map(|run| (run.end - run.start) as u32);
        let is_mostly_dead = 2 * lengths.map(raw_bytes).sum::<u64>() < raw_bytes(candidate.len);
        // A writer that has overwritten the chunk in order, as a recycled log, will reach its end.
        let is_tail = runs.len() == 1 && runs[0].end == candidate.span.end;
        let is_next = is_tail && self.writes_up_to(runs[0].start);
        (is_mostly_dead && !is_next).then_some(runs)
    }

    fn push_unchanged(&self, runs: &mut Vec<Range<u64>>, mut bytes: Range<u64>) {
        let first = self.replaced.partition_point(|it| it.end <= bytes.start);
        for replaced in &self.replaced[first..] {
            if replaced.start >= bytes.end {
                break;
            }
            runs.extend(Some(bytes.start..replaced.start).filter(|run| !run.is_empty()));
            bytes.start = replaced.end;
        }
        runs.extend(Some(bytes).filter(|run| !run.is_empty()));
    }

    /// Returns whether a change that punches no hole ends at `offset`.
    fn writes_up_to(&self, offset: u64) -> bool {
        let found = self.replaced.binary_search_by_key(&offset, |it| it.end);
        found.is_ok_and(|at| {
            let pieces = self.content.pieces(self.replaced[at].clone());
            pieces.iter().all(|it| it.source != ContentSource::Hole)
        })
    }
}

/// Returns the first `limit` extents that overlap `bytes`.
async fn list(version: &OpenVersion, bytes: Range<u64>, limit: usize) -> Result<Listed> {
    let extents = version.extents(bytes.start..bytes.end.min(version.file.size));
    let extents = extents.map_ok(|placed| (placed.bytes.clone(), placed.stored()));
    extents.take(limit).try_collect().await
}

/// Returns whether a commit extends earlier content far enough for a look at its [`uncoded_tail`].
pub(super) fn grows_by_a_step(content: &Content) -> bool {
    let kept = content.kept();
    kept > 0
        && kept == content.base_size()
        && content.size() / TAIL_STEP_BYTES > kept / TAIL_STEP_BYTES
}

/// Returns the end of `base` that is in chunks too short for the erasure code of `settings`, once it is
/// long enough together with the appended bytes. The commits of a slow writer thus end up coded.
pub(super) async fn uncoded_tail(
    content: &Content,
    base: &Version,
    settings: &Settings,
) -> Result<Option<Range<u64>>> {
    let code = settings.redundancy;
    let coded_bytes_min = u64::from(code.coded_bytes_min().max(settings.coded_bytes_min));
    let preferred = code.needed() as u64 * FRAGMENT_BYTES_PREFERRED;
    let wanted = coded_bytes_min.max(preferred.min(content.size() / TAIL_DIVISOR));
    let end = content.kept();
    let from = end.saturating_sub(wanted + TAIL_STEP_BYTES);
    let listed = list(&base.reader().await?.version, from..end, LISTED_EXTENTS_MAX).await?;
    let mut start = end;
    for (bytes, extent) in listed.iter().rev() {
        let is_short = match extent {
            Extent::Hole(_) => false,
            Extent::Chunk(range) => {
                u64::from(range.chunk_len) < coded_bytes_min
                    && !range.chunk.redundancy.is_erasure_coded()
            }
            Extent::Inline(_) => true,
        };
        if !is_short || bytes.end != start {
            break;
        }
        start = bytes.start;
    }
    Ok((start < end && content.size() - start >= wanted).then_some(start..end))
}

/// Returns the bytes of `base` that are worth rewriting with the changes; often none. A log thus has
/// about one extent for each group, however short its appends are.
pub(super) async fn fragmented(content: &Content, base: &Version) -> Result<Vec<Range<u64>>> {
    let last_change = content.dirty_ranges().last().map_or(0, |range| range.end);
    let end = last_change.min(content.kept());
    let version = &base.reader().await?.version;
    let extents = version.extents(end.saturating_sub(COMPACTED_BYTES_MAX)..end);
    let mut extents = extents.take(COMPACTED_EXTENTS_MAX);
    let mut runs: Vec<Range<u64>> = Vec::new();
    let mut saved = 0;
    let mut previous = None;
    while let Some(placed) = extents.try_next().await? {
        let is_short = match placed.stored() {
            Extent::Hole(_) => false,
            // What overwrites have left of a long chunk moves once that is mostly dead.
            Extent::Chunk(range) => u64::from(range.chunk_len) < GROUP_BYTES,
            Extent::Inline(bytes) => (bytes.len() as u64) < GROUP_BYTES,
        };
        if let Some(start) = previous.filter(|_| is_short) {
            runs.push(start..placed.bytes.end.min(content.kept()));
            saved += 1;
        }
        previous = is_short.then_some(placed.bytes.start);
    }
    runs.retain(|_| saved >= SAVED_EXTENTS_MIN);
    Ok(union(runs))
}
