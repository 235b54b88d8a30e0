//! Writes files, links and special files to a cluster: uploads them, or copies them by reference.

use crate::transfer::local::{LocalFile, LocalSource, changed_error};
use crate::transfer::restore::{PartStore, RestoreEntry, read_contents};
use crate::transfer::small_files::in_batches;
use crate::tree::directory::Item;
use crate::tree::entry::LocalPlace;
use crate::tree::plan::Comparison;
use crate::tree::remote::{CONCURRENT_READS_MAX, RemoteTree};
use crate::tree::target::cluster::{ClusterTarget, ContentSource};
use crate::tree::target::commit::Prepared;
use crate::tree::walk::Side;
use crate::upload::attrs::{CopiedAttrs, Fidelity};
use crate::upload::options::Overwrite;
use crate::upload::pipeline::content::ContentSummary;
use crate::upload::source::UploadSource;
use crate::upload::write::commit::{EXTENT_COST_BYTES, PendingWrite};
use crate::upload::write::target::{Placement, WriteTarget};
use crate::version::OpenVersion;
use bytes::Bytes;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::BATCH_BYTES_MAX;
use dfs_core::types::{Kind, Precondition};
use dfs_proto::{ModeChange, snapshot_of};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;

const OWNER_WRITE: u16 = 0o200;
/// How long prepared writes wait for the next. A full batch then waits less than the five minutes
/// that its proofs have left.
const PREPARATION_WAIT_MAX: Duration = Duration::from_millis(500);

/// An entry, where it goes, and the state that it must find there.
type Planned<'a> = (&'a Item, WriteTarget, Precondition);
/// Stores the content of an entry, and returns it with its write.
type Preparation<'a> = BoxFuture<'a, (&'a Item, Result<PendingWrite>)>;

impl ClusterTarget<'_> {
    /// Puts each large upload in a batch of its own.
    pub(super) fn batches_of(&self, items: Vec<Item>) -> Vec<Vec<Item>> {
        let (large, small): (Vec<_>, _) = items.into_iter().partition(|it| self.is_large(it));
        let cost = |item: &Item| {
            let source = item.pair.source();
            let content = match (&self.source, source.file()) {
                (ContentSource::SameCluster(_), Some(file)) if file.chunks() > 0 => {
                    file.chunks() * EXTENT_COST_BYTES
                }
                _ => source.size,
            };
            let path = self.tree.root.as_str().len() + item.pair.path.as_str().len();
            content.saturating_add(path as u64)
        };
        let mut batches = Vec::from_iter(large.into_iter().map(|item| vec![item]));
        batches.extend(in_batches(small, cost));
        batches
    }

    fn is_large(&self, item: &Item) -> bool {
        let source = item.pair.source();
        let bytes_max = self.writer.client.embedded_bytes_max();
        match source.as_restored() {
            Some(entry) => entry.large_file(bytes_max).is_some(),
            None => source.as_local().is_some() && source.size > bytes_max,
        }
    }

    pub(super) async fn copy_files(&self, items: &[Item]) -> Result<()> {
        self.grant_write_permission(items).await?;
        match (&self.source, items) {
            (ContentSource::Local(side), [item]) if self.is_large(item) => {
                self.upload_large(side, item).boxed().await
            }
            (ContentSource::Local(side), _) => self.upload_small(side, items).boxed().await,
            (ContentSource::Backup(store), [item]) if self.is_large(item) => {
                self.restore_large(store, item).boxed().await
            }
            (ContentSource::Backup(store), _) => self.restore_small(store, items).boxed().await,
            (ContentSource::SameCluster(tree), _) => self.copy_from(tree, items).boxed().await,
            (ContentSource::OtherCluster(transfer), _) => {
                self.copy_from(transfer.source, items).boxed().await
            }
        }
    }

    /// Lets the owner replace read-only files. The write resets the mode, or reports the failure.
    async fn grant_write_permission(&self, items: &[Item]) -> Result<()> {
        let mut grants = Vec::new();
        for pair in items.iter().map(|item| &item.pair) {
            // The other names of a file would stay writable.
            if let Some(old) = pair.target.as_ref().filter(|it| it.link.is_none())
                && self.mapper.controls(&old.attrs)
                && self.mapper.missing_rights(old.attrs.mode) & OWNER_WRITE != 0
            {
                let set = OWNER_WRITE;
                grants.push(self.chmod(pair, ModeChange { clear: 0, set })?);
            }
        }
        self.writer.send_unnamed(grants).await.map(drop)
    }

    /// Returns the target of a file, still without attributes.
    fn write_target(&self, item: &Item) -> Result<WriteTarget> {
        let path = self.tree.path(&item.pair.path)?;
        let mut target = self.writer.replacing(&path, CopiedAttrs::default());
        if self.rules.comparison != Comparison::None {
            let old = item.pair.target.as_ref().and_then(|it| it.file());
            let overwrite = old.map_or(Overwrite::IfAbsent, |it| Overwrite::IfMatch(it.etag()));
            target.placement = Placement::Replace(overwrite);
        }
        target.dir = self.dir_id(&item.scope);
        target.is_in_tree = true;
        target.is_first_run = !self.is_resuming;
        Ok(target)
    }

    /// Returns the targets of those items that can be written.
    async fn plan_writes<'a>(&self, items: &'a [Item]) -> Result<Vec<Planned<'a>>> {
        let targets = items.iter().map(|item| self.write_target(item));
        let targets = targets.collect::<Result<Vec<_>>>()?;
        let preconditions = self.writer.client.files().preconditions(&targets).await?;
        let mut planned = Vec::with_capacity(items.len());
        for ((item, target), precondition) in items.iter().zip(targets).zip(preconditions) {
            match precondition {
                Ok(precondition) => planned.push((item, target, precondition)),
                Err(error) => self.tally.fail_item(item, error)?,
            }
        }
        Ok(planned)
    }

    /// Commits writes whose content is in memory.
    async fn send_embedded(&self, writes: Vec<Prepared<'_>>) -> Result<()> {
        let pacer = &self.writer.uploader.pacer;
        let bytes = writes.iter().map(|(_, write)| write.summary.size).sum();
        pacer.throttle(bytes).await;
        let _transmission = pacer.gate.admit(bytes).await;
        self.commit_all(writes).await?;
        self.tally.progress.advance(bytes);
        Ok(())
    }

    async fn upload_small(&self, side: &Side, items: &[Item]) -> Result<()> {
        let bytes = items.iter().map(|item| item.pair.source().size).sum();
        let memory = self.writer.uploader.memory.acquire(bytes).await;
        let mut entries = Vec::new();
        let mut reads = Vec::new();
        for (item, target, precondition) in self.plan_writes(items).await? {
            entries.push(item);
            reads.push((local_of(item).clone(), target, precondition));
        }
        let reader = LocalReader::new(side, self.writer.fidelity);
        let read_all = move || {
            let read = |(file, target, precondition)| reader.read(&file, target, precondition);
            Vec::from_iter(reads.into_iter().map(read))
        };
        let mut writes = Vec::new();
        let mut others = Vec::new();
        for (item, read) in entries
            .into_iter()
            .zip(side.env().run_blocking(read_all).await)
        {
            match read {
                Ok(Some(write)) => writes.push((item, write)),
                Ok(None) => others.push(item),
                Err(error) => self.tally.fail_item(item, error)?,
            }
        }
        self.send_embedded(writes).await?;
        // Release the window first: the other files acquire their own shares.
        drop(memory);
        for item in others {
            if !self.tally.is_stopped() {
                self.upload_large(side, item).boxed().await?;
            }
        }
        Ok(())
    }

    async fn upload_large(&self, side: &Side, item: &Item) -> Result<()> {
        let mut target = self.write_target(item)?;
        let reader = LocalReader::new(side, self.writer.fidelity);
        let file = local_of(item).clone();
        let open = move || UploadSource::local(reader.open(&file)?, &file.path, &reader.fidelity);
        let mut source;
        (source, target.attrs) = match side.env().run_blocking(open).await {
            Ok(opened) => opened,
            Err(error) => return self.tally.fail_item(item, error),
        };
        reader.keep_listed_time(local_of(item), &mut target.attrs);
        if self.was_put_earlier(item, &target, &mut source).await? {
            return Ok(());
        }
        self.record(item, self.writer.put(&target, source).await)
    }

    /// Returns whether an earlier run has uploaded the file, and counts it if so.
    async fn was_put_earlier(
        &self,
        item: &Item,
        target: &WriteTarget,
        source: &mut UploadSource<'_>,
    ) -> Result<bool> {
        let file = self.written_earlier(&[target]).await?.pop().flatten();
        let Some(file) = file.filter(|file| Some(file.size) == source.size()) else {
            return Ok(false);
        };
        let hash = if source.has_holes() {
            None
        } else {
            source.identity(self.writer.client.env()).await.ok()
        };
        let content = ContentSummary {
            size: file.size,
            hash,
            ..ContentSummary::default()
        };
        let is_same = file.hash() == hash && self.accept(item, target, &file, content)?;
        if is_same {
            self.tally.progress.advance(file.size);
        }
        Ok(is_same)
    }

    async fn restore_small(&self, store: &Arc<dyn PartStore>, items: &[Item]) -> Result<()> {
        let bytes = items.iter().map(|item| item.pair.source().size).sum();
        let _memory = self.writer.uploader.memory.acquire(bytes).await;
        let planned = self.plan_writes(items).await?;
        let entries = planned.iter().map(|it| restored_of(it.0)).collect();
        let contents = read_contents(&**store, entries).await;
        let mut writes = Vec::with_capacity(planned.len());
        for ((item, mut target, precondition), content) in planned.into_iter().zip(contents) {
            let entry = restored_of(item);
            target.attrs = self.restrict(
                item,
                self.mapper
                    .wanted_for(item.pair.source(), entry.xattrs.clone()),
            );
            match (entry.special().cloned(), content) {
                (Some(what), _) => {
                    writes.push((item, PendingWrite::special(target, precondition, what)));
                }
                (None, Ok(bytes)) => {
                    writes.push((item, PendingWrite::embedded(target, precondition, bytes)));
                }
                (None, Err(error)) => self.tally.fail_item(item, error.at(&target.path))?,
            }
        }
        self.send_embedded(writes).await
    }

    async fn restore_large(&self, store: &Arc<dyn PartStore>, item: &Item) -> Result<()> {
        let entry = restored_of(item);
        let file = entry.file().expect("only a regular file is large");
        let mut target = self.write_target(item)?;
        target.attrs = self.restrict(
            item,
            self.mapper
                .wanted_for(item.pair.source(), entry.xattrs.clone()),
        );
        let source = UploadSource::Backup(file.clone(), store.clone());
        self.record(item, self.writer.put(&target, source).await)
    }

    /// Returns attributes under which the copy of a file is no more open than its source.
    fn restrict(&self, item: &Item, mut wanted: CopiedAttrs) -> CopiedAttrs {
        let existing = item.pair.target.as_ref().map(|it| &it.attrs);
        let changes = &mut wanted.changes;
        self.mapper
            .protect_group(changes, &item.pair.source().attrs, existing);
        self.mapper.block_inheritance(changes, &item.scope);
        wanted
    }

    /// Copies files of a cluster, whose versions it opens with as few requests as possible.
    async fn copy_from(&self, tree: &RemoteTree, items: &[Item]) -> Result<()> {
        let planned = self.plan_writes(items).await?;
        let path_of = |it: &Planned<'_>| it.0.pair.source().remote_path().cloned();
        let mut versions = tree
            .open_all(planned.iter().filter_map(path_of).collect())
            .await?;
        if self.has_damage && matches!(self.source, ContentSource::SameCluster(_)) {
            tree.reject_damaged(&mut versions).await?;
        }
        let mut embedded = Vec::with_capacity(planned.len());
        let mut copies = Vec::new();
        for ((item, mut target, precondition), version) in planned.into_iter().zip(versions) {
            let content = version.and_then(|source| {
                self.copy_attrs(item, &source, &mut target)?;
                Ok((self.content_to_embed(&source)?, source))
            });
            match content {
                Ok((Some(bytes), _)) => {
                    embedded.push((item, PendingWrite::embedded(target, precondition, bytes)));
                }
                Ok((None, source)) => {
                    let prepare = self.prepare(item, target, precondition, source);
                    copies.push(prepare.map(move |write| (item, write)).boxed());
                }
                Err(error) => self.tally.fail_item(item, error)?,
            }
        }
        if !embedded.is_empty() {
            self.send_embedded(embedded).await?;
        }
        self.commit_as_prepared(copies).await
    }

    /// Runs the preparations of writes, and commits them in batches.
    async fn commit_as_prepared(&self, copies: Vec<Preparation<'_>>) -> Result<()> {
        let mut prepared = stream::iter(copies).buffer_unordered(CONCURRENT_READS_MAX);
        let mut writes = Vec::new();
        let mut bytes = 0;
        loop {
            let mut next = prepared.next();
            let next = match tokio::time::timeout(PREPARATION_WAIT_MAX, &mut next).await {
                Ok(next) if bytes < BATCH_BYTES_MAX as u64 => next,
                // Commit the others meanwhile, because their proofs would expire.
                waited => {
                    let next = async {
                        match waited {
                            Ok(next) => next,
                            Err(_) => next.await,
                        }
                    };
                    bytes = 0;
                    let commit = self.commit_all(std::mem::take(&mut writes)).boxed();
                    let (next, committed) = tokio::join!(next, commit);
                    committed.map(|()| next)?
                }
            };
            match next {
                None => return self.commit_all(writes).await,
                Some((item, Err(error))) => self.tally.fail_item(item, error)?,
                Some((item, Ok(write))) => {
                    // A small file whose chunk is too weak is embedded, which the batch's size ignores.
                    bytes += write.cost();
                    writes.push((item, write));
                }
            }
        }
    }

    /// Gives the write of a copy the attributes of its source.
    fn copy_attrs(
        &self,
        item: &Item,
        source: &OpenVersion,
        target: &mut WriteTarget,
    ) -> Result<()> {
        if snapshot_of(&source.file.attrs) != snapshot_of(&item.pair.source().attrs) {
            // The snapshot was removed, and another has its name now.
            return Err(Reason::NoSuchSnapshot.at(&source.path));
        }
        source.ensure_has_tags()?;
        let file = &source.file;
        target.attrs = self.restrict(
            item,
            self.mapper.wanted_for_file(file, source.xattrs.clone()),
        );
        target.from = Some(source.path.clone());
        Ok(())
    }

    /// Returns the content of another cluster's file if that came with the version and fits in a write.
    fn content_to_embed(&self, source: &OpenVersion) -> Result<Option<Bytes>> {
        let may_embed = matches!(self.source, ContentSource::OtherCluster(_))
            && source.file.kind() == Kind::File
            && source.file.size <= self.writer.client.embedded_bytes_max();
        if may_embed {
            source.inline_content()
        } else {
            Ok(None)
        }
    }

    async fn prepare(
        &self,
        item: &Item,
        target: WriteTarget,
        precondition: Precondition,
        source: OpenVersion,
    ) -> Result<PendingWrite> {
        let path = target.path.clone();
        let write = match &self.source {
            ContentSource::OtherCluster(transfer) if source.file.kind() == Kind::File => {
                let write = transfer.prepare(&item.pair.path, source, target, precondition);
                write.boxed().await
            }
            _ => {
                self.tally.progress.advance(item.pair.source().size);
                let write = self.writer.prepare_content(target, precondition, &source);
                write.boxed().await
            }
        };
        write.map_err(|error| error.at(&path))
    }
}

/// Reads local files for their upload. Blocking.
#[derive(Clone, Copy)]
struct LocalReader {
    follows_links: bool,
    checks_identity: bool,
    fidelity: Fidelity,
}

impl LocalReader {
    fn new(side: &Side, fidelity: Fidelity) -> LocalReader {
        LocalReader {
            follows_links: side.follows_links,
            checks_identity: side.checks_identity,
            fidelity,
        }
    }

    /// Opens a regular file. Fails like [`LocalFile::open_walked`].
    fn open(&self, file: &LocalPlace) -> Result<LocalSource> {
        let opened = LocalFile::open_walked(&file.path, self.follows_links)?;
        // The path leads out of the source if a directory on it has been replaced by a link.
        if let LocalSource::Regular(LocalFile { meta, .. }) | LocalSource::Unsized(_, meta) =
            &opened
            && self.checks_identity
            && !file.stat.is_same_file(meta)
        {
            return Err(changed_error(&file.path));
        }
        Ok(opened)
    }

    /// Gives the copy of a sync the time that was listed, whose tick has ended. If the file has been
    /// written since, the next sync compares it again.
    fn keep_listed_time(&self, file: &LocalPlace, attrs: &mut CopiedAttrs) {
        if self.checks_identity {
            attrs.changes.mtime = Some(file.stat.mtime);
        }
    }

    /// Reads an entry into its write. `None` for a file that must be uploaded on its own: it has
    /// holes, its size is unknown, or that is not the size for which the batch was formed.
    fn read(
        &self,
        file: &LocalPlace,
        mut target: WriteTarget,
        precondition: Precondition,
    ) -> Result<Option<PendingWrite>> {
        if let Some(special) = file.stat.special.clone() {
            target.attrs = self.fidelity.of_local(&file.path, &file.stat)?;
            return Ok(Some(PendingWrite::special(target, precondition, special)));
        }
        match self.open(file)? {
            LocalSource::Regular(open) if open.size() == file.stat.size && !open.has_holes() => {
                target.attrs = self.fidelity.of_open_file(&open)?;
                self.keep_listed_time(file, &mut target.attrs);
                let bytes = open.read_all()?;
                Ok(Some(PendingWrite::embedded(target, precondition, bytes)))
            }
            _ => Ok(None),
        }
    }
}

fn local_of(item: &Item) -> &LocalPlace {
    item.pair.source().as_local().expect("the source is local")
}

pub(super) fn restored_of(item: &Item) -> &RestoreEntry {
    let entry = item.pair.source().as_restored();
    entry.expect("the source is a backup")
}
