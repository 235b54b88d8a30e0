//! What a new backup writes through: a shared lock, the index as listed under that lock, and the
//! commit of the manifest.

use crate::format::{FAILURES_MAX, Manifest, config};
use crate::repository::backups::Backup;
use crate::repository::files::{Folder, Repository};
use crate::repository::lock::RepositoryLock;
use crate::repository::reader::BlobReader;
use crate::repository::writer::BlobWriter;
use dfs_core::error::{Error, Result};
use futures::future::BoxFuture;
use std::collections::HashSet;

/// A backup in progress. Its owner must call [`close`](Self::close), also after an error.
pub struct BackupSession {
    pub reader: BlobReader,
    pub writer: BlobWriter,
    repository: Repository,
    lock: RepositoryLock,
}

impl Repository {
    /// Starts a backup. Initializes the repository if its location is empty or missing.
    ///
    /// # Errors
    /// `locked` during a prune; `not_empty` if the location holds something else.
    pub fn begin_backup(&self) -> BoxFuture<'_, Result<BackupSession>> {
        Box::pin(async move {
            // Nothing is written with a wrong key, or into a foreign directory.
            self.exists().await?;
            let lock = self.lock(false).await?;
            let reader = self.initialize_and_load().await;
            if reader.is_err() {
                self.release(&lock.name()).await;
            }
            let reader = reader?;
            let writer = BlobWriter::new(self.clone(), reader.index.clone());
            Ok(BackupSession {
                reader,
                writer,
                repository: self.clone(),
                lock,
            })
        })
    }

    async fn initialize_and_load(&self) -> Result<BlobReader> {
        // Every other holder of a lock has the same key, and so writes the same config.
        let config = config::encode(self.key());
        // An older dfs must not prune what this backup adds to a repository of its format.
        if !self.exists().await? || self.get(config::NAME, 0..config::BYTES_MAX).await? != config {
            self.put(config::NAME, vec![config.into()]).await?;
        }
        self.fixed_reader().await
    }
}

impl BackupSession {
    /// Makes all blobs durable, and then writes the manifest and its marker.
    ///
    /// # Errors
    /// `locked` if the lock was removed, because a prune may then have deleted what the backup needs.
    pub fn commit(&self, mut manifest: Manifest) -> BoxFuture<'_, Result<Backup>> {
        Box::pin(async move {
            let repository = &self.repository;
            manifest.root.validate()?;
            manifest.failures.truncate(FAILURES_MAX);
            self.writer.flush().await?;
            // A killed backup may have renamed a pack into place without syncing the folder.
            repository.storage.sync(Folder::Packs.name()).await?;
            let packs = self.reader.index.read().packs().to_vec();
            manifest.index = repository.save_index(packs, &self.reader.inventory).await?;
            self.ensure_unpruned().await?;
            let id = repository
                .write_file(Folder::Backups, &manifest.encode())
                .await?
                .id;
            repository
                .put(&Folder::Committed.join(id), Vec::new())
                .await?;
            if let Err(error) = self.reader.save_corruption().await {
                tracing::warn!("cannot record the corruption that the backup has found: {error}");
            }
            Ok(Backup { id, manifest })
        })
    }

    /// Writes the unfinished packs for the next backup to reuse, and removes the lock.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // No manifest needs what this fails to write.
            let _ = self.writer.flush().await;
            self.repository.release(&self.lock.name()).await;
        })
    }

    /// Fails if a prune may have run beside this backup, because the lock of either was removed.
    async fn ensure_unpruned(&self) -> Result<()> {
        let existing = self.repository.list(Folder::Packs).await?;
        self.repository.ensure_held(&self.lock).await?;
        let existing: HashSet<_> = existing.iter().map(|file| file.id).collect();
        let index = self.reader.index.read();
        match index
            .packs()
            .iter()
            .find(|pack| !existing.contains(&pack.file.id))
        {
            Some(pack) => Err(Error::failed("the pack was removed during the backup")
                .at(self.repository.path(pack.file))
                .hint("run the backup again")),
            None => Ok(()),
        }
    }
}
