//! Opens file versions and lists their extents.

use crate::client::{Client, Files};
use crate::version::pin::Pin;
use crate::version::ticket::{RENEW_AFTER, Ticket};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::UNPINNED_READ_BYTES_MAX;
use dfs_core::types::{DfsPath, FileInfo, FileVersion, Kind, Pages, ReadLevel, Xattrs};
use dfs_proto::{ExtentPage, LocatedExtent, Resolved};
use futures::stream::{self, BoxStream, StreamExt};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Pages that one open version keeps, at about 40 KiB each. With the default chunk size they cover
/// 128 GiB.
const CACHED_PAGES_MAX: usize = 32;

/// One version of a file, readable for as long as this value lives.
///
/// The version is pinned after `PIN_AFTER`, or sooner after [`OpenVersion::expect_to_read`].
pub(crate) struct OpenVersion {
    pub(crate) client: Client,
    /// The path by which the version was opened; only for messages.
    pub(crate) path: DfsPath,
    pub(crate) file: FileInfo,
    pub(crate) xattrs: Xattrs,
    /// The most recently fetched pages, the newest last. Locked while another is fetched.
    pages: Mutex<VecDeque<Page>>,
    /// `None` unless the content is paged.
    hold: Option<(Arc<Ticket>, Pin)>,
}

/// An extent with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlacedExtent {
    /// The bytes of the file that the extent covers.
    pub(crate) bytes: Range<u64>,
    pub(crate) extent: LocatedExtent,
}

struct Page {
    extents: Vec<PlacedExtent>,
    received: Instant,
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
        let first = Page::new(client, resolved.first, resolved.file.size)?;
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
            pages: Mutex::new([first].into()),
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
        // Inline content has no proofs that could get old.
        let is_fresh = |page: &Page| self.hold.is_none() || page.received.elapsed() < RENEW_AFTER;
        self.find_or_fetch(offset, is_fresh).await
    }

    /// Returns the extent that contains `offset`, as the cluster describes it now: with a new proof
    /// and the current owners. Concurrent calls for one page share a request. Success also shows
    /// that the extent's chunk has not been collected. Fails like [`OpenVersion::extent_at`].
    pub(crate) async fn refresh_extent(&self, offset: u64) -> Result<PlacedExtent> {
        let asked = Instant::now();
        let is_fresh = |page: &Page| self.hold.is_none() || page.received > asked;
        self.find_or_fetch(offset, is_fresh).await
    }

    async fn find_or_fetch(
        &self,
        offset: u64,
        is_fresh: impl Fn(&Page) -> bool,
    ) -> Result<PlacedExtent> {
        let mut pages = self.pages.lock().await;
        let mut fresh = pages.iter().rev().filter(|page| is_fresh(page));
        if let Some(extent) = fresh.find_map(|page| page.find(offset)) {
            return Ok(extent.clone());
        }
        let page = self.fetch_page(offset).await;
        let page = page.map_err(|e| e.at(&self.path))?;
        let extent = page.find(offset).cloned();
        pages.retain(|old| old.find(offset).is_none());
        if pages.len() == CACHED_PAGES_MAX {
            pages.pop_front();
        }
        pages.push_back(page);
        extent.ok_or_else(|| bad_extents().at(&self.path))
    }

    async fn fetch_page(&self, offset: u64) -> Result<Page> {
        let (ticket, _) = self.hold.as_ref().ok_or_else(bad_extents)?;
        Page::new(&self.client, ticket.page(offset).await?, self.file.size)
    }

    /// Releases the pin, and waits briefly until that is done. Dropping the version releases it
    /// too, but only if the process lives long enough.
    pub(crate) async fn close(&self) {
        if let Some((_, pin)) = &self.hold {
            pin.release().await;
        }
    }
}

impl Page {
    /// Validates a page of a file of `size` bytes.
    fn new(client: &Client, page: ExtentPage, size: u64) -> Result<Page> {
        client.rpc.pool().learn_nodes(&page.nodes);
        let mut offset = page.offset;
        let place = |extent: LocatedExtent| {
            let start = offset;
            let stored = extent.extent();
            offset = start.saturating_add(stored.bytes());
            let bytes = start..offset;
            (stored.is_valid() && offset <= size).then_some(PlacedExtent { bytes, extent })
        };
        let extents: Option<_> = page.extents.into_iter().map(place).collect();
        Ok(Page {
            extents: extents.ok_or_else(bad_extents)?,
            received: Instant::now(),
        })
    }

    fn find(&self, offset: u64) -> Option<&PlacedExtent> {
        let before = |extent: &PlacedExtent| extent.bytes.end <= offset;
        let extent = self.extents.get(self.extents.partition_point(before))?;
        extent.bytes.contains(&offset).then_some(extent)
    }
}

fn bad_extents() -> Error {
    Error::new(Code::Corrupt, "the file's extents do not match its size")
        .hint("run `dfs fsck` on it")
}
