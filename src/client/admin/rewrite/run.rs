//! Walks a tree and rewrites its files. It keeps no state: a repeated run finds nothing to do in a
//! finished file, and the cluster recognises the chunks of an unfinished one.

use crate::admin::rewrite::plan::RewritePlanner;
use crate::api::error::is_concurrent_change;
use crate::api::error::{is_transient, lacks_permission};
use crate::client::{Client, Files};
use crate::fs::walk::{TreeWalk, WalkOptions, WalkStep};
use crate::rpc::change::ChangeRequest;
use crate::transfer::progress::Progress;
use crate::transfer::report::TreeChange;
use crate::tree::verbs::ApplyOptions;
use crate::upload::options::PutOptions;
use crate::upload::pipeline::compose::Composer;
use crate::upload::pipeline::store::StoreOptions;
use crate::upload::pipeline::uploader::Uploader;
use crate::version::{OpenVersion, PlacedExtent};
use dfs_core::error::{Code, Error, Reason, Result, VersioningReason};
use dfs_core::types::{
    Compression, DfsPath, FileInfo, Kind, Precondition, ReadLevel, Redundancy, Retention,
    SET_ID_BITS, Settings,
};
use dfs_proto::{AttrChanges, Body, EntryInfo, Op, PosixOptions, Target, Write};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use std::ops::Range;
use std::time::Duration;

/// Options for [`Files::apply_policy`].
#[derive(Clone, Debug, Default)]
pub struct RewriteOptions {
    /// Skips the files that were modified within this time. `None`: skips none.
    pub older: Option<Duration>,
    /// Where the policy compresses, also rewrites the files that no such run has rewritten before.
    /// The metadata does not show whether their chunks are compressed.
    pub compress: bool,
    /// The limits of the run, and whether it is a dry run.
    pub apply: ApplyOptions,
}

impl RewriteOptions {
    /// Returns an uploader with these limits.
    pub(super) fn uploader(&self, client: &Client) -> Uploader {
        let limits = PutOptions {
            window_bytes: self.apply.window_bytes,
            bytes_per_second: self.apply.bytes_per_second,
            ..PutOptions::default()
        };
        Uploader::new(client, &limits)
    }
}

/// The result of [`Files::apply_policy`]. Each regular file is in one of the first five counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RewriteReport {
    /// Files that have new chunks; in a dry run, that would get them.
    pub rewritten: u64,
    /// Files that were stored as their policy demands.
    pub unchanged: u64,
    /// Files that are too recent, locked or retained, or that only another user may rewrite.
    pub skipped: u64,
    /// Files that another writer changed, moved or removed meanwhile.
    pub conflicts: u64,
    /// Files and directories whose errors were passed to the progress.
    pub failed: u64,
    /// The bytes of the new chunks, without their redundancy.
    pub bytes: u64,
    /// Older versions of the rewritten files that have chunks, which stay as they are.
    pub old_versions: u64,
}

/// The state that the files of one run share.
pub(super) struct TreeRewrite<'a> {
    pub(super) uploader: Uploader,
    pub(super) options: &'a RewriteOptions,
    pub(super) progress: &'a dyn Progress,
    /// The files were listed as cold. One that no longer is counts as a conflict.
    pub(super) is_for_cold_files: bool,
    pub(super) report: Mutex<RewriteReport>,
}

/// The new chunks of one file.
struct FilePlan {
    spans: Vec<Range<u64>>,
    /// Their erasure code, if the file is cold. `None`: they are stored like new content.
    code: Option<Redundancy>,
}

impl<'a> Files<'a> {
    /// Gives the current version of each file at or below `path` the redundancy of its policy. A
    /// rewritten file gets a new ETag, and keeps its content, its attributes and its older versions.
    /// Under a policy for cold files, a file gets the code if it is cold or has a coded chunk.
    /// A concurrent change always wins.
    ///
    /// # Errors
    /// Only failures of the whole run: `path` is missing or in a snapshot, or the cluster is
    /// unavailable or full.
    pub fn apply_policy(
        self,
        path: &'a DfsPath,
        options: &'a RewriteOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<RewriteReport>> {
        Box::pin(async move {
            path.ensure_live()?;
            let run = TreeRewrite {
                uploader: options.uploader(self.client),
                options,
                progress,
                is_for_cold_files: false,
                report: Mutex::default(),
            };
            match self.client.fs().stat(path, ReadLevel::Linearizable).await? {
                EntryInfo::File(file) => {
                    progress.expect(0, file.size);
                    run.visit(path.clone(), file).await?;
                }
                info => {
                    if let EntryInfo::Dir(dir) = info {
                        progress.expect(0, dir.stats.bytes);
                    }
                    run.visit_tree(path).await?;
                }
            }
            Ok(run.report.into_inner())
        })
    }
}

impl TreeRewrite<'_> {
    fn visit_tree(&self, root: &DfsPath) -> BoxFuture<'_, Result<()>> {
        let options = WalkOptions {
            attrs: true,
            ..WalkOptions::default()
        };
        let walk = self.uploader.client.fs().walk(root, options);
        let next = |mut walk: TreeWalk| async move {
            Ok::<_, Error>(walk.try_next().await?.map(|step| (step, walk)))
        };
        let visit = move |step: WalkStep| async move {
            match step {
                WalkStep::Entry(entry) => match entry.info {
                    EntryInfo::File(file) => self.visit(entry.path, file).await,
                    _ => Ok(()),
                },
                WalkStep::Failed(error) => self.fail(*error),
                WalkStep::Page | WalkStep::Leave(_) => Ok(()),
            }
        };
        let steps = stream::try_unfold(walk, next).boxed();
        steps
            .try_for_each_concurrent(self.options.apply.jobs.max(1), visit)
            .boxed()
    }

    /// Rewrites one listed file if it needs that, and counts it.
    pub(super) async fn visit(&self, path: DfsPath, listed: FileInfo) -> Result<()> {
        if listed.kind() != Kind::File {
            return Ok(());
        }
        let mut reported_bytes = 0;
        if listed.chunks() == 0 {
            self.report.lock().unchanged += 1;
        } else if self.is_recent(&listed) {
            self.report.lock().skipped += 1;
        } else {
            match self.convert(&path).boxed().await {
                Ok(bytes) => reported_bytes = bytes,
                Err(error) => self.count_error(error.at(&path))?,
            }
        }
        self.progress
            .advance(listed.size.saturating_sub(reported_bytes));
        Ok(())
    }

    fn is_recent(&self, file: &FileInfo) -> bool {
        self.options
            .older
            .is_some_and(|older| self.age(file) < older)
    }

    fn age(&self, file: &FileInfo) -> Duration {
        let now = self.uploader.client.env().clock.wall();
        let age_ms = now.0.saturating_sub(file.attrs.mtime.wall_time().0);
        Duration::from_millis(age_ms.try_into().unwrap_or(0))
    }

    fn is_cold(&self, file: &FileInfo, settings: &Settings) -> bool {
        let after = settings
            .cold
            .map(|cold| Duration::from_millis(cold.after_ms));
        after.is_some_and(|after| self.age(file) >= after)
    }

    /// Decides which bytes of a file become new chunks.
    async fn plan(
        &self,
        source: &OpenVersion,
        settings: &Settings,
        rewrites_all: bool,
    ) -> Result<FilePlan> {
        let size = source.file.size;
        let mut as_new = RewritePlanner::new(settings, size, rewrites_all);
        let mut as_cold = RewritePlanner::new(&settings.for_cold_files(), size, rewrites_all);
        let mut is_cold = self.is_cold(&source.file, settings);
        let mut extents = source.extents(0..size);
        while let Some(placed) = extents.try_next().await? {
            let extent = placed.stored();
            // Replicating it now would only have it converted again.
            is_cold |= extent
                .chunk()
                .is_some_and(|it| it.chunk.redundancy.is_erasure_coded());
            as_new.push(&extent);
            as_cold.push(&extent);
        }
        let code = settings.cold.filter(|_| is_cold).map(|cold| cold.code);
        let spans = if code.is_some() { as_cold } else { as_new }.finish();
        Ok(FilePlan { spans, code })
    }

    /// Plans and rewrites a file. Returns the bytes of its new chunks, which are reported as progress.
    async fn convert(&self, path: &DfsPath) -> Result<u64> {
        let client = &self.uploader.client;
        let dir = path.parent().unwrap_or_else(DfsPath::root);
        let settings = self.uploader.policies.settings_in(client, &dir).await?;
        let resolved = client
            .rpc
            .resolve_shared((path.clone(), None), ReadLevel::Linearizable)
            .await?;
        let source = OpenVersion::new(client, path, resolved)?;
        source.ensure_regular()?;
        let file = &source.file;
        if self.is_for_cold_files && !self.is_cold(file, &settings) {
            self.report.lock().conflicts += 1;
            return Ok(0);
        }

        let compressed = file.rewrite().map_or(Compression::Off, |it| it.compression);
        let compresses = self.options.compress && compressed < settings.compression;
        let plan = self.plan(&source, &settings, compresses).await?;
        let spans = &plan.spans;
        if spans.is_empty() {
            self.report.lock().unchanged += 1;
            return Ok(0);
        }
        self.ensure_permitted(file, &settings)?;
        let old_versions = self.count_old_versions(&source).await?;
        let bytes: u64 = spans.iter().map(|span| span.end - span.start).sum();
        self.progress.planned(TreeChange::Update, path.as_str());
        if self.options.apply.dry_run {
            self.progress.advance(bytes);
        } else {
            let known = if compresses {
                settings.compression
            } else {
                compressed.min(settings.compression)
            };
            let rewritten = self.rewrite(&source, &plan, known).await;
            // Otherwise the pin would keep the replaced chunks after this process has ended.
            source.close().await;
            rewritten?;
        }
        let mut report = self.report.lock();
        report.rewritten += 1;
        report.bytes += bytes;
        report.old_versions += old_versions;
        Ok(bytes)
    }

    /// Fails before any transfer if the shard would reject the commit because of the file's owner
    /// or of Object Lock.
    fn ensure_permitted(&self, file: &FileInfo, settings: &Settings) -> Result<()> {
        let client = &self.uploader.client;
        let reject = |why: VersioningReason| Err(Reason::from(why).into());
        if file.has_legal_hold() {
            return reject(VersioningReason::LegalHold);
        }
        if let Some(Retention { mode, until, .. }) = file.retention()
            && client.env().clock.wall() < until.wall_time()
        {
            let version = file.version;
            return reject(VersioningReason::Retained {
                version,
                mode,
                until,
            });
        }
        if settings.versioning.is_some() && !client.rpc.with_hello(|hello| hello.admin) {
            return reject(VersioningReason::OnlyAdminRewrites);
        }
        let attrs = &file.attrs;
        let is_permitted = client.rpc.with_hello(|hello| {
            hello.admin || hello.user.0 == attrs.uid && attrs.mode & SET_ID_BITS == 0
        });
        if is_permitted {
            Ok(())
        } else {
            Err(Reason::OnlyOwnerRewrites.into())
        }
    }

    async fn count_old_versions(&self, source: &OpenVersion) -> Result<u64> {
        if self.is_for_cold_files || source.file.content_etag().version.0 == 1 {
            return Ok(0);
        }
        let fs = self.uploader.client.fs();
        let versions = fs.versions(&source.path, ReadLevel::Linearizable).await?;
        Ok(versions
            .iter()
            .skip(1)
            .filter(|old| old.chunks() > 0)
            .count() as u64)
    }

    /// Stores each span as one chunk, and replaces `source` if it is still the current version.
    /// `compression` is what all its chunks must be known to have afterwards.
    async fn rewrite(
        &self,
        source: &OpenVersion,
        plan: &FilePlan,
        compression: Compression,
    ) -> Result<()> {
        let path = &source.path;
        let spans = &plan.spans;
        let precondition = Precondition::Matches(source.file.etag());
        // In this form, the owner may also reserve the name of a read-only file.
        let reserve = |upload| {
            Op::Reserve {
                path: path.clone(),
                upload,
                precondition,
                posix: None,
            }
            .posix(PosixOptions::for_command(None))
        };
        let select = |placed: &PlacedExtent| {
            let found = spans.binary_search_by_key(&placed.bytes.start, |span| span.start);
            found.ok().map(|index| spans[index].clone())
        };
        let options = StoreOptions {
            // A stored chunk may be uncompressed. Its owners replace it when it arrives again.
            deduplicates: compression == Compression::Off,
            progress: self.progress,
            ..StoreOptions::default()
        };
        let mut composer = Composer::new(&self.uploader, path, &reserve).with_code(plan.code);
        if let Err(error) = composer.add_rewriting(source, &select, options).await {
            return Err(composer.abandon(error).await);
        }
        let mut content = composer.finish(None);
        let write = Write {
            target: Target::Path(path.clone()),
            precondition,
            attrs: AttrChanges::default(),
            body: Body::Rewrite {
                data: content.data,
                compression,
            },
            skip_if_equal: false,
            posix: None,
        };
        let change = ChangeRequest::new(vec![Op::Write(Box::new(write))]);
        content
            .chunks
            .commit(&self.uploader.client, change, &mut content.summary)
            .await
            .map(drop)
    }

    /// Counts a file that was not rewritten. Returns an error that ends the run.
    fn count_error(&self, error: Error) -> Result<()> {
        let is_outdated = matches!(
            error.reason,
            Some(Reason::StalePath | Reason::VersionExpired | Reason::NotRegularFile { .. })
        );
        let path = error.path.as_deref().unwrap_or_default();
        if error.code == Code::Locked
            || error.is_retained()
            || error.is(Reason::OnlyOwnerRewrites)
            || error.is(VersioningReason::OnlyAdminRewrites.into())
            || lacks_permission(&error)
        {
            self.report.lock().skipped += 1;
            self.progress
                .note(&format!("{path}: skipped ({})", error.message));
        } else if is_outdated || error.code == Code::NotFound || is_concurrent_change(&error) {
            self.report.lock().conflicts += 1;
            let conflict = Error::new(
                Code::Conflict,
                "it changed while it was rewritten, and was left alone",
            );
            if !self.is_for_cold_files {
                self.progress
                    .failed(&conflict.at(path).hint("run the command again"));
            }
        } else {
            self.fail(error)?;
        }
        Ok(())
    }

    fn fail(&self, error: Error) -> Result<()> {
        // One directory's quota must not keep the cluster from converting the others.
        let is_local = self.is_for_cold_files && error.exceeds_quota();
        if is_transient(&error) || error.code == Code::NoSpace && !is_local {
            return Err(error);
        }
        self.report.lock().failed += 1;
        self.progress.failed(&error);
        Ok(())
    }
}
