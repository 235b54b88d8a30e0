//! Removes old backups and unused data under an exclusive lock. After each step, every remaining
//! backup is complete, so a prune may be killed and run again.

use crate::format::ObjectId;
use crate::repository::files::{CONCURRENT_REQUESTS, Folder, Repository, StoredFile};
use crate::repository::index::BlobIndex;
use crate::repository::lock::RepositoryLock;
use crate::repository::prune_plan::{PackRewrite, PrunePlan, Retention, packs_to_verify};
use crate::repository::reader::BlobReader;
use crate::repository::writer::{BlobKind, BlobWriter};
use crate::storage::TEMPORARY_SUFFIX;
use dfs_client::Progress;
use dfs_core::error::{Error, Result};
use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::RwLock;
use std::sync::Arc;

/// Rewritten packs are deleted once they add up to this, which bounds the free space that a prune
/// needs.
const REWRITE_BYTES: u64 = 128 << 20;

/// What a prune has done, or would do.
#[derive(Debug, Default)]
pub struct PruneReport {
    /// The removed backups, oldest first.
    pub removed: Vec<ObjectId>,
    /// An estimate in a dry run.
    pub freed_bytes: u64,
    /// Whether a remaining backup is known to lack data.
    pub has_lost_data: bool,
}

/// A prune that has read everything, and changed nothing yet.
struct PreparedPrune {
    reader: BlobReader,
    plan: PrunePlan,
    report: PruneReport,
}

impl Repository {
    /// Removes the backups that `retention` does not keep, and the data that no other backup uses.
    ///
    /// # Errors
    /// `locked` if there is another lock. `corrupt`, before anything is deleted, if a manifest or a
    /// listing is unreadable.
    pub fn prune<'a>(
        &'a self,
        retention: Retention,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<PruneReport>> {
        Box::pin(async move {
            self.open().await?;
            let lock = self.lock(true).await?;
            let report = self.prune_locked(retention, &lock, progress).await;
            self.release(&lock.name()).await;
            report
        })
    }

    /// Returns what [`prune`](Self::prune) would do. It writes nothing, not even a lock.
    pub fn preview_prune<'a>(
        &'a self,
        retention: Retention,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<PruneReport>> {
        Box::pin(async move {
            let PreparedPrune {
                plan, mut report, ..
            } = self.prepare_prune(retention, progress).await?;
            let in_rewrites: u64 = plan.rewrites.iter().map(PackRewrite::unused_bytes).sum();
            report.freed_bytes = total_bytes(&plan.unused).saturating_add(in_rewrites);
            Ok(report)
        })
    }

    async fn prepare_prune(
        &self,
        retention: Retention,
        progress: &dyn Progress,
    ) -> Result<PreparedPrune> {
        let mut list = self.backups().await?;
        if let Some((_, mut error)) = list.unreadable.pop() {
            error.message = format!("nothing was pruned, because {}", error.message);
            return Err(error);
        }
        let removed = retention.expired(&list.backups, self.env.clock.wall());
        list.backups.retain(|backup| !removed.contains(&backup.id));
        let reader = self.fixed_reader().await?;
        let references = reader.references(&list.backups).await?;
        if references.has_lost_listing {
            let error = Error::corrupt("nothing was pruned, because a listing of a backup is lost");
            return Err(error.at(self.location()).hint(
                "run `dfs backup verify` and a new backup, then remove the backups that are still affected",
            ));
        }
        let suspects = packs_to_verify(&reader.index.read(), &references);
        reader.scrub(suspects, progress).await?;

        let index = reader.index.read();
        let mut plan = PrunePlan::new(&index, &references);
        let has_lost_data = !list
            .backups
            .iter()
            .all(|it| references.is_complete(&index, &it.manifest.root));
        drop(index);
        // A pack without a readable table may hold what is lost.
        let is_useless = |file: &&StoredFile| file.folder != Folder::Packs || !has_lost_data;
        plan.unused
            .extend(reader.inventory.unreadable.iter().filter(is_useless));
        let report = PruneReport {
            removed,
            freed_bytes: 0,
            has_lost_data,
        };
        Ok(PreparedPrune {
            reader,
            plan,
            report,
        })
    }

    async fn prune_locked(
        &self,
        retention: Retention,
        lock: &RepositoryLock,
        progress: &dyn Progress,
    ) -> Result<PruneReport> {
        let PreparedPrune {
            reader,
            plan,
            mut report,
        } = self.prepare_prune(retention, progress).await?;
        self.ensure_held(lock).await?;
        // A power loss must neither bring a manifest back, nor take the copy that was chosen to stay.
        self.remove_backups(&report.removed).await?;
        self.storage.sync(Folder::Packs.name()).await?;

        // Deleting comes first, so that a full storage gets the space for rewriting.
        let temporary_bytes = self.delete_temporary_files().await?;
        self.delete_files(&plan.unused, lock).await?;
        report.freed_bytes = temporary_bytes.saturating_add(total_bytes(&plan.unused));
        self.rewrite(&reader, plan.rewrites, lock, &mut report, progress)
            .await?;
        self.storage.sync(Folder::Packs.name()).await?;
        reader.save_corruption().await?;
        drop(reader);

        // Drop the deleted packs from the index files and the records.
        let reader = self.fixed_reader().await?;
        let packs = reader.index.read().packs().to_vec();
        self.save_index(packs, &reader.inventory).await?;
        reader.save_corruption().await?;
        Ok(report)
    }

    /// Copies the used blobs of packs into new ones, and deletes each old pack once those are durable.
    async fn rewrite(
        &self,
        reader: &BlobReader,
        rewrites: Vec<PackRewrite>,
        lock: &RepositoryLock,
        report: &mut PruneReport,
        progress: &dyn Progress,
    ) -> Result<()> {
        let empty_index = BlobIndex::new(self.env.rng.u64(), 0);
        let writer = BlobWriter::new(self.clone(), Arc::new(RwLock::new(empty_index)));
        let written_before = self.written_bytes();
        progress.expect(
            0,
            rewrites.iter().map(|it| it.pack.table.pack_bytes()).sum(),
        );
        let mut reads = reader.read_packs(rewrites.iter().map(|it| it.pack.clone()).collect());
        let mut copied = Vec::new();
        let mut rewrites = rewrites.into_iter().peekable();
        while let Some(rewrite) = rewrites.next() {
            let read = reads.next().await.expect("each pack has an item")?;
            if rewrite
                .rows
                .iter()
                .all(|(row, _)| read.pack.is_intact(*row))
            {
                copy_rows(&writer, &rewrite, read.frames).await?;
                copied.push(rewrite.pack.file);
            } else {
                report.has_lost_data = true;
            }
            progress.advance(rewrite.pack.table.pack_bytes());
            if total_bytes(&copied) >= REWRITE_BYTES || rewrites.peek().is_none() {
                writer.flush().await?;
                self.delete_files(&copied, lock).await?;
                report.freed_bytes = report.freed_bytes.saturating_add(total_bytes(&copied));
                copied.clear();
            }
        }
        report.freed_bytes = report
            .freed_bytes
            .saturating_sub(self.written_bytes() - written_before);
        Ok(())
    }

    /// Checks the lock before each batch, and returns only when no deletion is in flight.
    async fn delete_files(&self, files: &[StoredFile], lock: &RepositoryLock) -> Result<()> {
        let names: Vec<String> = files.iter().map(StoredFile::name).collect();
        for batch in names.chunks(CONCURRENT_REQUESTS) {
            self.ensure_held(lock).await?;
            let deletions: Vec<_> = batch.iter().map(|name| self.storage.delete(name)).collect();
            join_all(deletions)
                .await
                .into_iter()
                .collect::<Result<()>>()?;
        }
        Ok(())
    }

    /// Deletes what killed processes were writing, and returns its size.
    async fn delete_temporary_files(&self) -> Result<u64> {
        let mut freed_bytes = 0u64;
        for folder in [
            Folder::Packs,
            Folder::Index,
            Folder::Backups,
            Folder::Corrupt,
        ] {
            for (name, bytes) in self.storage.list(folder.name()).await? {
                let is_ours = name.split('.').next().and_then(ObjectId::parse).is_some();
                if is_ours && name.ends_with(TEMPORARY_SUFFIX) {
                    self.storage.delete(&folder.join(name)).await?;
                    freed_bytes = freed_bytes.saturating_add(bytes);
                }
            }
        }
        Ok(freed_bytes)
    }
}

async fn copy_rows(
    writer: &BlobWriter,
    rewrite: &PackRewrite,
    mut frames: Vec<Option<Vec<u8>>>,
) -> Result<()> {
    for kind in [BlobKind::Data, BlobKind::Listing] {
        let mut copies = Vec::new();
        for &(row, _) in rewrite.rows.iter().filter(|(_, other)| *other == kind) {
            let frame = frames[row]
                .take()
                .expect("the rows are intact and distinct");
            copies.push((rewrite.pack.table.hash(row), frame));
        }
        writer.add_frames(kind, copies).await?;
    }
    Ok(())
}

fn total_bytes(files: &[StoredFile]) -> u64 {
    files
        .iter()
        .map(|file| file.bytes)
        .fold(0, u64::saturating_add)
}
