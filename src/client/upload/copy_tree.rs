//! Copies a directory tree within the cluster, by reference. The walk proceeds in batches: the
//! directories of a batch are created, and its files are then opened and written with one request
//! each way, concurrently with other batches.

use crate::client::Files;
use crate::fs::walk::{TreeWalk, WalkOptions, WalkStep, is_gone};
use crate::transfer::progress::Progress;
use crate::transfer::report::TreeReport;
use crate::upload::attrs::CopiedAttrs;
use crate::upload::copy::{CopySource, SourceOpener};
use crate::upload::options::PutOptions;
use crate::upload::tree::writer::{NewDir, TreeWriter};
use crate::upload::write::target::WriteTarget;
use crate::upload::write::writer::Writer;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};
use dfs_core::types::{DfsPath, Kind, ReadLevel, Xattrs};
use dfs_proto::{EntryInfo, snapshot_of};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;

/// Policies that one batch reads concurrently.
const POLICY_LOOKUPS_MAX: usize = 32;

/// An entry of the source, and the path of its copy.
struct Entry {
    from: DfsPath,
    to: DfsPath,
    info: EntryInfo,
}

/// Divides the walk of the source into batches.
struct CopyBatches<'a> {
    tree: &'a TreeWriter<'a>,
    walk: TreeWalk,
    /// The path of the copy of each directory on the walk's current path.
    targets: Vec<DfsPath>,
    batch: Vec<Entry>,
}

impl<'a> Files<'a> {
    /// Copies the directory `from` as `to`, which is created if it is missing and merged into
    /// otherwise. Files keep what [`copy`](Files::copy) keeps. The copy is not a snapshot: each
    /// entry is copied as it is when the copy reaches it. Existing directories, failures of single
    /// entries and operation ids are handled as by [`put_tree`](Files::put_tree).
    ///
    /// # Errors
    /// Only failures of the whole tree. `usage` for a copy into itself, or for `Overwrite::IfMatch`.
    pub fn copy_tree(
        self,
        from: &'a DfsPath,
        to: &'a DfsPath,
        options: &'a PutOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            if to.is_at_or_below(from) {
                return Err(Error::usage("a directory cannot be copied into itself")
                    .at(to)
                    .hint("choose a target outside the source directory"));
            }
            let info = self.client.fs().stat(from, ReadLevel::Linearizable).await?;
            if info.kind() != Kind::Dir {
                return Err(Reason::NotDir { kind: info.kind() }.at(from));
            }
            let writer = Writer::new(self.client, options, progress);
            let tree = &TreeWriter::begin(&writer, to).await?;
            let walk_options = WalkOptions {
                attrs: true,
                ..WalkOptions::default()
            };
            let mut batches = CopyBatches {
                tree,
                walk: self.client.fs().walk(from, walk_options),
                targets: Vec::new(),
                batch: Vec::new(),
            };
            let snapshot = info.attrs().and_then(snapshot_of);
            batches.add(from.clone(), to.clone(), info);
            let batches =
                stream::try_unfold(batches, |batches| batches.next_files().boxed()).boxed();
            let copy = |files| copy_files(tree, files).boxed();
            let copied = batches.try_for_each_concurrent(options.jobs.max(1), copy);
            copied.boxed().await?;
            let report = tree.finish().await?;
            let fs = self.client.fs();
            fs.ensure_snapshot_unchanged(from, snapshot, ReadLevel::Linearizable)
                .await?;
            Ok(report)
        })
    }
}

impl CopyBatches<'_> {
    /// Creates the directories of the next batch, and returns its files. `None` at the end.
    async fn next_files(mut self) -> Result<Option<(Vec<Entry>, Self)>> {
        while self.batch.len() < BATCH_ITEMS_MAX
            && let Some(step) = self.walk.next().await
        {
            if let Err(error) = self.visit(step) {
                self.walk.prune();
                self.tree.fail(error)?;
            }
        }
        if self.batch.is_empty() {
            return Ok(None);
        }
        let is_dir = |entry: &Entry| entry.info.kind() == Kind::Dir;
        let (dirs, files): (Vec<Entry>, Vec<Entry>) = self.batch.drain(..).partition(is_dir);
        let mut new_dirs = Vec::with_capacity(dirs.len());
        for dir in dirs {
            let attrs = self.attrs_of_dir(&dir).await?;
            new_dirs.push(NewDir {
                path: dir.to,
                attrs,
            });
        }
        self.tree.make_dirs(new_dirs).await?;
        Ok(Some((files, self)))
    }

    fn visit(&mut self, step: WalkStep) -> Result<()> {
        match step {
            WalkStep::Page => {}
            WalkStep::Entry(entry) => {
                let to = self.targets[entry.depth - 1].join(&entry.name)?;
                self.add(entry.path, to, entry.info);
            }
            WalkStep::Leave(_) => drop(self.targets.pop()),
            // A directory that was removed meanwhile counts as empty.
            WalkStep::Failed(error) if error.code == Code::NotFound && is_gone(&error) => {}
            WalkStep::Failed(error) => return Err(*error),
        }
        Ok(())
    }

    fn add(&mut self, from: DfsPath, to: DfsPath, info: EntryInfo) {
        if info.kind() == Kind::Dir {
            self.targets.push(to.clone());
        }
        self.batch.push(Entry { from, to, info });
    }

    async fn attrs_of_dir(&self, dir: &Entry) -> Result<CopiedAttrs> {
        let writer = self.tree.writer;
        let Some(attrs) = dir.info.attrs() else {
            return Ok(CopiedAttrs::default());
        };
        let mut xattrs = Xattrs::default();
        if attrs.xattrs.is_some() {
            match writer
                .client
                .fs()
                .xattrs(&dir.from, ReadLevel::Linearizable)
                .await
            {
                Ok(found) => xattrs = found,
                Err(error) => self.tree.fail(error)?,
            }
        }
        Ok(writer.fidelity.of_remote(attrs, Kind::Dir, xattrs))
    }
}

async fn copy_files(tree: &TreeWriter<'_>, files: Vec<Entry>) -> Result<()> {
    let (mut sources, mut targets): (Vec<CopySource>, Vec<WriteTarget>) = Default::default();
    let writer = tree.writer;
    let mut dirs_with_chunks = BTreeSet::new();
    for file in files {
        if tree.admits(&file.to, file.info.kind())? {
            if matches!(&file.info, EntryInfo::File(info) if info.chunks() > 0) {
                dirs_with_chunks.extend(file.to.parent());
            }
            sources.push((file.from, None));
            targets.push(tree.target(&file.to));
        }
    }
    // Fills the cache, so that the copies below do not look up one policy after the other.
    let look_up = move |dir: DfsPath| {
        async move {
            drop(
                writer
                    .uploader
                    .policies
                    .settings_in(writer.client, &dir)
                    .await,
            )
        }
        .boxed()
    };
    stream::iter(dirs_with_chunks)
        .for_each_concurrent(POLICY_LOOKUPS_MAX, look_up)
        .boxed()
        .await;
    let mut writes = Vec::with_capacity(targets.len());
    let preconditions = writer.client.files().preconditions(&targets).await?;
    let mut opener = SourceOpener::new(writer.client, &sources);
    let mut bytes = 0;
    for (target, precondition) in targets.into_iter().zip(preconditions) {
        if bytes >= BATCH_BYTES_MAX as u64 {
            tree.commit_all(std::mem::take(&mut writes)).await?;
            bytes = 0;
        }
        let source = opener.open_next().await?;
        let path = target.path.clone();
        let write = async { writer.prepare_copy(target, precondition?, &source?).await };
        match tree.await_preparation(write.boxed(), &mut writes).await? {
            // Commit it at once, while the proofs of its last extents are fresh.
            Ok(write) if write.has_upload() => tree.commit_all(vec![write]).await?,
            Ok(write) => {
                bytes += write.cost();
                writes.push(write);
            }
            Err(error) => tree.fail(error.at(path))?,
        }
    }
    tree.commit_all(writes).await
}
