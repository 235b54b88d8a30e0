//! Brings the content of a regular file from another cluster. Each extent of the source becomes one
//! extent of the copy, so that later runs, in either direction, can refer to the unchanged ones.

use crate::download::reader::Reader;
use crate::transfer::pacer::Pacer;
use crate::tree::compare::may_be_copy;
use crate::tree::remote::{CONCURRENT_READS_MAX, RemoteTree};
use crate::tree::walk::RenameMap;
use crate::upload::pipeline::content::{ContentSummary, StoredContent};
use crate::upload::pipeline::reservation::Upload;
use crate::upload::pipeline::store::{LastChunk, StoreOptions};
use crate::upload::source::UploadSource;
use crate::upload::write::commit::PendingWrite;
use crate::upload::write::target::WriteTarget;
use crate::upload::write::writer::Writer;
use crate::version::{OpenVersion, PlacedExtent};
use dfs_core::error::Result;
use dfs_core::limits::PAGE_EXTENTS_MAX;
use dfs_core::types::{ChunkHash, ChunkRange, DfsPath, Extent, Precondition};
use dfs_proto::{LocatedExtent, Proof};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The most extents of an earlier version that are indexed: about 30 MiB. The others are found only
/// by the deduplication lookup.
const INDEX_ENTRIES_MAX: usize = 1 << 18;

/// What the transfers of one run share.
pub(in crate::tree) struct ContentTransfer<'a> {
    writer: &'a Writer<'a>,
    pub(super) source: &'a RemoteTree,
    base: Option<TransferBase<'a>>,
    /// Bounds the fetches. The bandwidth limit applies where their bytes are sent.
    pacer: Pacer,
}

/// An earlier state of the source and its copy, whose chunks need not be sent again.
pub(in crate::tree) struct TransferBase<'a> {
    pub(in crate::tree) source: &'a RemoteTree,
    pub(in crate::tree) target: &'a RemoteTree,
    /// The renames in the source since.
    pub(in crate::tree) renames: &'a RenameMap,
}

/// The version that a file had in the base.
struct BaseVersion {
    /// Its copy in the target's snapshot.
    copy: OpenVersion,
    /// Its ranges of the source's chunks, with their offsets in the file, by where they start.
    ranges: BTreeMap<(ChunkHash, u32), (ChunkRange, u64)>,
}

impl<'a> ContentTransfer<'a> {
    pub(in crate::tree) fn new(
        writer: &'a Writer<'a>,
        source: &'a RemoteTree,
        base: Option<TransferBase<'a>>,
    ) -> Self {
        ContentTransfer {
            writer,
            source,
            base,
            pacer: Pacer::new(writer.options.window_bytes, None),
        }
    }

    /// Returns the write of a copy of `source`, which has the relative path `path`.
    pub(super) async fn prepare(
        &self,
        path: &DfsPath,
        source: OpenVersion,
        target: WriteTarget,
        precondition: Precondition,
    ) -> Result<PendingWrite> {
        let writer = self.writer;
        let size = source.file.size;
        let earlier = match self.base.as_ref().filter(|_| source.file.chunks() > 0) {
            Some(base) => base.open(path).boxed().await?,
            None => None,
        };
        if let Some((original, copy)) = &earlier
            && original.file.content_etag() == source.file.content_etag()
        {
            writer.progress.advance(size);
            return writer
                .prepare_content(target, precondition, copy)
                .boxed()
                .await;
        }
        if size <= writer.client.embedded_bytes_max() && source.file.hole_bytes() == 0 {
            let reader = Arc::new(Reader::open(Arc::new(source))?);
            let mut bytes = UploadSource::Memory(reader.read(0..size).await?.concat().into());
            let write = writer.prepare_put(&target, precondition, &mut bytes, LastChunk::Staged);
            return write.await;
        }
        let base = match earlier {
            Some((original, copy)) => Some(BaseVersion::new(&original, copy).await?),
            None => None,
        };
        let reserve = |upload| target.reserve(upload, precondition);
        let upload = writer.uploader.reserve(&target.path, &reserve).await?;
        let sent_bytes = upload
            .run(self.stage_all(&upload, &source, base.as_ref()).boxed())
            .await?;
        let summary = ContentSummary {
            size,
            hash: source.file.hash(),
            sent_bytes,
            reused_bytes: size.saturating_sub(source.file.hole_bytes() + sent_bytes),
        };
        Ok(PendingWrite::new(
            target,
            precondition,
            StoredContent::staged(upload, summary),
        ))
    }

    /// Stages all of `source`, a page of extents at a time. Returns the number of bytes sent.
    async fn stage_all(
        &self,
        upload: &Arc<Upload>,
        source: &OpenVersion,
        base: Option<&BaseVersion>,
    ) -> Result<u64> {
        let mut sent_bytes = 0;
        let mut offset = 0;
        while offset < source.file.size {
            let mut lookups = Vec::new();
            while offset < source.file.size && lookups.len() < PAGE_EXTENTS_MAX {
                let placed = source.extent_at(offset).await?;
                offset = placed.bytes.end;
                lookups.push(
                    async move { (find_stored(upload, base, &placed).await, placed.bytes) }.boxed(),
                );
            }
            let mut lookups = stream::iter(lookups).buffered(CONCURRENT_READS_MAX).boxed();
            let mut stored = Vec::new();
            let mut sends = Vec::new();
            while let Some((found, bytes)) = lookups.next().await {
                match found? {
                    Some((extent, proof)) => {
                        self.writer.progress.advance(extent.bytes());
                        stored.push((bytes.start, extent, proof));
                    }
                    None => sends.push(self.send_extent(upload, source, bytes).boxed()),
                }
            }
            // Stage these first, because their proofs may expire while the others cross a slow link.
            upload.stage_stored(&stored).await?;
            let concurrency = self
                .writer
                .uploader
                .pacer
                .chunk_concurrency(source.mean_chunk_bytes());
            let mut sends = stream::iter(sends).buffer_unordered(concurrency).boxed();
            while let Some(bytes) = sends.try_next().await? {
                sent_bytes += bytes;
            }
        }
        Ok(sent_bytes)
    }

    /// Fetches, verifies and stores the extent that covers `span`. Returns the number of bytes sent.
    async fn send_extent(
        &self,
        upload: &Arc<Upload>,
        source: &OpenVersion,
        span: Range<u64>,
    ) -> Result<u64> {
        let progress = self.writer.progress;
        let deduplicates = match source.extent_at(span.start).await?.stored() {
            Extent::Hole(bytes) => {
                progress.advance(bytes);
                return Ok(0);
            }
            Extent::Inline(_) => true,
            // `find_stored` has looked up an entire chunk.
            Extent::Chunk(range) => !range.is_entire(),
        };
        let options = StoreOptions {
            deduplicates,
            progress,
            ..StoreOptions::default()
        };
        upload
            .store_from(span.start, source, span, &self.pacer, options)
            .await
    }
}

impl TransferBase<'_> {
    /// Opens the predecessor of the file at `path`, and its copy.
    async fn open(&self, path: &DfsPath) -> Result<Option<(OpenVersion, OpenVersion)>> {
        let path = self.renames.former_path(path).unwrap_or(path.clone());
        let original = try_open(self.source, &path).await?;
        let Some(original) = original.filter(|it| it.file.chunks() > 0) else {
            return Ok(None);
        };
        let copy = try_open(self.target, &path).await?;
        let copy = copy.filter(|copy| may_be_copy(&original.file, &copy.file));
        Ok(copy.map(|copy| (original, copy)))
    }
}

impl BaseVersion {
    async fn new(original: &OpenVersion, copy: OpenVersion) -> Result<BaseVersion> {
        let mut ranges = BTreeMap::new();
        let mut extents = original.extents(0..original.file.size);
        while ranges.len() < INDEX_ENTRIES_MAX
            && let Some(placed) = extents.try_next().await?
        {
            if let Extent::Chunk(range) = placed.stored() {
                ranges.insert(
                    (range.chunk.hash, range.offset),
                    (range, placed.bytes.start),
                );
            }
        }
        Ok(BaseVersion { copy, ranges })
    }

    /// Returns the target's extent with the bytes of this range of a source's chunk.
    async fn find(&self, wanted: ChunkRange) -> Result<Option<(Extent, Proof)>> {
        let nearest = self
            .ranges
            .range(..=(wanted.chunk.hash, wanted.offset))
            .next_back();
        // The source may have rewritten the chunk with another redundancy.
        let has_bytes = |range: &ChunkRange| {
            range.chunk.hash == wanted.chunk.hash && wanted.end() <= range.end()
        };
        let Some((_, (range, offset))) = nearest.filter(|(_, (range, _))| has_bytes(range)) else {
            return Ok(None);
        };
        let offset = offset + u64::from(wanted.offset - range.offset);
        let placed = self.copy.extent_at(offset).await?;
        let LocatedExtent::Chunk { proof, .. } = placed.extent else {
            return Ok(None);
        };
        let start = offset - placed.bytes.start;
        let extent = Extent::Chunk(proof.right).slice(start, start + u64::from(wanted.len));
        Ok(extent.map(|extent| (extent, proof)))
    }
}

/// Returns an extent that the target has with the bytes of `placed`: from the file's version in the
/// base, or a chunk that this user has stored, as in an interrupted run.
async fn find_stored(
    upload: &Upload,
    base: Option<&BaseVersion>,
    placed: &PlacedExtent,
) -> Result<Option<(Extent, Proof)>> {
    let Extent::Chunk(range) = placed.stored() else {
        return Ok(None);
    };
    if let Some(base) = base
        && let Some(found) = base.find(range).await?
        && found.1.right.chunk.redundancy.tolerance() >= upload.redundancy.tolerance()
    {
        return Ok(Some(found));
    }
    let proof = upload.look_up_equal(range).await?;
    Ok(proof.map(|proof| (Extent::Chunk(proof.right), proof)))
}

/// Opens a file; `None` if it is missing or unreadable.
async fn try_open(tree: &RemoteTree, path: &DfsPath) -> Result<Option<OpenVersion>> {
    let mut opened = tree.open_all(Vec::from_iter(tree.path(path))).await?;
    Ok(opened.pop().and_then(Result::ok))
}
