//! Lists, finds and removes the manifests of a repository.

use crate::format::{Manifest, ObjectId};
use crate::repository::files::{CONCURRENT_REQUESTS, Folder, Repository, StoredFile};
use dfs_core::error::{Code, Error, Result};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    pub id: ObjectId,
    pub manifest: Manifest,
}

/// All backups of a repository.
#[derive(Debug, Default)]
pub struct BackupList {
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// The backups whose manifests are corrupt.
    pub unreadable: Vec<(ObjectId, Error)>,
}

impl BackupList {
    /// Returns the id that a unique prefix or `latest` stands for. It may be an unreadable backup's.
    ///
    /// # Errors
    /// `not_found` if none matches, and `usage` if several do. `latest` fails with `corrupt` while a
    /// manifest is unreadable, because that may be the newest.
    pub fn resolve(&self, text: &str) -> Result<ObjectId> {
        let hint = "use an id that `dfs backup ls` shows";
        if text == "latest" {
            if let Some((id, _)) = self.unreadable.first() {
                let message =
                    format!("the latest backup is unknown (the manifest of {id} is corrupt)");
                return Err(Error::corrupt(message).hint(hint));
            }
            let newest = self
                .backups
                .last()
                .ok_or_else(|| Error::not_found("the repository has no backup"))?;
            if self
                .backups
                .iter()
                .any(|it| it.manifest.source() != newest.manifest.source())
            {
                let message =
                    "`latest` is ambiguous (the repository has backups of several sources)";
                return Err(Error::usage(message).hint(hint));
            }
            return Ok(newest.id);
        }
        let readable = self.backups.iter().map(|backup| backup.id);
        let ids = readable.chain(self.unreadable.iter().map(|(id, _)| *id));
        let mut matches = ids.filter(|id| !text.is_empty() && id.to_string().starts_with(text));
        match (matches.next(), matches.next()) {
            (Some(id), None) => Ok(id),
            (None, _) => Err(Error::not_found(format!("there is no backup `{text}`")).hint(hint)),
            _ => Err(Error::usage(format!("several backups start with `{text}`")).hint(hint)),
        }
    }

    /// Keeps only the backup that [`resolve`](Self::resolve) finds.
    pub(super) fn select(&mut self, text: &str) -> Result<()> {
        let id = self.resolve(text)?;
        self.backups.retain(|backup| backup.id == id);
        self.unreadable.retain(|(other, _)| *other == id);
        Ok(())
    }
}

impl Repository {
    /// Reads all manifests.
    pub fn backups(&self) -> BoxFuture<'_, Result<BackupList>> {
        Box::pin(async move {
            self.open().await?;
            let read = |file| self.read_file(file).map(move |json| (file, json));
            let files = stream::iter(self.list(Folder::Backups).await?);
            let mut reads = files.map(read).buffered(CONCURRENT_REQUESTS);
            let mut list = BackupList::default();
            while let Some((file, json)) = reads.next().await {
                let StoredFile { id, .. } = file;
                match json.and_then(|json| Manifest::decode(&json)) {
                    Ok(manifest) => list.backups.push(Backup { id, manifest }),
                    Err(error) if error.code == Code::Corrupt => {
                        let hint = "replace the file from a copy, or remove this backup with `dfs backup rm`";
                        list.unreadable
                            .push((id, error.at(self.path(file)).hint(hint)));
                    }
                    // It was removed since the listing.
                    Err(error) if error.code == Code::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
            list.backups
                .sort_by_key(|backup| (backup.manifest.created, backup.id));
            Ok(list)
        })
    }

    /// Reads the backup with this id, unique prefix, or `latest`.
    ///
    /// # Errors
    /// As for [`BackupList::resolve`]; `corrupt` if its manifest is.
    pub async fn find_backup(&self, text: &str) -> Result<Backup> {
        let mut list = self.backups().await?;
        list.select(text)
            .map_err(|error| error.at(self.location()))?;
        list.backups
            .pop()
            .ok_or_else(|| list.unreadable.remove(0).1)
    }

    /// Removes manifests durably. Their data stays until a prune.
    pub async fn remove_backups(&self, ids: &[ObjectId]) -> Result<()> {
        for id in ids {
            self.storage.delete(&Folder::Backups.join(id)).await?;
        }
        self.storage.sync(Folder::Backups.name()).await
    }
}
