//! Places open versions at local names, with their attributes. Used by file and tree downloads.

use crate::client::Client;
use crate::download::content::ContentDownload;
use crate::download::options::GetOptions;
use crate::local::{Attributes, ContentIdentity, Entry, PartFile};
use crate::transfer::memory::MemoryShare;
use crate::transfer::pacer::Pacer;
use crate::transfer::progress::Progress;
use crate::transfer::report::{GetReport, NotKept};
use crate::version::OpenVersion;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{Attrs, Content, FileInfo, Special, Xattrs};
use std::ops::Range;
use std::sync::Arc;

/// What all files of one download share.
pub(crate) struct Download<'a> {
    client: &'a Client,
    pub(crate) options: &'a GetOptions,
    progress: &'a dyn Progress,
    pacer: Pacer,
    /// The download's window. It must not wait for the `read` share, which stalled streams may fill.
    memory: MemoryShare,
    /// Keep the copies that an earlier run has placed.
    pub(crate) keeps_copies: bool,
}

/// How a version gets to its local name.
pub(crate) enum Plan {
    /// Everything came with the version.
    Local(LocalWrite),
    Paged(PagedWrite),
}

/// The placement of a version that needs no further request. Its one step does blocking I/O, so
/// that many can share a trip to the blocking pool.
pub(crate) struct LocalWrite {
    placement: Placement,
    body: Body,
}

/// The placement of a version whose extents must be fetched.
pub(crate) struct PagedWrite {
    placement: Placement,
    version: Box<OpenVersion>,
    bytes: Range<u64>,
}

enum Body {
    Bytes(Bytes),
    Special(Special),
    /// A special file that was not asked for.
    LeftOut,
}

/// The local side of one version. Its methods do blocking I/O.
struct Placement {
    target: Entry,
    file: FileInfo,
    attributes: Attributes,
    force: bool,
    keeps_copy: bool,
    /// That copy may have further names: the file has some too, or the download neither keeps
    /// hard links nor overwrites.
    may_have_links: bool,
    /// The tag of a temporary name.
    random: u64,
    report: GetReport,
}

impl<'a> Download<'a> {
    pub(crate) fn new(
        client: &'a Client,
        options: &'a GetOptions,
        progress: &'a dyn Progress,
    ) -> Download<'a> {
        let window = client.memory().read.limited_to(options.window_bytes);
        Download {
            client,
            options,
            progress,
            pacer: options.pacer(),
            memory: window.without_outer_limits(),
            keeps_copies: false,
        }
    }

    /// Selects the attributes that the options ask for.
    fn attributes(&self, attrs: &Attrs, xattrs: Xattrs) -> Attributes {
        let rpc = &self.client.rpc;
        let (reader, group) = rpc.with_hello(|hello| (hello.user.0, hello.group.0));
        if !self.options.archive {
            Attributes::basic(attrs, reader)
        } else if self.options.force {
            Attributes::all(attrs, xattrs, group).replacing_xattrs()
        } else {
            Attributes::all(attrs, xattrs, group)
        }
    }

    /// Prepares the placement of a version, and returns it with the number of bytes to write.
    ///
    /// # Errors
    /// `usage` for a range beyond the end; `corrupt` if inline content does not match its hash.
    pub(crate) async fn plan(&self, version: OpenVersion, target: Entry) -> Result<(Plan, u64)> {
        let (body, bytes) = match &version.file.content {
            Content::Special(special) if self.options.range.is_none() => {
                let is_wanted = self.options.archive || matches!(special, Special::Symlink(_));
                let body = is_wanted.then(|| Body::Special(special.clone()));
                (Some(body.unwrap_or(Body::LeftOut)), 0..0)
            }
            _ => {
                version.ensure_regular()?;
                let bytes = self.options.bytes_of(version.file.size);
                let bytes = bytes.map_err(|e| e.at(&version.path))?;
                let cut = |content: Bytes| content.slice(bytes.start as usize..bytes.end as usize);
                let content = version.inline_content()?.map(cut);
                if let Some(content) = &content {
                    self.pacer.throttle(content.len() as u64).await;
                }
                (content.map(Body::Bytes), bytes)
            }
        };
        let len = bytes.end - bytes.start;
        let placement = Placement {
            report: GetReport {
                local: Some(target.path()),
                ..version.report(len)
            },
            target,
            file: version.file.clone(),
            attributes: self.attributes(&version.file.attrs, version.xattrs.clone()),
            force: self.options.force,
            keeps_copy: self.keeps_copies,
            may_have_links: if self.options.archive {
                version.file.links() > 1
            } else {
                !self.options.force
            },
            random: self.client.env().rng.u64(),
        };
        let plan = match body {
            Some(body) => Plan::Local(LocalWrite { placement, body }),
            None => Plan::Paged(PagedWrite {
                placement,
                version: Box::new(version),
                bytes,
            }),
        };
        Ok((plan, len))
    }

    /// Runs the writes one after another. A result is `None` if a special file was left out.
    pub(crate) async fn write_local(
        &self,
        writes: Vec<LocalWrite>,
    ) -> Vec<Result<Option<GetReport>>> {
        let run_all = move || writes.into_iter().map(LocalWrite::run).collect::<Vec<_>>();
        let results = self.client.env().run_blocking(run_all).await;
        let reports = results.iter().flatten().flatten();
        let sizes = reports.map(|done| done.size);
        self.progress.advance(sizes.fold(0, u64::saturating_add));
        results
    }

    /// Downloads a version through a part file, and closes it.
    pub(crate) async fn write_paged(&self, write: PagedWrite) -> Result<GetReport> {
        let version = &write.version;
        let bytes = write.bytes;
        let written = self.fetch(version, bytes, write.placement).await;
        version.close().await;
        written.map_err(|e| e.at(&version.path))
    }

    async fn fetch(
        &self,
        version: &OpenVersion,
        bytes: Range<u64>,
        placement: Placement,
    ) -> Result<GetReport> {
        let env = self.client.env();
        let len = bytes.end - bytes.start;
        let is_resumable = self.options.range.is_none() && version.file.chunks() > 1;
        let identity = is_resumable.then(|| ContentIdentity {
            cluster: self.client.rpc.with_hello(|hello| hello.cluster),
            path: version.path.clone(),
            etag: version.file.etag(),
        });
        let opened = env.run_blocking(move || placement.open_part(identity.as_ref()));
        let (placement, part) = opened.await?;
        let Some(part) = part.map(Arc::new) else {
            self.progress.advance(len);
            return Ok(placement.report);
        };
        version.expect_to_read(len);
        let content = ContentDownload {
            version,
            bytes,
            part: &part,
            pacer: &self.pacer,
            memory: &self.memory,
            progress: self.progress,
        };
        let transferred = content.run().await?;
        let part = Arc::into_inner(part);
        let part = part.ok_or_else(|| Error::failed("a write to the local file is in flight"))?;
        let report = env.run_blocking(move || placement.finish(part)).await?;
        Ok(GetReport {
            fetched_bytes: transferred.fetched_bytes,
            kept_bytes: transferred.kept_bytes,
            ..report
        })
    }
}

impl LocalWrite {
    fn run(self) -> Result<Option<GetReport>> {
        let mut placement = self.placement;
        match self.body {
            Body::LeftOut => Ok(None),
            _ if placement.is_in_place()? => Ok(Some(placement.report)),
            Body::Special(special) => placement.place_special(&special),
            Body::Bytes(bytes) => {
                let part = PartFile::temporary(&placement.target, placement.random)?;
                let written = part.file.write_all_at(&bytes, 0);
                written.map_err(|e| part.file.write_error(e))?;
                placement.report.fetched_bytes = bytes.len() as u64;
                placement.finish(part).map(Some)
            }
        }
    }
}

impl Placement {
    /// Returns true if the target is a copy of the version, and false if it may be written.
    fn is_in_place(&mut self) -> Result<bool> {
        let target = &self.target;
        let file = &self.file;
        if self.keeps_copy
            && let Some(not_kept) =
                target.keep_copy(file, &self.attributes, self.force, self.may_have_links)?
        {
            self.report.not_kept = not_kept;
            self.report.kept_bytes = self.report.size.saturating_sub(file.hole_bytes());
            return Ok(true);
        }
        target.ensure_replaceable(self.force)?;
        target.prepare_change();
        Ok(false)
    }

    /// Opens a part file of the final size; none if the target is in place.
    fn open_part(mut self, identity: Option<&ContentIdentity>) -> Result<(Self, Option<PartFile>)> {
        if self.is_in_place()? {
            return Ok((self, None));
        }
        let resumable = identity.map(|identity| PartFile::resumable(&self.target, identity));
        let part = match resumable.transpose()?.flatten() {
            Some(part) => part,
            None => PartFile::temporary(&self.target, self.random)?,
        };
        part.set_len(self.report.size)?;
        Ok((self, Some(part)))
    }

    fn finish(mut self, part: PartFile) -> Result<GetReport> {
        self.report.not_kept = part.finish(&self.attributes, self.force)?;
        Ok(self.report)
    }

    fn place_special(self, special: &Special) -> Result<Option<GetReport>> {
        let target = self.target;
        let report = self.report;
        let placed = target.place_special(special, &self.attributes, self.force, self.random)?;
        Ok(placed.map(|not_kept| GetReport { not_kept, ..report }))
    }
}

impl OpenVersion {
    /// Returns the report of a read of `size` bytes that has not transferred anything yet.
    pub(super) fn report(&self, size: u64) -> GetReport {
        GetReport {
            path: self.path.clone(),
            local: None,
            etag: self.file.etag(),
            special: match &self.file.content {
                Content::Special(special) => Some(special.clone()),
                _ => None,
            },
            size,
            hash: self.file.hash(),
            chunks: self.file.chunks(),
            fetched_bytes: 0,
            kept_bytes: 0,
            not_kept: NotKept::default(),
        }
    }
}
