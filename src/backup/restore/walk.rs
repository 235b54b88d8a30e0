//! Walks a backup depth first, and converts its entries for the client library.
//!
//! A lost listing becomes one failed entry, and the walk goes on with the rest. Listings may refer
//! to each other in any way, so the walk is bounded by the depth of paths and the manifest's totals.

use crate::format::{BackupEntry, BackupExtent, BlobRef, Manifest};
use crate::repository::BlobReader;
use bytes::Bytes;
use dfs_client::access::Acls;
use dfs_client::{PartStore, RestoreContent, RestoreEntry, RestoreFile, RestorePart};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Kind, Policy, S3Checksum, Special, Xattrs};
use dfs_env::Env;
use futures::future::{self, BoxFuture};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::sync::Arc;

/// Entries of each open directory whose listings are read ahead, to hide the latency of S3.
const READ_AHEAD_ENTRIES: usize = 32;
/// The largest listing that is read ahead: about 200 entries.
const READ_AHEAD_BYTES_MAX: u64 = 64 << 10;

/// The parts of a listing, which are read when the stream is polled.
type Listing = BoxStream<'static, Result<Vec<BackupEntry>>>;

/// A depth-first walk of a backup.
struct BackupWalk {
    env: Env,
    reader: BlobReader,
    /// The path of the walk's root within the backup.
    subpath: DfsPath,
    /// `None` once it has been visited.
    root: Option<BackupEntry>,
    open_dirs: Vec<OpenDir>,
    /// How many more entries the manifest allows.
    entries_left: u64,
}

struct OpenDir {
    /// Its path below the walk's root.
    path: DfsPath,
    /// The remaining entries, each with its own listing if it is a directory.
    children: BoxStream<'static, Result<(BackupEntry, Option<Listing>)>>,
}

/// Yields `root`, which is at `subpath` of the backup, and then everything below it.
pub(super) fn entries(
    env: &Env,
    reader: &BlobReader,
    manifest: &Manifest,
    subpath: &DfsPath,
    root: BackupEntry,
) -> BoxStream<'static, Result<RestoreEntry>> {
    let walk = BackupWalk {
        env: env.clone(),
        reader: reader.clone(),
        subpath: subpath.clone(),
        root: Some(root),
        open_dirs: Vec::new(),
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
            let listing = open_listing(&self.env, &self.reader, &root);
            return Some(self.visit(DfsPath::root(), root, listing).await);
        }
        loop {
            let dir = self.open_dirs.last_mut()?;
            let Some(child) = dir.children.next().await else {
                self.open_dirs.pop();
                continue;
            };
            let dir_path = dir.path.clone();
            if self.entries_left == 0 {
                self.open_dirs.clear();
                return Some(Err(Error::corrupt(
                    "the backup has more entries than its manifest states",
                )));
            }
            self.entries_left -= 1;
            let child = child
                .and_then(|(entry, listing)| Ok((dir_path.join(&entry.name)?, entry, listing)));
            return Some(match child {
                Ok((path, entry, listing)) => self.visit(path, entry, listing).await,
                Err(error) => Err(self.error_at(&dir_path, error)),
            });
        }
    }

    /// Converts an entry, and enters it if it has a listing.
    async fn visit(
        &mut self,
        path: DfsPath,
        entry: BackupEntry,
        listing: Option<Listing>,
    ) -> Result<RestoreEntry> {
        if let Some(listing) = listing {
            self.enter(path.clone(), listing);
        }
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

    fn enter(&mut self, path: DfsPath, listing: Listing) {
        let env = self.env.clone();
        let reader = self.reader.clone();
        let open = move |entry: BackupEntry| {
            let listing = open_listing(&env, &reader, &entry);
            (entry, listing)
        };
        let entries = listing
            .map_ok(|part| stream::iter(part).map(Ok::<_, Error>))
            .try_flatten();
        // `buffered` takes entries ahead of the walk, which starts the reads of their listings.
        let children = entries
            .map_ok(open)
            .map(future::ready)
            .buffered(READ_AHEAD_ENTRIES)
            .boxed();
        self.open_dirs.push(OpenDir { path, children });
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

/// Returns the listing of a directory. A task starts to read a small one at once.
fn open_listing(env: &Env, reader: &BlobReader, entry: &BackupEntry) -> Option<Listing> {
    if entry.kind != Kind::Dir {
        return None;
    }
    let listing = reader.entries(entry);
    let bytes: u64 = entry.parts.iter().map(|part| u64::from(part.len)).sum();
    if bytes == 0 || bytes > READ_AHEAD_BYTES_MAX {
        return Some(listing);
    }
    let (task, parts) = listing.collect::<Vec<_>>().remote_handle();
    env.spawn.spawn("backup listing", task.boxed());
    Some(parts.map(stream::iter).flatten_stream().boxed())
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
