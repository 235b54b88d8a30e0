//! Downloads a remote tree: takes the batches of the walk, opens each with one request, and places
//! its files.

use crate::api::error::is_transient;
use crate::client::Files;
use crate::download::batches::{GetBatches, TreeDir, TreeJob};
use crate::download::options::GetOptions;
use crate::download::place::{Download, PagedWrite, Plan};
use crate::local::Entry;
use crate::transfer::progress::Progress;
use crate::transfer::report::{GetReport, TreeReport};
use crate::version::OpenVersion;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, Kind, ReadLevel};
use dfs_proto::{EntryInfo, snapshot_of};
use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Downloads the files of one command, and counts them.
pub(crate) struct TreeGet<'a> {
    pub(crate) download: Download<'a>,
    /// One permit for each file whose extents may be fetched concurrently.
    jobs: Semaphore,
    report: Mutex<TreeReport>,
}

impl<'a> Files<'a> {
    /// Downloads the remote directory `path` as the local directory `local`, which is created if
    /// missing. Nothing is written outside it: `local` itself and the names below it are never
    /// followed if they are links.
    ///
    /// Each file is one complete version, but the tree is not one point in time. A local file that
    /// is already a copy of the remote one is kept, so repeating an interrupted download finishes
    /// it. An existing directory with other permissions keeps its attributes, unless `archive` is
    /// set. A failure of a single entry is passed to `progress` and counted in the report.
    ///
    /// # Errors
    /// Only failures of the whole tree, for example: the cluster is unavailable, the root is
    /// missing, or the local disk is full. `usage` if `options` has a version or a range.
    pub async fn get_tree(
        self,
        path: &DfsPath,
        local: &Path,
        options: &GetOptions,
        progress: &dyn Progress,
    ) -> Result<TreeReport> {
        let root = if options.follow_links {
            self.client.fs().follow_links(path, options.level).await?
        } else {
            (
                path.clone(),
                self.client.fs().stat(path, options.level).await?,
            )
        };
        self.get_found_tree(root, local, options, progress).await
    }

    /// Like [`Files::get_tree`], for a directory that the caller has just looked up. `root` is its
    /// path, after following links if `options` asks for that, and its attributes.
    #[doc(hidden)]
    pub fn get_found_tree(
        self,
        root: (DfsPath, EntryInfo),
        local: &'a Path,
        options: &'a GetOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            if options.version.is_some() || options.range.is_some() {
                return Err(Error::usage(
                    "a version or a range can be requested only for a single file",
                ));
            }
            let local = local.to_owned();
            let jobs = options.jobs.max(1);
            let target = self.client.env().run_blocking(move || Entry::at(&local));
            let tree = TreeGet::new(Download::new(self.client, options, progress).keeping_copies());
            let (path, info) = root;
            let snapshot = info.attrs().and_then(snapshot_of);
            let walk = GetBatches::start(&tree.download, &path, info, target.await?).await?;
            let steps = stream::unfold(walk, |mut walk| async { Some((walk.next().await?, walk)) });
            let done = steps.map(|step| tree.process(step)).buffer_unordered(jobs);
            done.boxed().try_collect::<()>().await?;
            let fs = self.client.fs();
            fs.ensure_snapshot_unchanged(&path, snapshot, options.level)
                .await?;
            Ok(tree.take_report())
        })
    }
}

impl<'a> TreeGet<'a> {
    pub(crate) fn new(download: Download<'a>) -> TreeGet<'a> {
        TreeGet {
            jobs: Semaphore::new(download.options.jobs.max(1)),
            download,
            report: Mutex::default(),
        }
    }

    /// Returns what has been counted since the last call.
    pub(crate) fn take_report(&self) -> TreeReport {
        std::mem::take(&mut self.report.lock())
    }

    /// An error aborts the whole tree. Boxed, because the compiler cannot otherwise prove that the
    /// stream is `Send`.
    fn process(&self, step: TreeJob) -> BoxFuture<'_, Result<()>> {
        async move {
            match step {
                TreeJob::Failed(error) => self.fail(error),
                TreeJob::Listed(dir) => self.release(dir).await,
                TreeJob::Batch(dir, files) => {
                    let place = |(path, name)| (path, dir.dir.entry(&name));
                    self.get_batch(files.into_iter().map(place).collect())
                        .await?;
                    self.release(dir).await
                }
            }
        }
        .boxed()
    }

    /// Downloads remote files to local entries, and reports those that fail.
    pub(crate) async fn get_batch(&self, files: Vec<(DfsPath, Entry)>) -> Result<()> {
        let (paths, targets): (Vec<_>, Vec<_>) = files.into_iter().unzip();
        let mut local = Vec::new();
        let mut paged = Vec::new();
        for (version, target) in self.open_all(paths).await?.into_iter().zip(targets) {
            let planned = match version {
                Ok(version) => self.download.plan(version, target).await,
                Err(error) => Err(error),
            };
            match planned {
                Ok((Plan::Local(write), _)) => local.push(write),
                Ok((Plan::Paged(write), _)) => paged.push(self.get_paged(write)),
                Err(error) => self.fail(error)?,
            }
        }
        if !local.is_empty() {
            for result in self.download.write_local(local).await {
                self.record(result)?;
            }
        }
        try_join_all(paged).await.map(drop)
    }

    async fn open_all(&self, paths: Vec<DfsPath>) -> Result<Vec<Result<OpenVersion>>> {
        let client = self.download.client;
        let level = self.download.options.level;
        let files: Vec<_> = paths.into_iter().map(|path| (path, None)).collect();
        let mut opened = Vec::with_capacity(files.len());
        while opened.len() < files.len() {
            opened.extend(
                client
                    .files()
                    .open_some(&files[opened.len()..], level)
                    .await?,
            );
        }
        Ok(opened)
    }

    async fn get_paged(&self, write: PagedWrite) -> Result<()> {
        let _job = self.jobs.acquire().await.expect("never closed");
        self.record(self.download.write_paged(write).await.map(Some))
    }

    /// Drops a reference to a directory, and finishes the directory if that was the last one.
    async fn release(&self, dir: Arc<TreeDir>) -> Result<()> {
        let Some(TreeDir { dir, attributes }) = Arc::into_inner(dir) else {
            return Ok(());
        };
        self.report.lock().count(Kind::Dir, 0);
        let Some(attributes) = attributes else {
            self.report.lock().not_kept.dir_attrs += 1;
            return Ok(());
        };
        let env = self.download.client.env();
        match env.run_blocking(move || dir.finish(&attributes)).await {
            Ok(not_kept) => self.report.lock().not_kept += not_kept,
            Err(error) => self.fail(error)?,
        }
        Ok(())
    }

    /// Counts a file; `None` is a special file that was left out.
    fn record(&self, result: Result<Option<GetReport>>) -> Result<()> {
        match result {
            Ok(Some(file)) => {
                self.download.progress.got(&file);
                let mut tree = self.report.lock();
                tree.count(file.kind(), file.size);
                tree.transferred_bytes += file.fetched_bytes;
                tree.reused_bytes += file.kept_bytes;
                tree.not_kept += file.not_kept;
            }
            Ok(None) => self.report.lock().not_kept.special_files += 1,
            Err(error) => self.fail(error)?,
        }
        Ok(())
    }

    /// Reports the failure of one entry. Returns it instead if the next would fail too: the retries
    /// of a transient error are used up, or the disk is full.
    ///
    /// Stale reads rescue what is left, so they go on after a lost shard or chunk.
    fn fail(&self, error: Error) -> Result<()> {
        let is_lost = error.is(Reason::ChunkOffline) || error.group_without_quorum().is_some();
        let is_skipped = is_lost && self.download.options.level == ReadLevel::Stale;
        if is_transient(&error) && !is_skipped || error.code == Code::NoSpace {
            return Err(error);
        }
        self.download.progress.failed(&error);
        self.report.lock().failed += 1;
        Ok(())
    }
}
