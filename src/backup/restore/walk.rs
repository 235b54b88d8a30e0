//! Walks a backup depth first, and converts its entries for the client library.
//!
//! A lost listing becomes one failed entry, and the walk goes on with the rest. Listings may refer
//! to each other in any way, so the walk is bounded by the depth of paths and the manifest's totals.

use crate::format::{BackupEntry, BackupExtent, BlobRef, Manifest};
use crate::repository::{BlobReader, ListingWalk};
use bytes::Bytes;
use dfs_client::access::Acls;
use dfs_client::{PartStore, RestoreContent, RestoreEntry, RestoreFile, RestorePart};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Kind, Policy, S3Checksum, Special, Xattrs};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use std::sync::Arc;

/// A depth-first walk of a backup.
struct BackupWalk {
    reader: BlobReader,
    /// The path of the walk's root within the backup.
    subpath: DfsPath,
    /// `None` once it has been visited.
    root: Option<BackupEntry>,
    listings: ListingWalk,
    /// How many more entries the manifest allows.
    entries_left: u64,
}

/// Yields `root`, which is at `subpath` of the backup, and then everything below it.
pub(super) fn entries(
    reader: &BlobReader,
    manifest: &Manifest,
    subpath: &DfsPath,
    root: BackupEntry,
) -> BoxStream<'static, Result<RestoreEntry>> {
    let walk = BackupWalk {
        reader: reader.clone(),
        subpath: subpath.clone(),
        root: Some(root),
        listings: ListingWalk::new(reader),
        entries_left: manifest.files.saturating_add(manifest.dirs),
    };
    stream::unfold(walk, |mut walk| async { Some((walk.next().await?, walk)) }).boxed()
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
        if let Some(root) = self.root.take() {
            return Some(self.visit(DfsPath::root(), root).await);
        }
        let (dir, child) = self.listings.next().await?;
        if self.entries_left == 0 {
            self.listings.stop();
            let why = "the backup has more entries than its manifest states";
            return Some(Err(Error::corrupt(why)));
        }
        self.entries_left -= 1;
        Some(
            match child.and_then(|entry| Ok((dir.join(&entry.name)?, entry))) {
                Ok((path, entry)) => self.visit(path, entry).await,
                Err(error) => Err(self.error_at(&dir, error)),
            },
        )
    }

    /// Converts an entry, and enters it if it is a directory.
    async fn visit(&mut self, path: DfsPath, entry: BackupEntry) -> Result<RestoreEntry> {
        let entered = self.listings.enter(&path, &entry);
        entered.map_err(|error| self.error_at(&path, error))?;
        let content = content_of(&self.reader, &entry).await;
        let xattrs = entry
            .xattrs
            .into_iter()
            .map(|(name, value)| (name, value.0));
        let mut xattrs = Xattrs(xattrs.collect());
        // In a backup of 0.31, this is the signature that has published an object in its cluster.
        xattrs.0.remove("user.s3.acl");
        let mut mode = entry.mode;
        // A backup may hold any value under the name of an ACL, which must not cost its file.
        let acls = Acls::take_from(&mut xattrs).unwrap_or_else(|_| {
            tracing::warn!(%path, "its ACL is malformed or too long, so only its owner gets access");
            mode &= !0o077;
            Acls::default()
        });
        Ok(RestoreEntry {
            content: content.map_err(|error| self.error_at(&path, error))?,
            path,
            mode,
            owner: (entry.uid, entry.gid),
            mtime: entry.mtime,
            atime: entry.atime,
            xattrs,
            acls,
        })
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

async fn content_of(reader: &BlobReader, entry: &BackupEntry) -> Result<RestoreContent> {
    let special = match entry.kind {
        Kind::Dir => {
            let policy = entry.policy.as_deref().copied().map(Policy::from);
            let policy = Box::new(policy.unwrap_or_default());
            let quota = entry.quota.as_deref().copied().unwrap_or_default();
            return Ok(RestoreContent::Dir(policy, entry.origin, quota));
        }
        Kind::File => {
            let file = file_of(reader, entry).await?;
            return Ok(RestoreContent::File(Arc::new(file)));
        }
        Kind::Symlink => entry
            .target
            .clone()
            .map(|target| Special::Symlink(target.0)),
        Kind::Fifo => Some(Special::Fifo),
        Kind::Socket => Some(Special::Socket),
        Kind::CharDevice => entry.device.map(Special::CharDevice),
        Kind::BlockDevice => entry.device.map(Special::BlockDevice),
        Kind::DeleteMarker => None,
    };
    let special = special.ok_or_else(|| Error::corrupt("its entry does not fit its type"))?;
    Ok(RestoreContent::Special(special))
}

/// Reads the extents of a file, and keeps those that are not holes.
async fn file_of(reader: &BlobReader, entry: &BackupEntry) -> Result<RestoreFile> {
    let mut parts = Vec::with_capacity(entry.extents.len());
    let mut offset = 0;
    let mut add = |extent: BackupExtent| {
        let span = offset..offset + extent.bytes();
        offset = span.end;
        if let Some(blob) = extent.blob() {
            let hash = blob.hash.into();
            parts.push(RestorePart { span, hash });
        }
    };
    reader.visit_extents(entry, &mut add).await?;
    Ok(RestoreFile {
        size: entry.size,
        s3_checksum: entry
            .s3_etag
            .map(|(md5, parts)| S3Checksum { md5: md5.0, parts }),
        parts,
    })
}
