//! Reads files extent by extent, for a caller that stores them outside the cluster and skips the
//! chunks that it has already.

use crate::client::{Client, Files};
use crate::download::fetch::Fetcher;
use crate::download::piece::{Piece, PieceSource};
use crate::rpc::component::OpenBatcher;
use crate::transfer::memory::MemoryShare;
use crate::transfer::pacer::Pacer;
use crate::version::OpenVersion;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{ChunkRange, DfsPath, FileInfo, FileVersion, Kind, ReadLevel, Xattrs};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Files that are opened at a time. A response ends at `PAGE_BYTES_MAX` of inline content, and the
/// rest of a larger batch would be sent and looked up again.
const OPENS_MAX: usize = 512;
/// The requests that those opens share: the node serves one while the client decodes the other.
const OPEN_REQUESTS_MAX: usize = 2;

/// Opens files that share one bandwidth limit. Created by [`Files::exporter`].
pub struct Exporter {
    client: Client,
    memory: MemoryShare,
    opens: Semaphore,
    /// The client's own batcher takes no path of a snapshot, whose failure could be that of unrelated
    /// callers. A request opens either live files or those of snapshots.
    live_opens: OpenBatcher,
    snapshot_opens: OpenBatcher,
    pacer: Arc<Pacer>,
}

/// An open version of anything but a directory.
pub struct ExportFile {
    version: OpenVersion,
    pacer: Arc<Pacer>,
}

/// One extent of an [`ExportFile`].
pub struct ExportExtent(Piece);

impl Files<'_> {
    /// Returns a reader with at most `window_bytes` in flight. `None`: the bandwidth is
    /// unlimited.
    pub fn exporter(self, window_bytes: u64, bytes_per_second: Option<u64>) -> Exporter {
        Exporter {
            client: self.client.clone(),
            memory: self.client.memory().read.limited_to(window_bytes),
            opens: Semaphore::new(OPENS_MAX),
            live_opens: OpenBatcher::default(),
            snapshot_opens: OpenBatcher::pipelined(OPEN_REQUESTS_MAX),
            pacer: Arc::new(Pacer::new(window_bytes, bytes_per_second)),
        }
    }
}

impl Exporter {
    /// Returns the window, from which the caller takes memory for as long as it holds what it reads.
    pub fn memory(&self) -> &MemoryShare {
        &self.memory
    }

    /// Opens a version of a file (`None`: the current one). Concurrent calls share a request, also across directories.
    ///
    /// # Errors
    /// `not_found`; `denied` without read permission; `conflict` for a directory; `corrupt` if inline
    /// content does not match its hash.
    pub fn open<'a>(
        &'a self,
        path: &'a DfsPath,
        version: Option<FileVersion>,
    ) -> BoxFuture<'a, Result<ExportFile>> {
        Box::pin(async move {
            let _permit = self.opens.acquire().await;
            let rpc = &self.client.rpc;
            let batcher = if path.is_snapshot_path() {
                &self.snapshot_opens
            } else {
                &self.live_opens
            };
            let file = (path.clone(), version);
            let resolved = rpc.resolve_through(Some(batcher), file, ReadLevel::Linearizable);
            let version = OpenVersion::new(&self.client, path, resolved.await?)?;
            version.ensure_has_tags()?;
            if version.file.kind() == Kind::File {
                version.inline_content()?;
            }
            let pacer = self.pacer.clone();
            Ok(ExportFile { version, pacer })
        })
    }
}

impl ExportFile {
    /// Returns the attributes of the version.
    pub fn info(&self) -> &FileInfo {
        &self.version.file
    }

    /// Returns its extended attributes.
    pub fn xattrs(&self) -> &Xattrs {
        &self.version.xattrs
    }

    /// Yields its extents in order, and ends after an error. A link or special file has none.
    pub fn extents(&self) -> BoxStream<'_, Result<ExportExtent>> {
        let size = self
            .version
            .ensure_regular()
            .map_or(0, |()| self.version.file.size);
        self.version.pieces(0..size).map_ok(ExportExtent).boxed()
    }

    /// Returns the verified bytes of one of its extents; none for a hole.
    ///
    /// # Errors
    /// `corrupt` if no node has an intact copy; `unavailable` while one that may have it is down.
    pub fn read<'a>(&'a self, extent: &'a ExportExtent) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            match &extent.0.source {
                PieceSource::Hole => Ok(Bytes::new()),
                PieceSource::Inline(data) => {
                    self.pacer.throttle(data.len() as u64).await;
                    Ok(data.clone())
                }
                PieceSource::Chunk(source) => {
                    let fetcher = Fetcher::of(&self.version, &self.pacer);
                    // Boxed to keep this future small: most files are inline.
                    Box::pin(fetcher.read(source, &mut |_| {})).await
                }
            }
        })
    }
}

impl ExportExtent {
    /// Returns the number of bytes of the file that it covers.
    pub fn bytes(&self) -> u64 {
        self.0.len()
    }

    /// Returns whether it consists of zeros that take no space.
    pub fn is_hole(&self) -> bool {
        matches!(self.0.source, PieceSource::Hole)
    }

    /// Returns its place in a chunk; `None` for a hole and for inline content.
    pub fn chunk_range(&self) -> Option<ChunkRange> {
        match &self.0.source {
            PieceSource::Chunk(source) => Some(source.range),
            PieceSource::Hole | PieceSource::Inline(_) => None,
        }
    }
}
