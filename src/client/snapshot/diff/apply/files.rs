//! Writes the files, links and special files of a window, or only sets their attributes.

use crate::snapshot::diff::apply::applier::{Applier, PlannedOp};
use crate::snapshot::diff::compare::{attrs_of, may_be_copy};
use crate::snapshot::diff::tree::CONCURRENT_READS_MAX;
use crate::snapshot::diff::walk::EntryDiff;
use crate::sync::SyncChange;
use crate::transfer::small_files::in_batches;
use crate::upload::attrs::CopiedAttrs;
use crate::upload::tree::read_only::chmod;
use crate::upload::write::commit::{EXTENT_COST_BYTES, PendingWrite};
use crate::version::OpenVersion;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::BATCH_BYTES_MAX;
use dfs_core::types::{Extent, FileInfo, Kind, Precondition, Redundancy};
use dfs_proto::{AttrChanges, EntryInfo, ModeChange, Op, snapshot_of};
use futures::future::{BoxFuture, try_join};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

const OWNER_WRITE: u16 = 0o200;

impl Applier<'_> {
    /// Makes these entries of the target like their new sides, which are not directories.
    pub(super) fn apply_files(&self, mut files: Vec<EntryDiff>) -> BoxFuture<'_, Result<()>> {
        files.retain(|file| !self.is_in_failed_dir(&file.path));
        let cost = |entry: &EntryDiff| match file_of(entry.new.as_ref()) {
            Some(file) if self.transfer.is_some() || file.chunks() == 0 => file.size,
            Some(file) => file.chunks() * EXTENT_COST_BYTES,
            None => 0,
        };
        let batches = stream::iter(in_batches(files, cost)).map(Ok);
        let apply = move |batch| self.apply_batch(batch).boxed();
        batches
            .try_for_each_concurrent(self.job.options.jobs.max(1), apply)
            .boxed()
    }

    async fn apply_batch(&self, files: Vec<EntryDiff>) -> Result<()> {
        let job = self.job;
        let paths = Vec::from_iter(files.iter().map(|file| file.path.clone()));
        let similar = Vec::from_iter(
            files
                .iter()
                .filter(|it| is_similar(it))
                .map(|it| it.path.clone()),
        );
        let opening = try_join(
            job.source.open_all(&paths),
            job.present().open_all(&similar),
        );
        let (sources, similar) = opening.await?;
        let mut similar = similar.into_iter();
        let mut ops = Vec::new();
        let mut copies = Vec::new();
        for (entry, source) in files.iter().zip(sources) {
            let present = is_similar(entry).then(|| similar.next()).flatten();
            let source = match source {
                Ok(source) => source,
                Err(error) => {
                    self.fail(error)?;
                    continue;
                }
            };
            if snapshot_of(&source.file.attrs) != snapshot_of(attrs_of(entry.info())) {
                // The snapshot was removed, and another has its name now.
                return Err(Reason::NoSuchSnapshot.at(&job.source.root));
            }
            if let Err(error) = source.ensure_has_tags() {
                self.fail(error)?;
                continue;
            }
            let wanted = job.wanted(entry.info(), source.xattrs.clone());
            if let Some(Ok(present)) = present
                && (entry.is_same_version || self.has_content(&present, &source).await?)
            {
                ops.extend(self.plan_attrs(entry, present, &wanted.changes)?);
                continue;
            }
            self.announce(SyncChange::Copy, &entry.path);
            ops.extend(self.plan_write_permission(entry)?);
            if !job.options.dry_run {
                job.progress.expect(1, source.file.size);
                copies.push(self.prepare(entry, source, wanted).boxed());
            }
        }
        self.send(ops).await?;
        let mut prepared = stream::iter(copies)
            .buffer_unordered(CONCURRENT_READS_MAX)
            .boxed();
        let mut writes = Vec::new();
        while let Some(write) = self
            .tree
            .await_preparation(prepared.next().boxed(), &mut writes)
            .await?
        {
            match write {
                Ok(write) => writes.push(write),
                Err(error) => self.fail(error)?,
            }
            // A copy embeds a small file whose chunk is too weak, which the size of the batch ignores.
            if self.transfer.is_none()
                && writes.iter().map(PendingWrite::cost).sum::<u64>() > BATCH_BYTES_MAX as u64
            {
                self.tree.commit_all(std::mem::take(&mut writes)).await?;
            }
        }
        self.tree.commit_all(writes).await
    }

    /// Returns whether a file of the target has the content of a similar one of the source.
    ///
    /// Within a cluster, this compares extents. The hash of a large file is only its writer's claim,
    /// and a rollback must also undo the work of a hostile writer.
    async fn has_content(&self, present: &OpenVersion, source: &OpenVersion) -> Result<bool> {
        if !may_be_copy(&present.file, &source.file) {
            return Ok(false);
        }
        if source.file.kind() != Kind::File {
            return Ok(true);
        }
        if self.transfer.is_some() {
            return Ok(source.file.hash().is_some() && present.file.hash().is_some());
        }
        let mut extents = source.extents(0..source.file.size);
        while let Some(wanted) = extents.try_next().await? {
            let found = present.extent_at(wanted.bytes.start).await?;
            if without_redundancy(found.stored()) != without_redundancy(wanted.stored()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the operation that sets the attributes which `present` lacks, if any.
    fn plan_attrs(
        &self,
        entry: &EntryDiff,
        present: OpenVersion,
        wanted: &AttrChanges,
    ) -> Result<Option<PlannedOp>> {
        self.count_visited(entry.info());
        let attrs = self
            .job
            .mapper
            .lacking(wanted, &present.file.attrs, present.xattrs);
        if attrs == AttrChanges::default() {
            self.tally.report.lock().changes.unchanged += 1;
            return Ok(None);
        }
        let op = Op::SetAttrs {
            path: self.job.target.path(&entry.path)?,
            precondition: precondition_of(entry),
            attrs,
            posix: None,
        };
        Ok(Some(PlannedOp::new(
            &entry.path,
            Some(SyncChange::Update),
            op,
        )))
    }

    /// Returns the operation that lets the owner replace a read-only file. The write resets the mode.
    fn plan_write_permission(&self, entry: &EntryDiff) -> Result<Option<PlannedOp>> {
        let mapper = self.job.mapper;
        let own = file_of(entry.old.as_ref()).filter(|old| mapper.controls(&old.attrs));
        let set = own.map_or(0, |old| mapper.missing_rights(old.attrs.mode) & OWNER_WRITE);
        if set == 0 {
            return Ok(None);
        }
        let path = self.job.target.path(&entry.path)?;
        let op = chmod(path, precondition_of(entry), ModeChange { clear: 0, set });
        Ok(Some(PlannedOp::new(&entry.path, None, op)))
    }

    async fn prepare(
        &self,
        entry: &EntryDiff,
        source: OpenVersion,
        attrs: CopiedAttrs,
    ) -> Result<PendingWrite> {
        let path = self.job.target.path(&entry.path)?;
        let mut target = self.tree.target(&path);
        target.attrs = attrs;
        target.dir = self.parent_id(&entry.path);
        let precondition = precondition_of(entry);
        let write = match self.transfer.filter(|_| source.file.kind() == Kind::File) {
            Some(transfer) => {
                transfer
                    .prepare(entry, source, target, precondition)
                    .boxed()
                    .await
            }
            None => {
                self.job.progress.advance(source.file.size);
                self.tree
                    .writer
                    .prepare_content(target, precondition, &source)
                    .boxed()
                    .await
            }
        };
        write.map_err(|error| error.at(&path))
    }
}

/// Returns an extent that equals every other with the same bytes of an equal chunk.
fn without_redundancy(mut extent: Extent) -> Extent {
    if let Extent::Chunk(range) = &mut extent {
        range.chunk.redundancy = Redundancy::DEFAULT;
    }
    extent
}

fn file_of(info: Option<&EntryInfo>) -> Option<&FileInfo> {
    match info {
        Some(EntryInfo::File(file)) => Some(file),
        _ => None,
    }
}

/// Returns whether the target's file may have the new content already.
fn is_similar(entry: &EntryDiff) -> bool {
    let both = file_of(entry.old.as_ref()).zip(file_of(entry.new.as_ref()));
    both.is_some_and(|(old, new)| entry.is_same_version || may_be_copy(old, new))
}

/// Returns the condition that the target still has the old side of the entry.
fn precondition_of(entry: &EntryDiff) -> Precondition {
    let old = file_of(entry.old.as_ref());
    old.map_or(Precondition::Absent, |old| {
        Precondition::Matches(old.etag())
    })
}
