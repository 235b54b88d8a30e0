//! Walks a backup depth first, and converts its entries for the client library.
//!
//! A lost listing becomes one failed entry, and the walk goes on with the rest. Listings may refer
//! to each other in any way, so the walk is bounded by the depth of paths and the manifest's totals.

use crate::format::{BackupEntry, BlobRef, Manifest};
use crate::repository::{BlobReader, ListingWalk};
use crate::restore::entries::EntryReader;
use bytes::Bytes;
use dfs_client::{InheritedSettings, PartStore, RestoreContent, RestoreEntry, RestorePart};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, Name};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use std::sync::Arc;

/// A depth-first walk of a backup.
struct BackupWalk {
    entries: EntryReader,
    /// The path of the walk's root within the backup.
    subpath: DfsPath,
    /// `None` once it has been visited.
    root: Option<(BackupEntry, InheritedSettings)>,
    listings: ListingWalk,
    /// How many more entries the manifest allows.
    entries_left: u64,
    /// The hidden directories that were entered and not left.
    hidden_dirs: Vec<Arc<RestoreEntry>>,
}

/// Yields `root`, which is at `subpath` of the backup, and then everything below it.
pub(super) fn entries(
    reader: &BlobReader,
    manifest: &Manifest,
    subpath: &DfsPath,
    root: BackupEntry,
    inherited: InheritedSettings,
) -> BoxStream<'static, Result<RestoreEntry>> {
    let walk = BackupWalk {
        entries: EntryReader::new(reader),
        subpath: subpath.clone(),
        root: Some((root, inherited)),
        listings: ListingWalk::new(reader),
        hidden_dirs: Vec::new(),
        entries_left: [manifest.files, manifest.dirs, manifest.root.markers]
            .into_iter()
            .fold(0, u64::saturating_add),
    };
    stream::unfold(walk, |mut walk| async { Some((walk.next().await?, walk)) }).boxed()
}

/// Returns what the entry at `subpath` inherits, from within the backup and from above it.
pub(super) async fn inherited(
    reader: &BlobReader,
    manifest: &Manifest,
    subpath: &DfsPath,
) -> Result<InheritedSettings> {
    let mut inherited = InheritedSettings::from(manifest.inherited.clone().unwrap_or_default());
    for name in &mut inherited.denied_as {
        name.push_str(subpath.as_str().trim_end_matches('/'));
    }
    let mut dir = manifest.root.clone();
    let mut dir_name = manifest.path.name();
    let mut key = &subpath.as_str()[1..];
    for name in subpath.names() {
        let bucket = dir_name.as_ref().map_or("", Name::as_str);
        inherited.add_ancestor(bucket, &dir.dir_settings(), key);
        let Some((_, rest)) = key.split_once('/') else {
            break;
        };
        key = rest;
        let child = reader.child(&dir, &name).await?;
        dir = child.ok_or_else(|| Reason::NoSuchEntry.at(subpath))?;
        dir_name = Some(name);
    }
    Ok(inherited)
}

impl PartStore for BlobReader {
    fn read_parts(&self, parts: Vec<RestorePart>) -> BoxFuture<'_, Vec<Result<Bytes>>> {
        let blobs = parts.into_iter().map(|part| BlobRef {
            hash: part.hash.into(),
            len: part.bytes() as u32,
        });
        self.read_many(blobs.collect()).collect::<Vec<_>>().boxed()
    }
}

impl BackupWalk {
    /// Returns the next entry, or the error that hides some. `None` at the end.
    async fn next(&mut self) -> Option<Result<RestoreEntry>> {
        if let Some((root, inherited)) = self.root.take() {
            let mut entry = self.visit(DfsPath::root(), root).await;
            if let Ok(RestoreContent::Dir(settings, _)) = entry.as_mut().map(|it| &mut it.content) {
                settings.inherited = inherited;
            }
            return Some(entry);
        }
        loop {
            let (dir, child) = self.listings.next().await?;
            if self.entries_left == 0 {
                self.listings.stop();
                let why = "the backup has more entries than its manifest states";
                return Some(Err(Error::corrupt(why)));
            }
            self.entries_left -= 1;
            let found = match child.and_then(|entry| Ok((dir.join(&entry.name)?, entry))) {
                Ok((path, entry)) => self.visit_child(path, entry).await,
                Err(error) => Err(self.error_at(&dir, error)),
            };
            if let Some(found) = found.transpose() {
                return Some(found);
            }
        }
    }

    /// Like [`visit`](Self::visit), but keeps a hidden directory for the markers below it.
    async fn visit_child(
        &mut self,
        path: DfsPath,
        entry: BackupEntry,
    ) -> Result<Option<RestoreEntry>> {
        self.hidden_dirs
            .retain(|dir| dir.path.depth() < path.depth());
        let is_hidden = entry.hidden;
        let mut entry = self.visit(path, entry).await?;
        if is_hidden {
            self.hidden_dirs.push(Arc::new(entry));
            return Ok(None);
        }
        if let RestoreContent::Deleted(dirs) = &mut entry.content {
            dirs.clone_from(&self.hidden_dirs);
        }
        Ok(Some(entry))
    }

    /// Converts an entry, and enters it if it is a directory.
    async fn visit(&mut self, path: DfsPath, entry: BackupEntry) -> Result<RestoreEntry> {
        let entered = self.listings.enter(&path, &entry);
        entered.map_err(|error| self.error_at(&path, error))?;
        let read = self.entries.read(path.clone(), entry).await;
        read.map_err(|error| self.error_at(&path, error))
    }

    /// Names the entry by its path within the backup, as `dfs backup verify` does.
    fn error_at(&self, path: &DfsPath, error: Error) -> Error {
        if path.is_root() {
            return error.at(&self.subpath);
        }
        error.at(format!(
            "{}{path}",
            self.subpath.as_str().trim_end_matches('/')
        ))
    }
}
