//! Writes a [`RestoreTree`] to a local directory, or one of its files to a stream. Neither needs a
//! cluster. Files are placed as in a download: under a temporary name, and never through a link.

use crate::api::error::is_transient;
use crate::download::batches::TreeDir;
use crate::download::cat::output_error;
use crate::download::reader::zeros;
use crate::local::{Attributes, ContentIdentity, Entry, ExpectedFile, PartFile};
use crate::transfer::memory::MemoryShare;
use crate::transfer::pacer::Pacer;
use crate::transfer::progress::Progress;
use crate::transfer::report::{NotKept, TreeReport};
use crate::transfer::restore::{
    PartStore, RestoreEntry, RestoreFile, RestoreOptions, RestorePart, RestoreTree, differs_error,
    in_jobs, read_contents, run_jobs,
};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{
    ChunkHash, ClusterId, ClusterIncarnation, ETag, FileId, FileVersion, Kind, Uid,
};
use dfs_env::Env;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// Entries that are planned together. Each may keep a directory open until it is written.
const BATCH_ENTRIES_MAX: usize = 128;
/// Files up to this size are read in batches, and written with one call.
const SMALL_BYTES_MAX: u64 = MIB;
/// Parts of one file in flight: one is fetched, one verified and one written.
const PARTS_IN_FLIGHT: usize = 3;

type Job = Vec<(RestoreEntry, LocalTarget)>;

/// Where a file goes.
struct LocalTarget {
    name: Entry,
    /// Keeps its directory from being finished. `None` for the root.
    parent: Option<Arc<TreeDir>>,
}

/// The asynchronous side of a restore, which reads the content.
struct LocalRestore<'a> {
    env: &'a Env,
    store: Arc<dyn PartStore>,
    progress: &'a dyn Progress,
    pacer: Pacer,
    memory: MemoryShare,
    writer: Arc<LocalWriter>,
}

/// The blocking side of a restore, which changes the local tree.
struct LocalWriter {
    id: [u8; 16],
    root: Entry,
    options: RestoreOptions,
    /// The directories from the root down to the last one that was created.
    open_dirs: Mutex<Vec<Arc<TreeDir>>>,
    report: Mutex<TreeReport>,
    /// Failures of single entries that have not been reported yet.
    failures: Mutex<Vec<Error>>,
}

impl<'a> RestoreTree<'a> {
    /// Writes the tree as the local path `to`, and nothing outside it. A file that is a copy already
    /// is kept, so repeating an interrupted restore finishes it. A failure of a single entry is passed
    /// to `progress` and counted in the report.
    ///
    /// # Errors
    /// Only failures of the whole tree: the store is unavailable, the disk is full, or the root
    /// directory cannot be created.
    pub fn write_local(
        self,
        env: &'a Env,
        to: &'a Path,
        options: RestoreOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            let to = to.to_owned();
            let root = env.run_blocking(move || Entry::at(&to)).await?;
            let restore = LocalRestore {
                env,
                store: self.store,
                progress,
                pacer: Pacer::new(options.window_bytes, options.bytes_per_second),
                memory: MemoryShare::new(options.window_bytes),
                writer: Arc::new(LocalWriter {
                    id: self.id,
                    root,
                    options,
                    open_dirs: Mutex::default(),
                    report: Mutex::default(),
                    failures: Mutex::default(),
                }),
            };
            restore.write_entries(self.entries).await?;
            restore.run(|writer| writer.leave_dirs(0)).await?;
            Ok(restore.writer.report.lock().clone())
        })
    }

    /// Writes the root, which must be a regular file, to `to`. Holes are written as zeros.
    ///
    /// # Errors
    /// `conflict` for another type; the store's error, after the parts before it were written.
    pub fn write_stream(
        mut self,
        to: &'a mut (dyn AsyncWrite + Send + Unpin),
        options: RestoreOptions,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let root = self.entries.try_next().await?;
            let Some(file) = root.as_ref().and_then(RestoreEntry::file) else {
                return Err(Error::new(Code::Conflict, "it is not a regular file"));
            };
            let pacer = Pacer::new(options.window_bytes, options.bytes_per_second);
            let mut offset = 0;
            // Nothing is read ahead, because a request would time out while the consumer pauses.
            for part in &file.parts {
                write_zeros(to, part.span.start - offset).await?;
                pacer.throttle(part.bytes()).await;
                let bytes = part.read(&self.store).await?;
                to.write_all(&bytes).await.map_err(output_error)?;
                offset = part.span.end;
            }
            write_zeros(to, file.size - offset).await?;
            to.flush().await.map_err(output_error)
        })
    }
}

impl LocalRestore<'_> {
    fn write_entries<'s>(
        &'s self,
        entries: BoxStream<'s, Result<RestoreEntry>>,
    ) -> BoxFuture<'s, Result<()>> {
        let plan =
            move |batch| async move { self.run(move |writer| writer.plan(batch)).await? }.boxed();
        let write = move |job| self.write(job).boxed();
        let jobs = self.writer.options.jobs;
        run_jobs(entries, BATCH_ENTRIES_MAX, jobs, plan, write)
    }

    /// Runs a blocking step, and reports the entries that have failed. Returns a failure instead if
    /// the next entry would have it too.
    async fn run<T: Send + 'static>(
        &self,
        step: impl FnOnce(&LocalWriter) -> T + Send + 'static,
    ) -> Result<T> {
        let writer = self.writer.clone();
        let output = self.env.run_blocking(move || step(&writer)).await;
        let failures = std::mem::take(&mut *self.writer.failures.lock());
        for error in failures {
            if is_transient(&error) || error.code == Code::NoSpace {
                return Err(error);
            }
            self.progress.failed(&error);
        }
        Ok(output)
    }

    async fn write(&self, job: Job) -> Result<()> {
        let all_bytes = bytes_of(&job);
        let mut job = self.run(move |writer| writer.select_files(job)).await?;
        let bytes = bytes_of(&job);
        self.progress.advance(all_bytes - bytes);
        let Some((first, _)) = job.first() else {
            return Ok(());
        };
        if let Some(file) = first.large_file(SMALL_BYTES_MAX).cloned() {
            let (entry, target) = job.remove(0);
            let placed = self
                .write_large(&entry, &file, &target.name)
                .await
                .map(Some);
            return self
                .run(move |writer| writer.record(&entry, target, placed))
                .await;
        }
        let _memory = self.memory.acquire(bytes).await;
        self.pacer.throttle(bytes).await;
        let entries = job.iter().map(|(entry, _)| entry).collect();
        let contents = read_contents(&*self.store, entries).await;
        self.run(move |writer| writer.write_small(job, contents))
            .await?;
        self.progress.advance(bytes);
        Ok(())
    }

    /// Writes a file through a part file that a later run continues, unless the content is corrupt.
    async fn write_large(
        &self,
        entry: &RestoreEntry,
        file: &RestoreFile,
        name: &Entry,
    ) -> Result<NotKept> {
        let open = {
            let writer = self.writer.clone();
            let entry = entry.clone();
            let name = name.clone();
            move || writer.open_part_file(&entry, &name)
        };
        let part_file = Arc::new(self.env.run_blocking(open).await?);
        self.progress.advance(file.size - file.stored_bytes());
        let write = |index: usize| {
            self.write_part(&part_file, index as u64, &file.parts[index])
                .boxed()
        };
        let writes = stream::iter(0..file.parts.len()).map(write);
        let writes = writes.buffer_unordered(PARTS_IN_FLIGHT).boxed();
        let written: Result<()> = writes.try_collect().await;
        let attributes = self.writer.attributes_of(entry);
        let overwrite = self.writer.options.overwrite;
        let finish = move || {
            if written
                .as_ref()
                .is_err_and(|error| error.code == Code::Corrupt)
            {
                part_file.discard();
            }
            written?;
            let part_file = Arc::into_inner(part_file);
            let in_flight = || Error::failed("a write to the local file is in flight");
            part_file
                .ok_or_else(in_flight)?
                .finish(&attributes, overwrite)
        };
        self.env.run_blocking(finish).await
    }

    async fn write_part(&self, to: &Arc<PartFile>, index: u64, part: &RestorePart) -> Result<()> {
        let _memory = self.memory.acquire(part.bytes()).await;
        let is_present = to.is_resumed() && {
            let to = to.clone();
            let part = part.clone();
            let check = move || to.is_marked(index) && part.is_in(&to.file);
            self.env.run_blocking(check).await
        };
        if is_present {
            self.writer.report.lock().reused_bytes += part.bytes();
        } else {
            self.pacer.throttle(part.bytes()).await;
            let bytes = part.read(&self.store).await?;
            let to = to.clone();
            let span = part.span.clone();
            let write = move || {
                let written = to.file.write_all_at(&bytes, span.start);
                written.map_err(|e| to.file.write_error(e))?;
                to.file.finish_range(span.start, span.end);
                to.mark(index)
            };
            self.env.run_blocking(write).await?;
            self.writer.report.lock().transferred_bytes += part.bytes();
        }
        self.progress.advance(part.bytes());
        Ok(())
    }
}

impl LocalWriter {
    /// Creates the directories of a batch, and divides its files into jobs.
    fn plan(&self, batch: Vec<Result<RestoreEntry>>) -> Result<Vec<Job>> {
        let mut files = Vec::with_capacity(batch.len());
        for entry in batch {
            let Ok(entry) = entry.map_err(|error| self.fail(error)) else {
                continue;
            };
            self.report.lock().not_kept.histories += u64::from(entry.history.is_some());
            if entry.is_deleted() {
                continue;
            }
            let Some(target) = self.target_of(&entry) else {
                continue;
            };
            match entry.kind() {
                Kind::Dir => match self.enter_dir(&entry, &target.name) {
                    Ok(()) => {}
                    Err(error) if entry.path.is_root() => return Err(error),
                    Err(error) => self.fail(error),
                },
                Kind::File | Kind::Symlink => files.push((entry, target)),
                _ if self.options.archive => files.push((entry, target)),
                _ => self.record(&entry, target, Ok(None)),
            }
        }
        Ok(in_jobs(files, SMALL_BYTES_MAX))
    }

    /// Returns the place of the next entry; `None` below a directory that has failed.
    fn target_of(&self, entry: &RestoreEntry) -> Option<LocalTarget> {
        let depth = entry.path.depth();
        self.leave_dirs(depth);
        let Some(name) = entry.path.name() else {
            return Some(LocalTarget {
                name: self.root.clone(),
                parent: None,
            });
        };
        let parent = self.open_dirs.lock().get(depth - 1)?.clone();
        Some(LocalTarget {
            name: parent.dir.entry(&name),
            parent: Some(parent),
        })
    }

    fn enter_dir(&self, entry: &RestoreEntry, name: &Entry) -> Result<()> {
        let made = name.make_dir(entry.acls.plain_mode(entry.mode), self.options.archive)?;
        self.open_dirs.lock().push(Arc::new(TreeDir {
            dir: made.dir,
            attributes: made.is_adopted.then(|| self.attributes_of(entry)),
        }));
        Ok(())
    }

    /// Releases all open directories but the first `depth`.
    fn leave_dirs(&self, depth: usize) {
        let mut open_dirs = self.open_dirs.lock();
        while open_dirs.len() > depth {
            self.release(open_dirs.pop());
        }
    }

    /// Drops a reference to a directory, and sets its attributes if that was the last one.
    fn release(&self, dir: Option<Arc<TreeDir>>) {
        let Some(TreeDir { dir, attributes }) = dir.and_then(Arc::into_inner) else {
            return;
        };
        self.report.lock().count(Kind::Dir, 0);
        match attributes.map(|attributes| dir.finish(&attributes)) {
            None => self.report.lock().not_kept.dir_attrs += 1,
            Some(Ok(not_kept)) => self.report.lock().not_kept += not_kept,
            Some(Err(error)) => self.fail(error),
        }
    }

    /// Returns the files that must be written, and counts the others.
    fn select_files(&self, job: Job) -> Job {
        let mut selected = Vec::with_capacity(job.len());
        for (entry, target) in job {
            match self.keep_copy(&entry, &target.name) {
                Ok(None) => selected.push((entry, target)),
                kept => self.record(&entry, target, kept),
            }
        }
        selected
    }

    /// Returns what the existing copy of an entry lacks; `None` if the entry may be written.
    fn keep_copy(&self, entry: &RestoreEntry, name: &Entry) -> Result<Option<NotKept>> {
        if name.ensure_replaceable(false).is_ok() {
            return Ok(None);
        }
        let expected = ExpectedFile {
            size: entry.size(),
            mtime: entry.mtime,
            has_content: &|open: &File| entry.file().is_some_and(|file| file.is_in(open)),
            special: entry.special(),
        };
        let kept = name.keep_if(&expected, &self.attributes_of(entry))?;
        if kept.is_some() {
            self.report.lock().reused_bytes += entry.file().map_or(0, |file| file.stored_bytes());
        } else {
            name.ensure_replaceable(self.options.overwrite)?;
        }
        Ok(kept)
    }

    fn write_small(&self, job: Job, contents: Vec<Result<Bytes>>) {
        for ((entry, target), content) in job.into_iter().zip(contents) {
            let placed = content.and_then(|bytes| self.place(&entry, &target.name, &bytes));
            self.record(&entry, target, placed);
        }
    }

    /// Places a small or special file. `None`: this process may not create such a file.
    fn place(&self, entry: &RestoreEntry, name: &Entry, bytes: &[u8]) -> Result<Option<NotKept>> {
        let attributes = self.attributes_of(entry);
        let overwrite = self.options.overwrite;
        let tag = self.part_tag(entry);
        if let Some(special) = entry.special() {
            return name.replacing_part(tag, || {
                name.place_special(special, &attributes, overwrite, tag)
            });
        }
        let part_file = name.replacing_part(tag, || PartFile::temporary(name, tag))?;
        let written = part_file.file.write_all_at(bytes, 0);
        written.map_err(|e| part_file.file.write_error(e))?;
        self.report.lock().transferred_bytes += bytes.len() as u64;
        part_file.finish(&attributes, overwrite).map(Some)
    }

    fn open_part_file(&self, entry: &RestoreEntry, name: &Entry) -> Result<PartFile> {
        // The id and the path determine the content, so there is only one version.
        let identity = ContentIdentity {
            cluster: ClusterId(self.id),
            path: entry.path.clone(),
            etag: ETag {
                id: FileId(0),
                version: FileVersion(1),
                incarnation: ClusterIncarnation::default(),
            },
        };
        let tag = self.part_tag(entry);
        let part_file = match PartFile::resumable(name, &identity)? {
            Some(part_file) => part_file,
            None => name.replacing_part(tag, || PartFile::temporary(name, tag))?,
        };
        part_file.set_len(entry.size())?;
        Ok(part_file)
    }

    /// Returns the tag of an entry's temporary name. It is the same in each run, so that the next
    /// run removes what a killed one has left.
    fn part_tag(&self, entry: &RestoreEntry) -> u64 {
        let hash = ChunkHash::of(&[&self.id[..], entry.path.as_str().as_bytes()].concat());
        u64::from_le_bytes(*hash.0.first_chunk().expect("a hash has 32 bytes"))
    }

    fn attributes_of(&self, entry: &RestoreEntry) -> Attributes {
        let attrs = entry.attrs();
        if !self.options.archive {
            let user = Uid(rustix::process::geteuid().as_raw());
            Attributes::basic(&attrs, user).leaving_out(&entry.xattrs)
        } else if self.options.overwrite {
            Attributes::all(&attrs, entry.xattrs.clone()).replacing_xattrs()
        } else {
            Attributes::all(&attrs, entry.xattrs.clone())
        }
    }

    /// Counts a file, and releases its directory. `None` is a special file that was left out.
    fn record(&self, entry: &RestoreEntry, target: LocalTarget, placed: Result<Option<NotKept>>) {
        match placed {
            Ok(Some(not_kept)) => {
                let mut report = self.report.lock();
                report.count(entry.kind(), entry.size());
                report.not_kept += not_kept;
            }
            Ok(None) => self.report.lock().not_kept.special_files += 1,
            Err(error) if error.code == Code::Exists => {
                self.report.lock().already_existing += 1;
                self.fail(differs_error().at(target.name.path().display()));
            }
            Err(error) => self.fail(error.at(target.name.path().display())),
        }
        self.release(target.parent);
    }

    fn fail(&self, error: Error) {
        self.report.lock().failed += 1;
        self.failures.lock().push(error);
    }
}

fn bytes_of(job: &Job) -> u64 {
    job.iter().map(|(entry, _)| entry.size()).sum()
}

async fn write_zeros(to: &mut (dyn AsyncWrite + Send + Unpin), mut bytes: u64) -> Result<()> {
    while bytes > 0 {
        for piece in zeros(bytes.min(MIB) as usize) {
            to.write_all(&piece).await.map_err(output_error)?;
            bytes -= piece.len() as u64;
        }
    }
    Ok(())
}
