//! Turns the changes of a handle into the body of a write, and stores the chunks that it names.
//!
//! An extent may cut a chunk only at multiples of 4 KiB. So each dirty range is widened to those of the
//! base. The aligned ranges of any chunk are then named, and all other bytes
//! are gathered: into the request if they are few, or else into new chunks.

use crate::handle::content::Content;
use crate::handle::dirty::DirtyBuffers;
use crate::handle::pieces::union;
use crate::handle::place::Place;
use crate::handle::slice;
use crate::handle::source::{Holder, Stored, proofs};
use crate::handle::version::Version;
use crate::transfer::memory::MemoryPermit;
use crate::upload::pipeline::compose::PENDING_EXTENTS_MAX;
use crate::upload::pipeline::spool::Spool;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::{
    BATCH_BYTES_MAX, BATCH_ITEMS_MAX, CHUNK_BYTES_DEFAULT, EMBEDDED_BYTES_MAX, GROUP_BYTES,
    RANGE_ALIGN_BYTES,
};
use dfs_core::types::{ChunkHash, ChunkRange, Extent};
use dfs_proto::{Body, Data, Edit, Proof};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::ops::Range;
use std::sync::Arc;

/// Runs of one commit that are gathered concurrently.
const CONCURRENT_RUNS_MAX: usize = 16;
/// A file with more chunk extents is cut only between groups, which bounds their number. At this
/// size, the pages and the index that an edit stores again cost about as much as a group.
const FINE_EXTENTS_MAX: u64 = 1 << 18;

/// A write that lacks only its request.
pub(super) struct Plan {
    pub(super) body: Body,
    pub(super) proofs: Vec<Proof>,
    /// Must live until the outcome is known.
    pub(super) holders: Vec<Holder>,
    /// The memory of the embedded bytes, if they are many.
    pub(super) memory: Option<MemoryPermit>,
    /// The ranges outside of which the extents stay those of the base; `None`: unknown.
    pub(super) edited: Option<Vec<Range<u64>>>,
}

/// Makes the plan of one attempt to commit.
pub(super) struct Planner<'a> {
    pub(super) content: &'a Content,
    pub(super) place: &'a Place,
    pub(super) budget: &'a DirtyBuffers,
    /// Bytes that are gathered in any case, for compaction. Often none.
    pub(super) compacted: &'a [Range<u64>],
    /// Chunks are cut at multiples of this; see [`alignment_for`].
    pub(super) align_bytes: u64,
}

/// An extent; a chunk with its holder.
type Held = (Extent, Option<Holder>);

/// The extents of some ranges, a list for each.
struct Extents {
    lists: Vec<Vec<Held>>,
    /// See [`Plan::memory`].
    memory: Option<MemoryPermit>,
}

enum Item {
    Named(Held),
    /// These bytes of the content.
    Gathered(Range<u64>),
}

impl Planner<'_> {
    /// Plans a write of the entire content.
    pub(super) async fn whole(&self) -> Result<Plan> {
        let all = 0..self.content.size();
        let extents = self.extents(std::slice::from_ref(&all)).await?;
        self.finish(extents, |mut data| {
            let data = data.remove(0);
            let hash = match (&data.staged, &data.extents[..]) {
                (None, [Extent::Inline(bytes)]) => Some(ChunkHash::of(bytes)),
                (None, [Extent::Chunk(only)]) if only.is_entire() => Some(only.chunk.hash),
                _ => None,
            };
            Body::Replace {
                data,
                hash,
                checksum: None,
            }
        })
        .await
    }

    /// Plans an append of everything after the base.
    pub(super) async fn append(&self) -> Result<Plan> {
        let appended = self.content.base_size()..self.content.size();
        let extents = self.extents(std::slice::from_ref(&appended)).await?;
        let body = |data: Vec<Data>| Body::Edit(data.into_iter().map(Edit::Append).collect());
        self.finish(extents, body).await
    }

    /// Plans edits of `base`. With `as_one`, a single edit spans all changes, and names the
    /// unchanged chunks between them.
    ///
    /// # Errors
    /// `Reason::TooManyExtents` if only a single edit can hold them.
    pub(super) async fn edits(&self, base: &Version, as_one: bool) -> Result<Plan> {
        let content = self.content;
        let kept = content.kept();
        let mut ranges = self.changed_ranges(base).await?;
        if (as_one || ranges.len() >= BATCH_ITEMS_MAX) && ranges.len() > 1 {
            ranges[0].end = ranges[ranges.len() - 1].end;
            ranges.truncate(1);
        }
        // The last range then reaches the new end, which may be unaligned in the base.
        let last = ranges.last().filter(|_| kept < content.base_size());
        let truncate = last.map(|last| Edit::Truncate(last.start));
        let removed = last.map(|last| last.start..u64::MAX);
        let edited = Some(ranges.iter().cloned().chain(removed).collect());
        let extents = self.extents(&ranges).await?;
        let plan = self.finish(extents, |data| {
            let writes = ranges
                .iter()
                .zip(data)
                .filter(|(range, _)| !range.is_empty());
            let writes = writes.map(|(range, data)| Edit::Write {
                offset: range.start,
                data,
            });
            Body::Edit(truncate.into_iter().chain(writes).collect())
        });
        let plan = plan.await?;
        Ok(Plan { edited, ..plan })
    }

    /// Returns the ranges to write, in order and aligned in the chunks of `base`. After a truncation,
    /// the last one reaches the new end and may be empty.
    pub(super) async fn changed_ranges(&self, base: &Version) -> Result<Vec<Range<u64>>> {
        let content = self.content;
        let kept = content.kept();
        let size = content.size();
        let mut ranges = content.dirty_ranges();
        ranges.extend_from_slice(self.compacted);
        if kept < content.base_size().max(size) {
            ranges.push(kept..size);
        }
        for range in &mut ranges {
            range.start = self.unit_cut_by(base, range.start).await?.start;
            if range.end < kept {
                range.end = size.min(self.unit_cut_by(base, range.end).await?.end);
            }
        }
        ranges.sort_by_key(|range| range.start);
        Ok(union(ranges))
    }

    /// Returns the bytes between the nearest offsets around `offset` at which `base` may be cut.
    async fn unit_cut_by(&self, base: &Version, offset: u64) -> Result<Range<u64>> {
        if offset == 0 || offset >= self.content.base_size() {
            return Ok(offset..offset);
        }
        let placed = base.reader().await?.version.extent_at(offset).await?;
        let start = placed.bytes.start;
        Ok(match placed.stored() {
            Extent::Chunk(extent) if start < offset => {
                let at = u64::from(extent.offset) + offset - start;
                let unit = extent.around(at..at, self.align_bytes);
                let start = start + u64::from(unit.offset - extent.offset);
                start..start + u64::from(unit.len)
            }
            _ => offset..offset,
        })
    }

    /// Returns the extents of each range.
    async fn extents(&self, ranges: &[Range<u64>]) -> Result<Extents> {
        let mut lists = Vec::new();
        let mut runs = Vec::new();
        let mut gathered_bytes = 0;
        let mut fits_each = true;
        for range in ranges {
            let items = self.items(range.clone()).await?;
            let before = gathered_bytes;
            for item in &items {
                if let Item::Gathered(run) = item {
                    gathered_bytes += run.end - run.start;
                    runs.push(run.clone());
                }
            }
            // That limit applies to each edit.
            fits_each &= gathered_bytes - before <= EMBEDDED_BYTES_MAX;
            lists.push(items);
        }
        let is_small = gathered_bytes <= EMBEDDED_BYTES_MAX;
        let mut memory = None;
        if !is_small && fits_each && gathered_bytes <= BATCH_BYTES_MAX as u64 {
            memory = self.budget.try_embedding(gathered_bytes);
        }
        let is_embedded = is_small || memory.is_some();
        let gathered = stream::iter(runs).map(|run| self.gather(run, is_embedded));
        let gathered = gathered.buffered(CONCURRENT_RUNS_MAX).boxed();
        let mut gathered = gathered.try_collect::<Vec<Vec<Held>>>().await?.into_iter();
        let mut extents_of = |item| match item {
            Item::Named(held) => vec![held],
            Item::Gathered(_) => gathered.next().expect("each run was gathered"),
        };
        let each = |items: Vec<Item>| items.into_iter().flat_map(&mut extents_of).collect();
        let lists = lists.into_iter().map(each).collect();
        Ok(Extents { lists, memory })
    }

    /// Decides which bytes of a range are named, and which are gathered.
    async fn items(&self, mut rest: Range<u64>) -> Result<Vec<Item>> {
        let mut items = Vec::new();
        while !rest.is_empty() {
            let piece = self.content.first_piece(rest.clone());
            let part = piece.first_part().await?;
            let bytes = rest.start..rest.start + part.len;
            rest.start = bytes.end;
            let overlaps = |range: &Range<u64>| range.start < bytes.end && bytes.start < range.end;
            let is_compacted = self.compacted.iter().any(overlaps);
            let is_named = !is_compacted && !self.is_weak_copy(&part.stored).await?;
            match part.stored {
                Stored::Hole => items.push(Item::Named((Extent::Hole(part.len), None))),
                Stored::Chunk {
                    extent,
                    skipped,
                    holder,
                } if is_named => match self.aligned(extent, skipped..skipped + part.len) {
                    Some((from, named)) => {
                        let start = bytes.start + from - skipped;
                        let end = start + named.bytes();
                        push_gathered(&mut items, bytes.start..start);
                        items.push(Item::Named((named, Some(holder))));
                        push_gathered(&mut items, end..bytes.end);
                    }
                    None => push_gathered(&mut items, bytes),
                },
                Stored::Chunk { .. } | Stored::Bytes => push_gathered(&mut items, bytes),
            }
        }
        Ok(items)
    }

    /// Returns the longest aligned part within these bytes of an extent, and where in the extent it starts.
    fn aligned(&self, extent: ChunkRange, bytes: Range<u64>) -> Option<(u64, Extent)> {
        let offset = u64::from(extent.offset);
        let start = match bytes.start {
            0 => 0,
            start => (offset + start).next_multiple_of(self.align_bytes) - offset,
        };
        let end = if bytes.end == u64::from(extent.len) {
            bytes.end
        } else {
            (bytes.end).saturating_sub((offset + bytes.end) % self.align_bytes)
        };
        Some((start, Extent::Chunk(extent).slice(start, end)?))
    }

    /// Returns whether a chunk was copied from another file, and survives fewer failures than the
    /// policy of this one demands.
    async fn is_weak_copy(&self, stored: &Stored) -> Result<bool> {
        let Stored::Chunk { extent, holder, .. } = stored else {
            return Ok(false);
        };
        let path = self.place.path();
        let is_own = match holder {
            Holder::Version(reader, _) => reader.version.path == path,
            Holder::Spool(spool) => spool.upload.path() == path,
        };
        if is_own {
            return Ok(false);
        }
        let policies = &self.place.spools.uploader.policies;
        let tolerance = policies.tolerance_at(&self.place.client, &path).await?;
        Ok(extent.chunk.redundancy.tolerance() < tolerance)
    }

    /// Reads a run, and stores it unless it is embedded. Boxed, because the compiler cannot otherwise
    /// prove that the stream is `Send`.
    fn gather(&self, run: Range<u64>, is_embedded: bool) -> BoxFuture<'_, Result<Vec<Held>>> {
        async move {
            let read = slice::read(self.content.pieces(run.clone()));
            if is_embedded {
                let bytes = read.await?;
                // The leader makes a chunk of each run. What is overwritten once often is again.
                if run.start < self.content.kept() {
                    self.place.cache.insert_chunk(&bytes);
                }
                return Ok(vec![(Extent::Inline(bytes), None)]);
            }
            let _memory = self.budget.admit_gathering(run.end - run.start).await;
            let spilled = Box::pin(self.place.spill(read.await?)).await?;
            let holder = Holder::Spool(spilled.spool);
            let held = |chunk| (Extent::Chunk(chunk), Some(holder.clone()));
            Ok(spilled.chunks.into_iter().map(held).collect())
        }
        .boxed()
    }

    /// Fetches the proofs last, so that none expires before it is used.
    async fn finish(
        &self,
        Extents { lists, memory }: Extents,
        body: impl FnOnce(Vec<Data>) -> Body,
    ) -> Result<Plan> {
        if lists.iter().map(Vec::len).sum::<usize>() > PENDING_EXTENTS_MAX {
            let [list] = &lists[..] else {
                return Err(Reason::TooManyExtents.into());
            };
            let (data, spool) = Box::pin(self.stage(list)).await?;
            return Ok(Plan {
                body: body(vec![data]),
                proofs: Vec::new(),
                holders: vec![Holder::Spool(Arc::new(spool))],
                memory,
                edited: None,
            });
        }
        let chunks: Vec<_> = lists.iter().flatten().filter_map(chunk_of).collect();
        let proofs = Box::pin(proofs(&chunks)).await?;
        let data = lists.iter().map(|list| Data {
            staged: None,
            extents: extents_in(list),
        });
        Ok(Plan {
            body: body(data.collect()),
            proofs,
            holders: chunks.into_iter().map(|(_, holder)| holder).collect(),
            memory,
            edited: None,
        })
    }

    /// Puts more extents than one request holds into an upload, which the write consumes.
    async fn stage(&self, list: &[Held]) -> Result<(Data, Spool)> {
        let spool = Spool::reserve(&self.place.path(), &self.place.spools).await?;
        for batch in list.chunks(PENDING_EXTENTS_MAX) {
            let chunks: Vec<_> = batch.iter().filter_map(chunk_of).collect();
            let proofs = proofs(&chunks).await?;
            spool
                .upload
                .stage_extents(extents_in(batch), proofs)
                .await?;
        }
        let staged = Some(spool.upload.staged());
        let extents = Vec::new();
        Ok((Data { staged, extents }, spool))
    }
}

/// Returns the bytes at whose multiples a commit cuts chunks, given its base if that is resolved.
pub(super) fn alignment_for(base: Option<&Version>) -> u64 {
    let reader = base.and_then(Version::resolved);
    if reader.is_some_and(|it| it.version.file.chunks() > FINE_EXTENTS_MAX) {
        GROUP_BYTES
    } else {
        RANGE_ALIGN_BYTES
    }
}

/// Adds bytes to the last run, or as new runs. A run is at most a chunk of the default size.
fn push_gathered(items: &mut Vec<Item>, mut bytes: Range<u64>) {
    while !bytes.is_empty() {
        match items.last_mut() {
            Some(Item::Gathered(run)) if run.end - run.start < CHUNK_BYTES_DEFAULT => {
                run.end = bytes.end.min(run.start + CHUNK_BYTES_DEFAULT);
                bytes.start = run.end;
            }
            _ => items.push(Item::Gathered(bytes.start..bytes.start)),
        }
    }
}

fn chunk_of((extent, holder): &Held) -> Option<(ChunkRange, Holder)> {
    extent.chunk().copied().zip(holder.clone())
}

fn extents_in(list: &[Held]) -> Vec<Extent> {
    list.iter().map(|(extent, _)| extent.clone()).collect()
}
