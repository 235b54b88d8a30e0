//! Converts the entries of a backup for the client library, and reads their old versions on demand.
//!
//! Many names are restored at a time, and a hostile repository can give each a huge history. So all share
//! one budget for the parts that they hold.

use crate::format::{BackupEntry, BackupExtent, BlobRef, decode_versions};
use crate::repository::BlobReader;
use dfs_client::access::Acls;
use dfs_client::{OldVersions, RestoreContent, RestoreEntry, RestoreFile, RestoreHistory};
use dfs_client::{RestorePart, S3Attrs};
use dfs_core::error::{Error, Result};
use dfs_core::limits::HISTORY_VERSIONS_MAX;
use dfs_core::types::{DfsPath, FileVersion, ImportedFrom, Kind, S3Checksum, Special, Xattrs};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use std::fmt;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The text of the parts of histories that are held. Decoded, it can be ten times as large.
const HELD_BYTES_MAX: usize = 8 << 20;

/// Converts the entries of one restore.
#[derive(Clone)]
pub(super) struct EntryReader {
    reader: BlobReader,
    /// One permit for each byte of [`HELD_BYTES_MAX`].
    held_bytes: Arc<Semaphore>,
    /// One permit, for the old version whose extents have parts of their own.
    long_version: Arc<Semaphore>,
}

/// The old versions of one name.
struct History {
    entries: EntryReader,
    /// The name's path within the restored tree.
    path: DfsPath,
    latest: FileVersion,
    parts: Vec<BlobRef>,
}

/// A position in a [`History`].
struct HistoryCursor<'a> {
    history: &'a History,
    parts: &'a [BlobRef],
    before: FileVersion,
    /// The rest of the current part, and the permits for its text.
    loaded: Option<(std::vec::IntoIter<BackupEntry>, OwnedSemaphorePermit)>,
}

impl EntryReader {
    pub(super) fn new(reader: &BlobReader) -> EntryReader {
        EntryReader {
            reader: reader.clone(),
            held_bytes: Arc::new(Semaphore::new(HELD_BYTES_MAX)),
            long_version: Arc::new(Semaphore::new(1)),
        }
    }

    /// Converts the entry at a path of the restored tree.
    pub(super) async fn read(&self, path: DfsPath, entry: BackupEntry) -> Result<RestoreEntry> {
        self.convert(path, entry, None).await
    }

    async fn convert(
        &self,
        path: DfsPath,
        entry: BackupEntry,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<RestoreEntry> {
        let content = content_of(&self.reader, &entry).await?;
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
        let history = entry.version.map(|version| {
            let attrs = (&*version).into();
            let older = (!version.history.is_empty()).then(|| History {
                entries: self.clone(),
                path: path.clone(),
                latest: version.id.version,
                parts: version.history,
            });
            Arc::new(RestoreHistory {
                version: attrs,
                older: older.map(|it| Box::new(it) as Box<dyn OldVersions>),
                permit,
            })
        });
        let s3 = S3Attrs {
            committed: entry.committed,
            imported_from: entry.imported_from.map(|it| ImportedFrom {
                modified: it.0,
                etag_hash: u64::from_be_bytes(it.1.0),
            }),
            public: entry.public.and_then(|it| it.decode()).map(Box::new),
        };
        Ok(RestoreEntry {
            content,
            path,
            mode,
            owner: (entry.uid, entry.gid),
            mtime: entry.mtime,
            atime: entry.atime,
            xattrs,
            acls,
            link: entry.link,
            s3,
            history,
        })
    }
}

impl OldVersions for History {
    fn read(&self) -> BoxStream<'_, Result<RestoreEntry>> {
        let cursor = HistoryCursor {
            history: self,
            parts: &self.parts,
            before: self.latest,
            loaded: None,
        };
        let versions = stream::unfold(cursor, |mut it| async { Some((it.next().await?, it)) });
        let bounded = |(count, version)| {
            if count < HISTORY_VERSIONS_MAX as usize {
                return version;
            }
            Err(Error::corrupt(
                "it has more versions in the backup than a name can have",
            ))
        };
        let versions = versions.take(HISTORY_VERSIONS_MAX as usize + 1);
        versions.enumerate().map(bounded).boxed()
    }

    fn parts(&self) -> usize {
        self.parts.len()
    }
}

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("History").field(&self.parts).finish()
    }
}

impl HistoryCursor<'_> {
    /// Returns the next version, or the error of a lost part. `None` at the end.
    async fn next(&mut self) -> Option<Result<RestoreEntry>> {
        let entries = &self.history.entries;
        loop {
            if let Some(entry) = self.loaded.as_mut().and_then(|(rest, _)| rest.next()) {
                let mut permit = None;
                if !entry.parts.is_empty() {
                    permit = entries.long_version.clone().acquire_owned().await.ok();
                }
                return Some(
                    entries
                        .convert(self.history.path.clone(), entry, permit)
                        .await,
                );
            }
            self.loaded = None;
            let part = *self.parts.split_off_first()?;
            let permits = entries
                .held_bytes
                .clone()
                .acquire_many_owned(part.len)
                .await;
            let permits = permits.expect("the semaphore is never closed");
            let bytes = entries.reader.read(part).await;
            match bytes.and_then(|bytes| decode_versions(&bytes, &mut self.before)) {
                Ok(versions) => self.loaded = Some((versions.into_iter(), permits)),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

async fn content_of(reader: &BlobReader, entry: &BackupEntry) -> Result<RestoreContent> {
    let special = match entry.kind {
        Kind::Dir => {
            let settings = Box::new(entry.dir_settings());
            return Ok(RestoreContent::Dir(settings, entry.origin));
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
        Kind::DeleteMarker => return Ok(RestoreContent::Deleted(Vec::new())),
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
