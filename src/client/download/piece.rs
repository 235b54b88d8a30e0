//! Cuts the extents of a version to the bytes that a read wants.

use crate::download::file_hash::check_file_hash;
use crate::version::{OpenVersion, PlacedExtent, bad_extents};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{ChunkHash, ChunkRange, Extent, FragmentLayout, NodeId};
use dfs_proto::{LocatedExtent, Proof};
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use std::ops::Range;

/// The part of one extent that a read wants.
#[derive(Clone, Debug)]
pub(crate) struct Piece {
    /// The wanted bytes of the file.
    pub(crate) bytes: Range<u64>,
    pub(crate) source: PieceSource,
}

/// Where the bytes of a piece come from.
#[derive(Clone, Debug)]
pub(crate) enum PieceSource {
    Hole,
    /// Exactly the wanted bytes.
    Inline(Bytes),
    Chunk(ChunkSource),
}

/// The groups that contain the wanted bytes, as far as their extent has them, and the right to read them.
#[derive(Clone, Debug)]
pub(crate) struct ChunkSource {
    pub(crate) range: ChunkRange,
    /// The offset in the file at which `range` starts.
    pub(crate) file_offset: u64,
    pub(crate) proof: Proof,
    /// Each can serve any range. With an erasure code, position i is best for data fragment i.
    pub(crate) owners: Vec<NodeId>,
    /// The bytes of the chunk that the reader wants in order, in this piece and its neighbours. Nodes
    /// read ahead within them.
    pub(crate) span: Range<u32>,
}

impl Piece {
    /// Returns the part of `extent` that is in `wanted`. The two must overlap.
    pub(crate) fn new(extent: PlacedExtent, wanted: &Range<u64>) -> Piece {
        Piece::of_stream(extent, wanted, wanted)
    }

    /// Like [`Piece::new`], for a reader that wants all of `stream`, which contains `wanted`.
    pub(super) fn of_stream(
        extent: PlacedExtent,
        wanted: &Range<u64>,
        stream: &Range<u64>,
    ) -> Piece {
        let start = extent.bytes.start;
        let bytes = wanted.start.max(start)..wanted.end.min(extent.bytes.end);
        let from = bytes.start - start;
        let to = bytes.end - start;
        let source = match extent.extent {
            LocatedExtent::Hole(_) => PieceSource::Hole,
            LocatedExtent::Inline(data) => {
                PieceSource::Inline(data.slice(from as usize..to as usize))
            }
            LocatedExtent::Chunk { proof, owners } => {
                let entire = ChunkSource {
                    range: extent.remainder.unwrap_or(proof.right),
                    file_offset: start,
                    proof,
                    owners,
                    span: 0..0,
                };
                let span =
                    entire.in_chunk(stream.start.max(start)..stream.end.min(extent.bytes.end));
                PieceSource::Chunk(ChunkSource { span, ..entire }.groups_of(&bytes))
            }
        };
        Piece { bytes, source }
    }

    /// Returns the number of wanted bytes.
    pub(crate) fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    /// Returns the number of bytes to fetch.
    pub(crate) fn fetched_bytes(&self) -> u64 {
        match &self.source {
            PieceSource::Chunk(source) => source.range.len.into(),
            PieceSource::Hole | PieceSource::Inline(_) => 0,
        }
    }

    /// Wraps a progress callback, so that it counts only as many fetched bytes as are wanted.
    pub(super) fn limit_progress<F: Fn(u64)>(&self, advance: F) -> impl FnMut(u64) + use<F> {
        let mut unreported = self.len();
        move |bytes: u64| {
            advance(bytes.min(unreported));
            unreported = unreported.saturating_sub(bytes);
        }
    }

    /// Returns whether the piece is the entire content of a file with this size and hash, so that
    /// verifying the piece verifies the file.
    pub(super) fn is_file(&self, size: u64, hash: ChunkHash) -> bool {
        let is_file = |range: ChunkRange| range.is_entire() && range.chunk.hash == hash;
        self.len() == size
            && matches!(&self.source, PieceSource::Chunk(chunk) if is_file(chunk.range))
    }
}

impl ChunkSource {
    /// Narrows the range to the groups that contain these bytes of the file.
    pub(crate) fn groups_of(self, bytes: &Range<u64>) -> ChunkSource {
        let Range { start, end } = self.in_chunk(bytes.clone());
        let groups = self.range.around(start.into()..end.into(), GROUP_BYTES);
        self.narrowed_to(groups)
    }

    /// Returns where these bytes of the file are in the chunk. They must be within the range.
    fn in_chunk(&self, bytes: Range<u64>) -> Range<u32> {
        let in_chunk = |at: u64| (at - self.file_offset) as u32 + self.range.offset;
        in_chunk(bytes.start)..in_chunk(bytes.end)
    }

    /// Narrows the range to a part of it.
    pub(super) fn narrowed_to(self, range: ChunkRange) -> ChunkSource {
        ChunkSource {
            range,
            file_offset: self.file_offset + u64::from(range.offset - self.range.offset),
            ..self
        }
    }

    /// Cuts the range at the boundaries of the chunk's data fragments.
    pub(super) fn fragments(&self) -> Vec<ChunkSource> {
        let first = u64::from(self.range.offset);
        let in_file =
            |at: u32| self.file_offset + u64::from(at).clamp(first, self.range.end()) - first;
        let layout = self.layout();
        let ranges = (0..u8::MAX).map_while(|index| layout.data_range(index));
        ranges
            .map(|range| in_file(range.start)..in_file(range.end))
            .filter(|bytes| !bytes.is_empty())
            .map(|bytes| self.clone().groups_of(&bytes))
            .collect()
    }

    /// Returns the owner of the data fragment in which the range starts; `None` for replicas.
    pub(super) fn fragment_owner(&self) -> Option<NodeId> {
        let index = self.layout().index_at(self.range.offset);
        let owner = self.owners.get(usize::from(index)).copied();
        owner.filter(|_| self.range.chunk.redundancy.is_erasure_coded())
    }

    fn layout(&self) -> FragmentLayout {
        FragmentLayout::new(self.range.chunk.redundancy, self.range.chunk_len)
    }

    /// Returns where these bytes of the file are within `range`.
    pub(crate) fn position_of(&self, bytes: &Range<u64>) -> Range<usize> {
        (bytes.start - self.file_offset) as usize..(bytes.end - self.file_offset) as usize
    }
}

impl OpenVersion {
    /// Yields the pieces that make up `bytes`, in order.
    pub(crate) fn pieces(&self, bytes: Range<u64>) -> BoxStream<'_, Result<Piece>> {
        let extents = self.extents(bytes.clone());
        let pieces = extents.map_ok(move |extent| Piece::new(extent, &bytes));
        pieces.boxed()
    }

    /// Returns the verified content of a regular file without pages, which came with the version.
    /// `None`: the file has pages.
    pub(crate) fn inline_content(&self) -> Result<Option<Bytes>> {
        if self.file.content.pages().is_some() {
            return Ok(None);
        }
        let content = match &self.cached_extents(0..self.file.size)[..] {
            [] => Bytes::new(),
            [(_, Extent::Inline(data))] => data.clone(),
            _ => return Ok(None),
        };
        if content.len() as u64 != self.file.size {
            return Err(bad_extents().at(&self.path));
        }
        if let Some(expected) = self.file.hash() {
            check_file_hash(ChunkHash::of(&content), expected).map_err(|e| e.at(&self.path))?;
        }
        Ok(Some(content))
    }

    /// Returns the mean size of the chunk extents.
    pub(crate) fn mean_chunk_bytes(&self) -> u64 {
        let stored_bytes = self.file.size.saturating_sub(self.file.hole_bytes());
        stored_bytes.div_ceil(self.file.chunks().max(1))
    }
}
