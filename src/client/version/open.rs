//! Opens file versions and lists their extents.

use crate::client::{Client, Files};
use crate::version::extents::{ExtentCache, PlacedExtent};
use crate::version::pin::Pin;
use crate::version::ticket::{RENEW_AFTER, Ticket};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::{EMBEDDED_BYTES_MAX, UNPINNED_READ_BYTES_MAX};
use dfs_core::types::{DfsPath, Extent, FileInfo, FileVersion, Kind, Pages, ReadLevel, Xattrs};
use dfs_proto::{ExtentPage, LocatedExtent, Resolved, TagsWithheld};
use futures::stream::{self, BoxStream, StreamExt};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// One version of a file, readable for as long as this value lives.
///
/// The version is pinned after `PIN_AFTER`, or sooner after [`OpenVersion::expect_to_read`].
pub(crate) struct OpenVersion {
    pub(crate) client: Client,
    /// The path by which the version was opened; only for messages.
    pub(crate) path: DfsPath,
    pub(crate) file: FileInfo,
    pub(crate) xattrs: Xattrs,
    pub(super) cached: parking_lot::Mutex<ExtentCache>,
    /// Locked while a page is fetched.
    pub(super) fetching: Mutex<()>,
    /// `None` unless the content is paged.
    pub(super) hold: Option<(Arc<Ticket>, Pin)>,
}

impl Files<'_> {
    /// Opens a version (`None`: the current one) of anything but a directory.
    ///
    /// # Errors
    /// `not_found`; `denied` without read permission; `conflict` for a directory.
    pub(crate) async fn open_version(
        self,
        path: &DfsPath,
        version: Option<FileVersion>,
        level: ReadLevel,
    ) -> Result<OpenVersion> {
        let mut opened = self.open_some(&[(path.clone(), version)], level).await?;
        opened.pop().expect("at least one file is opened")
    }

    /// Opens as many of the first `files` as one request can, and at least one unless there are
    /// none. Returns their results in order; the caller repeats the call for the rest.
    ///
    /// # Errors
    /// Only the failure of the entire request, such as `unavailable`.
    pub(crate) async fn open_some(
        self,
        files: &[(DfsPath, Option<FileVersion>)],
        level: ReadLevel,
    ) -> Result<Vec<Result<OpenVersion>>> {
        let results = self.rpc.resolve_some(files, level).await?;
        let opened = results.into_iter().zip(files).map(|(result, (path, _))| {
            let opened = result.and_then(|resolved| OpenVersion::new(self.client, path, resolved));
            opened.map_err(|e| e.at(path))
        });
        Ok(opened.collect())
    }
}

impl OpenVersion {
    pub(crate) fn new(
        client: &Client,
        path: &DfsPath,
        mut resolved: Resolved,
    ) -> Result<OpenVersion> {
        let mut cached = ExtentCache::default();
        let received = Instant::now();
        for placed in place_extents(client, resolved.first, resolved.file.size)? {
            cached.insert(placed, received);
        }
        let renewal = resolved.file.attrs.extensions.take();
        let hold = resolved.ticket.map(|ticket| {
            let ticket = Arc::new(Ticket::new(client.rpc.clone(), ticket, renewal));
            (ticket.clone(), Pin::start(client.env(), ticket))
        });
        Ok(OpenVersion {
            client: client.clone(),
            path: path.clone(),
            file: resolved.file,
            xattrs: resolved.xattrs,
            cached: cached.into(),
            fetching: Mutex::default(),
            hold,
        })
    }

    /// Checks that the version has content.
    ///
    /// # Errors
    /// `conflict`, naming the kind, for a symbolic link or a special file.
    pub(crate) fn ensure_regular(&self) -> Result<()> {
        match self.file.kind() {
            Kind::File => Ok(()),
            kind => Err(Reason::NotRegularFile { kind }.at(&self.path)),
        }
    }

    /// Pins the version at once if reading this many bytes may take long.
    pub(crate) fn expect_to_read(&self, bytes: u64) {
        let has_index = matches!(self.file.content.pages(), Some(Pages::Index { .. }));
        let stored_bytes = self.file.size.saturating_sub(self.file.hole_bytes());
        if let Some((_, pin)) = &self.hold
            && (has_index || bytes.min(stored_bytes) > UNPINNED_READ_BYTES_MAX)
        {
            pin.hurry();
        }
    }

    /// Yields the entire extents that overlap `bytes`, in order, and ends after an error. `bytes`
    /// must lie within a regular file. Fails like [`OpenVersion::extent_at`].
    pub(crate) fn extents(&self, bytes: Range<u64>) -> BoxStream<'_, Result<PlacedExtent>> {
        let next = move |rest: Range<u64>| async move {
            if rest.is_empty() {
                return Ok(None);
            }
            let extent = self.extent_at(rest.start).await?;
            let rest = extent.bytes.end..rest.end;
            Ok(Some((extent, rest)))
        };
        stream::try_unfold(bytes, next).boxed()
    }

    /// Returns the extent that contains `offset`. Its proof has at least five minutes left, unless
    /// this machine was suspended.
    ///
    /// # Errors
    /// `conflict` with `Reason::VersionExpired` if the version was dropped before it was pinned;
    /// `denied` with `Reason::ReadRevoked` if the user may no longer read the file.
    pub(crate) async fn extent_at(&self, offset: u64) -> Result<PlacedExtent> {
        // Every read and every copy passes here for each extent.
        self.client.ensure_not_cancelled()?;
        // Inline content has no proofs that could get old.
        let is_fresh = |received: Instant| self.hold.is_none() || received.elapsed() < RENEW_AFTER;
        self.find_or_fetch(offset, is_fresh).await
    }

    /// Returns the extent that contains `offset`, as the cluster describes it now: with a new proof
    /// and the current owners. Concurrent calls for one page share a request. Success also shows
    /// that the extent's chunk has not been collected. Fails like [`OpenVersion::extent_at`].
    pub(crate) async fn refresh_extent(&self, offset: u64) -> Result<PlacedExtent> {
        let asked = Instant::now();
        let is_fresh = |received: Instant| self.hold.is_none() || received > asked;
        self.find_or_fetch(offset, is_fresh).await
    }

    /// Returns those of the extents that overlap `bytes` which are known without a request.
    pub(crate) fn cached_extents(&self, bytes: Range<u64>) -> Vec<(Range<u64>, Extent)> {
        let cached = self.cached.lock();
        let found = cached.within(bytes);
        Vec::from_iter(found.map(|(placed, _)| (placed.bytes.clone(), placed.stored())))
    }

    /// Returns whether the entire content is one inline extent.
    pub(crate) fn is_inline(&self) -> bool {
        let first = self.cached_extents(0..1);
        matches!(&first[..], [(bytes, Extent::Inline(_))] if bytes.end == self.file.size)
    }

    /// Takes the cached extents from `earlier`, of which edits of the `edited` ranges have made this
    /// version. Their proofs stay valid, because a proof names only a chunk.
    pub(crate) fn inherit_extents(&self, earlier: &OpenVersion, edited: &[Range<u64>]) {
        // Without a ticket, a version could not fetch its extents again.
        if self.hold.is_some() && earlier.hold.is_some() {
            let inherited = std::mem::take(&mut *earlier.cached.lock());
            self.cached.lock().inherit(inherited, edited);
        }
    }

    async fn find_or_fetch(
        &self,
        offset: u64,
        is_fresh: impl Fn(Instant) -> bool,
    ) -> Result<PlacedExtent> {
        let find = || {
            let cached = self.cached.lock();
            let (placed, received) = cached.within(offset..offset.saturating_add(1)).next()?;
            is_fresh(*received).then(|| placed.clone())
        };
        if let Some(placed) = find() {
            return Ok(placed);
        }
        let _fetching = self.fetching.lock().await;
        if let Some(placed) = find() {
            return Ok(placed);
        }
        let page = Box::pin(self.fetch_page(offset)).await;
        let page = page.map_err(|e| e.at(&self.path))?;
        let found = page.iter().find(|it| it.bytes.contains(&offset)).cloned();
        let received = Instant::now();
        let mut cached = self.cached.lock();
        for placed in page {
            cached.insert(placed, received);
        }
        found.ok_or_else(|| bad_extents().at(&self.path))
    }

    async fn fetch_page(&self, offset: u64) -> Result<Vec<PlacedExtent>> {
        let (ticket, _) = self.hold.as_ref().ok_or_else(bad_extents)?;
        place_extents(&self.client, ticket.page(offset).await?, self.file.size)
    }

    /// Releases the pin, and waits briefly until that is done. Dropping the version releases it
    /// too, but only if the process lives long enough.
    pub(crate) async fn close(&self) {
        if let Some((_, pin)) = &self.hold {
            pin.release().await;
        }
    }

    /// Ensures that a copy with its extended attributes would have its tags.
    pub(crate) fn ensure_has_tags(&self) -> Result<()> {
        TagsWithheld::ensure_absent(&self.file).map_err(|error| error.at(&self.path))
    }
}

/// Validates a page of a file of `size` bytes, and returns its extents.
pub(crate) fn place_extents(
    client: &Client,
    page: ExtentPage,
    size: u64,
) -> Result<Vec<PlacedExtent>> {
    client.rpc.pool().learn_nodes(&page.nodes);
    let mut offset = page.offset;
    let place = |extent: LocatedExtent| {
        let start = offset;
        let stored = extent.extent();
        offset = start.saturating_add(stored.bytes());
        let bytes = start..offset;
        let is_valid = match stored {
            // A write that this client has queued is resolved as it was embedded.
            Extent::Inline(_) => (1..=EMBEDDED_BYTES_MAX).contains(&stored.bytes()),
            Extent::Hole(_) | Extent::Chunk(_) => stored.is_valid(),
        };
        (is_valid && offset <= size).then_some(PlacedExtent {
            bytes,
            extent,
            remainder: None,
        })
    };
    let extents: Option<_> = page.extents.into_iter().map(place).collect();
    extents.ok_or_else(bad_extents)
}

/// Returns the error for extents that do not cover their file.
pub(crate) fn bad_extents() -> Error {
    Error::new(Code::Corrupt, "the file's extents do not match its size")
        .hint("run `dfs fsck` on it")
}
