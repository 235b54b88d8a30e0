//! Lists, finds and removes the manifests of a repository.
//!
//! A backup's marker in `committed/` is written after its manifest, and removed before it. So a marker
//! without a manifest proves a loss.

use crate::format::{Manifest, ObjectId};
use crate::repository::files::{CONCURRENT_REQUESTS, Folder, Repository, StoredFile};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{WallTime, time_in_message};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use std::collections::BTreeSet;

const ID_HINT: &str = "use an id that `dfs backup ls` shows";

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    pub id: ObjectId,
    pub manifest: Manifest,
}

/// All backups of a repository.
#[derive(Debug, Default)]
pub struct BackupList {
    /// The oldest state first; see [`Manifest::as_of`].
    pub backups: Vec<Backup>,
    /// The backups whose manifests are corrupt or missing.
    pub unreadable: Vec<(ObjectId, Error)>,
}

impl BackupList {
    /// Returns the id that a unique prefix or `latest` stands for. It may be an unreadable backup's.
    ///
    /// # Errors
    /// `not_found` if none matches, and `usage` if several do. `latest` fails with `corrupt` while a
    /// manifest is unreadable, because that may be the newest.
    pub fn resolve(&self, text: &str) -> Result<ObjectId> {
        let hint = ID_HINT;
        if text == "latest" {
            return Ok(self.newest(None)?.id);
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

    /// Returns the newest backup of the only source, or the newest that is not later than `at`.
    fn newest(&self, at: Option<WallTime>) -> Result<&Backup> {
        if let Some((id, _)) = self.unreadable.first() {
            let why = format!(
                "the latest backup is unknown (the manifest of {id} is corrupt or missing)"
            );
            return Err(Error::corrupt(why).hint(ID_HINT));
        }
        let Some(oldest) = self.backups.first().map(|it| &it.manifest) else {
            return Err(Error::not_found("the repository has no backup"));
        };
        if self
            .backups
            .iter()
            .any(|it| it.manifest.source() != oldest.source())
        {
            let why = "`latest` is ambiguous (the repository has backups of several sources)";
            return Err(Error::usage(why).hint(ID_HINT));
        }
        let Some(at) = at else {
            return Ok(&self.backups[self.backups.len() - 1]);
        };
        let found = self.backups.iter().rfind(|it| it.manifest.as_of() <= at);
        found.ok_or_else(|| {
            Error::not_found(format!("no backup is as old as {}", time_in_message(at))).hint(
                format!("the oldest is of {}", time_in_message(oldest.as_of())),
            )
        })
    }

    /// Like [`newest`](Self::newest), but rejects a backup that may lack what an earlier one has.
    fn newest_to_restore(&self, at: Option<WallTime>) -> Result<&Backup> {
        let newest = self.newest(at)?;
        for other in self
            .backups
            .iter()
            .rev()
            .skip_while(|it| it.id != newest.id)
        {
            if let Some(gap) = newest.manifest.gap_against(&other.manifest) {
                let [newest, other] =
                    [newest.id, other.id].map(|id| format!("{:.12}", id.to_string()));
                let why =
                    format!("the latest backup may lack files that an earlier one has ({gap})");
                let hint = format!(
                    "name one by its id: {newest} is the latest, and {other} the earlier one"
                );
                return Err(Error::usage(why).hint(hint));
            }
        }
        Ok(newest)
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
            let markers = self.list(Folder::Committed).await?;
            let mut missing = BTreeSet::from_iter(markers.iter().map(|file| file.id));
            let read = |file| self.read_file(file).map(move |json| (file, json));
            let files = stream::iter(self.list(Folder::Backups).await?);
            let mut reads = files.map(read).buffered(CONCURRENT_REQUESTS);
            let mut list = BackupList::default();
            while let Some((file, json)) = reads.next().await {
                let StoredFile { id, .. } = file;
                match json.and_then(|json| Manifest::decode(&json)) {
                    Ok(manifest) => list.backups.push(Backup { id, manifest }),
                    Err(error) if error.code == Code::Corrupt => {
                        list.unreadable.push(self.unreadable(file, error));
                    }
                    // It was removed since the listing.
                    Err(error) if error.code == Code::NotFound => continue,
                    Err(error) => return Err(error),
                }
                missing.remove(&id);
            }
            if !missing.is_empty() {
                // A backup that was removed meanwhile has no marker now.
                for marker in self.list(Folder::Committed).await? {
                    if missing.contains(&marker.id) {
                        let file = StoredFile {
                            folder: Folder::Backups,
                            ..marker
                        };
                        let error = Error::corrupt("the manifest of a backup is missing");
                        list.unreadable.push(self.unreadable(file, error));
                    }
                }
            }
            list.backups
                .sort_by_key(|it| (it.manifest.as_of(), it.manifest.created, it.id));
            Ok(list)
        })
    }

    fn unreadable(&self, manifest: StoredFile, error: Error) -> (ObjectId, Error) {
        let hint = "replace the file from a copy, or remove this backup with `dfs backup rm`";
        (manifest.id, error.at(self.path(manifest)).hint(hint))
    }

    /// Reads the backup that a restore of `latest` takes: the newest, or the newest that is not later
    /// than `at`.
    ///
    /// # Errors
    /// As for [`BackupList::resolve`]; `usage` if it may lack files that an earlier backup has.
    pub async fn find_latest_to_restore(&self, at: Option<WallTime>) -> Result<Backup> {
        let list = self.backups().await?;
        let found = list.newest_to_restore(at).cloned();
        found.map_err(|error| error.at(self.location()))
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
        for folder in [Folder::Committed, Folder::Backups] {
            for id in ids {
                self.storage.delete(&folder.join(id)).await?;
            }
            self.storage.sync(folder.name()).await?;
        }
        Ok(())
    }
}
