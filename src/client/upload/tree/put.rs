//! Uploads a local tree. The walk proceeds in batches: the directories of a batch are created, and
//! its files then join those that are being uploaded concurrently.

use crate::client::Files;
use crate::local::{LocalEntry, LocalWalk, Walked};
use crate::transfer::local::LocalSource;
use crate::transfer::progress::Progress;
use crate::transfer::report::TreeReport;
use crate::transfer::small_files::in_batches;
use crate::upload::attrs::Fidelity;
use crate::upload::options::{Overwrite, PutOptions};
use crate::upload::pipeline::content::ContentSummary;
use crate::upload::source::UploadSource;
use crate::upload::tree::writer::{NewDir, TreeWriter};
use crate::upload::write::commit::PendingWrite;
use crate::upload::write::target::{Placement, WriteTarget};
use crate::upload::write::writer::Writer;
use dfs_core::error::{Error, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, Kind, Precondition};
use dfs_env::Env;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::path::Path;

/// A local entry, and the condition on its target.
type Item = (LocalEntry, Overwrite);

/// One job of a tree upload.
enum Unit {
    /// Entries that can be embedded in one request.
    Small(Vec<Item>),
    Large(Box<Item>),
}

struct TreePut<'a> {
    tree: TreeWriter<'a>,
    /// Further names of large files. They go last, when the chunks are known and need not be sent.
    hard_links: Mutex<Vec<Unit>>,
}

impl<'a> Files<'a> {
    /// Uploads the local directory `local` as the remote directory `to`, which is created if it is
    /// missing and merged into otherwise. `local` may also be a single link or file. The upload is
    /// not atomic. An entry that cannot be read or stored is passed to `progress` and counted in the
    /// report.
    ///
    /// Directories that exist keep their attributes, unless `options` allows overwriting. If an
    /// earlier run with the same id has started on `to`, the files that it wrote count as uploaded.
    ///
    /// # Errors
    /// Only failures of the whole tree, for example: the cluster is unavailable, or the root cannot
    /// be read or created. `usage` for `Overwrite::IfMatch`.
    pub fn put_tree(
        self,
        local: &'a Path,
        to: &'a DfsPath,
        options: &'a PutOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            let env = self.client.env();
            let walk = || LocalWalk::new(local, to, &options.excludes, options.follow_links);
            let mut batches = walk_in_batches(env, walk());
            let first = batches.next().await.unwrap_or_default();
            // An unreadable tree creates nothing.
            for walked in &first {
                if let Walked::Failed { is_root, error } = walked
                    && *is_root
                {
                    return Err(error.clone());
                }
            }
            let writer = Writer::new(self.client, options, progress);
            let put = TreePut::new(TreeWriter::begin(&writer, to).await?);
            let batches = stream::iter([first]).chain(batches);
            let items = batches.map(|batch| put.entries_of(batch));
            let announce = async {
                if progress.shows_total() {
                    announce(walk_in_batches(env, walk()), &writer).await;
                }
                Ok(())
            };
            let (report, ()) = tokio::try_join!(put.run(items.boxed()), announce)?;
            Ok(report)
        })
    }
}

impl Writer<'_> {
    /// Uploads local entries, each under its own condition. Otherwise like [`Files::put_tree`]. A
    /// directory that may be missing must precede its entries.
    pub(crate) async fn put_entries(&self, entries: Vec<Item>) -> Result<TreeReport> {
        let put = TreePut::new(TreeWriter::new(self));
        let batches = in_batches(entries, |_| 0).into_iter().map(Ok);
        put.run(stream::iter(batches).boxed()).await
    }
}

impl<'a> TreePut<'a> {
    fn new(mut tree: TreeWriter<'a>) -> TreePut<'a> {
        tree.defers_quota_error = true;
        let hard_links = Mutex::default();
        TreePut { tree, hard_links }
    }

    /// Returns the entries among the results of a walk, and reports the others.
    fn entries_of(&self, batch: Vec<Walked>) -> Result<Vec<Item>> {
        let writer = self.tree.writer;
        let mut items = Vec::with_capacity(batch.len());
        for walked in batch {
            match walked {
                Walked::Entry(entry) => items.push((entry, writer.options.overwrite)),
                Walked::Failed { error, .. } => self.tree.fail(error)?,
                Walked::PartFile(local) => {
                    let local = local.display();
                    let note = format!("{local}: skipped (part file of an interrupted get)");
                    writer.progress.note(&note);
                }
            }
        }
        Ok(items)
    }

    async fn run<'s>(&'s self, batches: BoxStream<'s, Result<Vec<Item>>>) -> Result<TreeReport> {
        let batches = self.until_over_quota(batches);
        let units = batches.and_then(|batch| self.plan(batch).boxed());
        let units = units
            .map_ok(|units| stream::iter(units).map(Ok))
            .try_flatten();
        self.put_units(units.boxed()).await?;
        let hard_links = std::mem::take(&mut *self.hard_links.lock());
        self.put_units(stream::iter(hard_links).map(Ok).boxed())
            .await?;
        self.tree.finish().await
    }

    fn put_units<'s>(&'s self, units: BoxStream<'s, Result<Unit>>) -> BoxFuture<'s, Result<()>> {
        let jobs = self.tree.writer.options.jobs.max(1);
        let put = move |unit| match unit {
            Unit::Small(items) => self.put_small(items).boxed(),
            Unit::Large(item) => self.put_large(*item).boxed(),
        };
        self.until_over_quota(units)
            .try_for_each_concurrent(jobs, put)
            .boxed()
    }

    fn until_over_quota<'s, T: Send + 's>(&'s self, work: BoxStream<'s, T>) -> BoxStream<'s, T> {
        work.take_while(|_| std::future::ready(!self.tree.is_over_quota()))
            .boxed()
    }

    /// Creates the directories of a batch, and divides its files into units.
    async fn plan(&self, batch: Vec<Item>) -> Result<Vec<Unit>> {
        let is_dir = |(entry, _): &Item| entry.stat.kind == Kind::Dir;
        let (dirs, files): (Vec<Item>, Vec<Item>) = batch.into_iter().partition(is_dir);
        self.make_dirs(dirs).await?;
        if self.tree.is_over_quota() {
            return Ok(Vec::new());
        }
        let mut units = Vec::new();
        let mut small = Vec::new();
        for item in files {
            let entry = &item.0;
            if !self.tree.admits(&entry.remote, entry.stat.kind)? {
                continue;
            }
            let is_large = entry.stat.size > self.tree.writer.client.embedded_bytes_max();
            match (is_large, entry.is_hard_link) {
                (false, _) => small.push(item),
                (true, false) => units.push(Unit::Large(item.into())),
                (true, true) => self.hard_links.lock().push(Unit::Large(item.into())),
            }
        }
        let cost = |(entry, _): &Item| entry.stat.size + entry.remote.as_str().len() as u64;
        units.extend(in_batches(small, cost).into_iter().map(Unit::Small));
        Ok(units)
    }

    async fn make_dirs(&self, dirs: Vec<Item>) -> Result<()> {
        if dirs.is_empty() {
            return Ok(());
        }
        let fidelity = self.tree.writer.fidelity;
        let read = move || {
            let mut errors = Vec::new();
            let new_dir = |(dir, _): Item| NewDir {
                // Without its extended attributes, the directory can still hold its entries.
                attrs: fidelity
                    .of_local(&dir.local, &dir.stat)
                    .unwrap_or_else(|error| {
                        errors.push(error);
                        fidelity.without_xattrs(&dir.local, &dir.stat)
                    }),
                path: dir.remote,
            };
            (dirs.into_iter().map(new_dir).collect(), errors)
        };
        let (dirs, errors): (Vec<NewDir>, Vec<Error>) = self.env().run_blocking(read).await;
        errors
            .into_iter()
            .try_for_each(|error| self.tree.fail(error))?;
        self.tree.make_dirs(dirs).await
    }

    async fn put_small(&self, items: Vec<Item>) -> Result<()> {
        let writer = self.tree.writer;
        let bytes = items.iter().map(|(entry, _)| entry.stat.size).sum();
        let memory = writer.uploader.memory.acquire(bytes).await;
        let targets: Vec<WriteTarget> = items.iter().map(|item| self.target_of(item)).collect();
        let preconditions = writer.client.files().preconditions(&targets).await?;
        let fidelity = writer.fidelity;
        let follow = writer.options.follow_links;
        let read = move || {
            let all = items.into_iter().zip(targets).zip(preconditions);
            let read = all.map(|((item, target), precondition)| {
                let write = read_small(&item.0, target, precondition?, &fidelity, follow)?;
                Ok(write.ok_or(item))
            });
            read.collect::<Vec<Result<_>>>()
        };
        let mut writes = Vec::new();
        let mut others = Vec::new();
        for read in self.env().run_blocking(read).await {
            match read {
                Ok(Ok(write)) => writes.push(write),
                Ok(Err(item)) => others.push(item),
                Err(error) => self.tree.fail(error)?,
            }
        }
        let read_bytes = writes.iter().map(|write| write.summary.size).sum();
        writer.uploader.pacer.throttle(read_bytes).await;
        let transmission = writer.uploader.pacer.gate.admit(read_bytes).await;
        self.tree.commit_all(writes).await?;
        drop(transmission);
        writer.progress.advance(read_bytes);
        // Release the window first: the other files acquire their own shares.
        drop(memory);
        for item in others {
            if self.tree.is_over_quota() {
                break;
            }
            self.put_large(item).await?;
        }
        Ok(())
    }

    async fn put_large(&self, item: Item) -> Result<()> {
        let writer = self.tree.writer;
        let mut target = self.target_of(&item);
        let entry = item.0;
        let fidelity = writer.fidelity;
        let follow = writer.options.follow_links;
        let open = move || {
            let opened = entry.open(follow)?;
            let (source, mut attrs) = UploadSource::local(opened, &entry.local, &fidelity)?;
            attrs.not_kept.hard_links = u64::from(entry.is_hard_link);
            Ok((source, attrs))
        };
        let mut source;
        (source, target.attrs) = match self.env().run_blocking(open).await {
            Ok(opened) => opened,
            Err(error) => return self.tree.fail(error),
        };
        if self.was_put_earlier(&target, &mut source).await? {
            return Ok(());
        }
        self.tree
            .record(Kind::File, writer.put(&target, source).await)
    }

    /// Returns whether an earlier run has uploaded the file, and counts it if so.
    async fn was_put_earlier(
        &self,
        target: &WriteTarget,
        source: &mut UploadSource<'_>,
    ) -> Result<bool> {
        let mut earlier = self
            .tree
            .written_earlier(std::slice::from_ref(&target.path))
            .await?;
        let file = earlier.pop().flatten();
        let Some(file) = file.filter(|file| Some(file.size) == source.size()) else {
            return Ok(false);
        };
        let hash = if source.has_holes() {
            None
        } else {
            source.identity(self.env()).await.ok()
        };
        let content = ContentSummary {
            size: file.size,
            hash,
            ..ContentSummary::default()
        };
        let is_same = file.hash() == hash && self.tree.accept(target, &file, content)?;
        self.tree
            .writer
            .progress
            .advance(if is_same { file.size } else { 0 });
        Ok(is_same)
    }

    fn target_of(&self, (entry, overwrite): &Item) -> WriteTarget {
        WriteTarget {
            placement: Placement::Replace(*overwrite),
            ..self.tree.target(&entry.remote)
        }
    }

    fn env(&self) -> &Env {
        self.tree.writer.client.env()
    }
}

/// Reads an entry into its write. `None` for a file that must be uploaded on its own: it has holes,
/// its size is unknown, or that is not the size for which the batch was formed. Blocking.
fn read_small(
    entry: &LocalEntry,
    mut target: WriteTarget,
    precondition: Precondition,
    fidelity: &Fidelity,
    follow: bool,
) -> Result<Option<PendingWrite>> {
    let mut write = match entry.stat.special.clone() {
        Some(special) => {
            target.attrs = fidelity.of_local(&entry.local, &entry.stat)?;
            PendingWrite::special(target, precondition, special)
        }
        None => match entry.open(follow)? {
            LocalSource::Regular(file) if file.size() == entry.stat.size && !file.has_holes() => {
                target.attrs = fidelity.of_open_file(&file)?;
                PendingWrite::embedded(target, precondition, file.read_all()?)
            }
            _ => return Ok(None),
        },
    };
    write.target.attrs.not_kept.hard_links = u64::from(entry.is_hard_link);
    Ok(Some(write))
}

fn walk_in_batches(env: &Env, walk: LocalWalk) -> BoxStream<'_, Vec<Walked>> {
    let next = |mut walk: LocalWalk| {
        env.run_blocking(move || {
            let batch: Vec<Walked> = walk.by_ref().take(BATCH_ITEMS_MAX).collect();
            (!batch.is_empty()).then_some((batch, walk))
        })
    };
    stream::unfold(walk, next).fuse().boxed()
}

/// Announces the totals of a tree, from a walk that runs ahead of the upload.
async fn announce(mut batches: BoxStream<'_, Vec<Walked>>, writer: &Writer<'_>) {
    while let Some(batch) = batches.next().await {
        let mut files = 0;
        let mut bytes = 0;
        for walked in batch {
            if let Walked::Entry(LocalEntry { stat, .. }) = walked
                && stat.kind != Kind::Dir
                && writer.fidelity.keeps(stat.kind)
            {
                files += 1;
                bytes = stat.size.saturating_add(bytes);
            }
        }
        writer.progress.expect(files, bytes);
    }
}
