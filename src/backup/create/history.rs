//! Stores the old versions and delete markers of one name. A snapshot has none, so they are read from the
//! live tree, up to the version that the snapshot has.

use crate::create::entry::{file_entry, old_version_validator};
use crate::create::files::{ChangedFile, FileSource};
use crate::create::live::{is_gone, locate, versions_at};
use crate::create::previous::PreviousHistory;
use crate::create::run::BackupRun;
use crate::format::{BackupEntry, HistoryEncoder};
use crate::repository::BlobKind;
use dfs_client::OldVersionCount;
use dfs_client::access::{UnderPolicy, mode_within};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, FileInfo, Kind, Name, ReadLevel, Xattrs};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};

/// Old versions of one name that are stored at a time. Their opens share a request.
const VERSIONS_IN_FLIGHT: usize = 16;

/// A name that had no file in the snapshot, and has changed since the previous backup.
pub(super) struct RemovedName {
    /// In the snapshot.
    pub(super) path: DfsPath,
    pub(super) name: Name,
    pub(super) live_path: DfsPath,
    pub(super) validator: Option<String>,
    pub(super) previous: Option<BackupEntry>,
}

/// The versions of one name that are to be stored.
struct OlderVersions<'a> {
    /// In the snapshot.
    path: &'a DfsPath,
    live_path: &'a DfsPath,
    /// The name's latest version at the time of the snapshot.
    latest: &'a FileInfo,
    /// Its live versions, newest first.
    live: &'a [FileInfo],
    previous: Option<&'a BackupEntry>,
}

impl BackupRun {
    /// Adds the history of a file to its entry. Returns whether none of it was unreadable.
    pub(super) fn add_history<'a>(
        &'a self,
        file: &'a ChangedFile,
        entry: &'a mut BackupEntry,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let FileSource::Current(latest, live_path) = &file.source else {
                return Ok(true);
            };
            let _permit = self.histories.acquire().await;
            let OldVersionCount(expected) = latest.attrs.extensions.get().unwrap_or_default();
            let found = self
                .find_versions(&file.path, live_path, latest, expected)
                .await;
            let mut is_complete = false;
            if let Some((live_path, live)) = self.unless_history_fails(&file.path, found).await? {
                let older = OlderVersions {
                    path: &file.path,
                    live_path: &live_path,
                    latest,
                    live: &live,
                    previous: file.previous.as_ref(),
                };
                let failed = self.store_older(older, expected.into(), entry).await?;
                is_complete =
                    self.has_all_locks(&file.path, &live_path, latest).await? && failed == 0;
            }
            entry.validator.take_if(|_| !is_complete);
            Ok(is_complete)
        })
    }

    /// Stores a name behind a delete marker. Returns its entry, if it has one, and whether none of it was
    /// unreadable.
    pub(super) fn store_removed<'a>(
        &'a self,
        removed: &'a RemovedName,
    ) -> BoxFuture<'a, Result<(Option<BackupEntry>, bool)>> {
        Box::pin(async move {
            let RemovedName {
                path, live_path, ..
            } = removed;
            let _permit = self.histories.acquire().await;
            let live = versions_at(self, live_path).await;
            let Some(live) = self.unless_history_fails(path, live).await? else {
                return Ok((None, false));
            };
            let is_earlier = |file: &FileInfo| self.precedes_snapshot(file);
            let Some(at) = marker_at_snapshot(&live, is_earlier) else {
                if live.iter().any(is_earlier) {
                    let text = "it was renamed or undeleted after the snapshot, and is left out";
                    self.warn(path, text.into()).await;
                }
                return Ok((None, true));
            };
            // Only the latest version tells which one has the id `null`.
            let mut latest = live[at].clone();
            latest.attrs.extensions.set(&live[0].history());
            let mut entry = marker_entry(&removed.name, &latest, live_path);
            let older = OlderVersions {
                path,
                live_path,
                latest: &latest,
                live: &live,
                previous: removed.previous.as_ref(),
            };
            let expected = (live.len() - at - 1) as u64;
            let failed = self.store_older(older, expected, &mut entry).await?;
            let is_complete = self.has_all_locks(path, live_path, &latest).await? && failed == 0;
            entry.validator = removed.validator.clone().filter(|_| is_complete && at == 0);
            Ok((Some(entry), is_complete))
        })
    }

    /// Returns the present path and the live versions of a file of the snapshot, if it had old ones.
    async fn find_versions(
        &self,
        path: &DfsPath,
        likely: &DfsPath,
        file: &FileInfo,
        old_versions: u32,
    ) -> Result<(DfsPath, Vec<FileInfo>)> {
        if old_versions == 0 {
            return Ok((likely.clone(), Vec::new()));
        }
        let id = file.attrs.id;
        let has_file = |versions: &[FileInfo]| versions.iter().any(|it| it.attrs.id == id);
        let versions = versions_at(self, likely).await?;
        if has_file(&versions) {
            return Ok((likely.clone(), versions));
        }
        if let Some(moved) = locate(self, id, &self.path_then(path)?).await? {
            let versions = versions_at(self, &moved).await?;
            if has_file(&versions) {
                return Ok((moved, versions));
            }
        }
        Ok((likely.clone(), Vec::new()))
    }

    /// Reports a name whose locks a policy may have withheld.
    async fn has_all_locks(
        &self,
        path: &DfsPath,
        live_path: &DfsPath,
        latest: &FileInfo,
    ) -> Result<bool> {
        if !latest.history().may_be_locked || !latest.attrs.extensions.contains::<UnderPolicy>() {
            return Ok(true);
        }
        let versioning = self.client.versioning();
        match versioning
            .stat_with_locks(live_path, None, ReadLevel::Linearizable)
            .await
        {
            Err(error) if is_gone(&error) => Ok(true),
            checked => Ok(self.unless_history_fails(path, checked).await?.is_some()),
        }
    }

    /// Stores the versions before the latest as the history of `entry`, and warns if fewer than `expected`
    /// were left. Returns how many could not be read.
    async fn store_older(
        &self,
        older: OlderVersions<'_>,
        expected: u64,
        entry: &mut BackupEntry,
    ) -> Result<u64> {
        let number = older.latest.stable_id().version;
        let newer = older
            .live
            .partition_point(|it| it.stable_id().version >= number);
        let null = older.latest.history().null;
        let mut previous = PreviousHistory::new(&self.reader, older.previous);
        let mut encoder = HistoryEncoder::before(number);
        let mut parts = Vec::new();
        let mut failed = 0;
        let mut guard = older.latest;
        let mut has_guard = true;
        for files in older.live[newer..].chunks(VERSIONS_IN_FLIGHT) {
            let mut stores = Vec::with_capacity(files.len());
            for file in files {
                let previous = previous.take(file.stable_id().version).await?;
                let name = entry.name.clone();
                stores.push(
                    self.store_version(older.live_path, name, file, previous)
                        .boxed(),
                );
            }
            for (file, stored) in files.iter().zip(join_all(stores).await) {
                let stored = stored.map_err(|mut error| {
                    error.message = format!("version {}: {}", file.version, error.message);
                    error
                });
                let stored = self.unless_history_fails(older.path, stored).await?;
                failed += u64::from(stored.is_none());
                let stored = stored.flatten();
                if file.attrs.id != guard.attrs.id {
                    guard = file;
                    has_guard = stored.is_some();
                }
                let Some(mut stored) = stored else {
                    continue;
                };
                if !has_guard {
                    stored.mode = mode_within(&file.attrs, &guard.attrs);
                    stored.validator = None;
                }
                if let Some(version) = &mut stored.version {
                    version.null = null == Some(file.version);
                }
                entry.versions += 1;
                if let Some(part) = encoder.push(&stored)? {
                    parts.extend(self.writer.add(BlobKind::Listing, vec![part]).await?);
                }
            }
        }
        if let Some(part) = encoder.finish() {
            parts.extend(self.writer.add(BlobKind::Listing, vec![part]).await?);
        }
        if let Some(version) = &mut entry.version {
            version.history = parts;
        }
        let erased = expected.saturating_sub(entry.versions + failed);
        if erased > 0 {
            let text =
                format!("the backup lacks {erased} of its old versions, erased after the snapshot");
            self.warn(older.path, text).await;
        }
        Ok(failed)
    }

    /// Returns the entry of an old version; `None` if it was erased since it was listed.
    async fn store_version(
        &self,
        live_path: &DfsPath,
        name: Name,
        file: &FileInfo,
        mut previous: Option<BackupEntry>,
    ) -> Result<Option<BackupEntry>> {
        if file.kind() == Kind::DeleteMarker {
            return Ok(Some(marker_entry(&name, file, live_path)));
        }
        let validator = Some(old_version_validator(file));
        if let Some(unchanged) = previous.take_if(|it| it.validator == validator) {
            return Ok(Some(unchanged));
        }
        let changed = ChangedFile {
            path: live_path.clone(),
            name,
            size: file.size,
            previous,
            validator,
            source: FileSource::Old(file.version),
        };
        let is_same = |it: &BackupEntry| {
            it.version
                .as_ref()
                .is_some_and(|it| it.id == file.stable_id())
        };
        match self.store_large(&changed).await {
            Err(error) if is_gone(&error) => Ok(None),
            stored => Ok(Some(stored?).filter(is_same)),
        }
    }
}

fn marker_entry(name: &Name, marker: &FileInfo, live_path: &DfsPath) -> BackupEntry {
    file_entry(name.clone(), marker, &Xattrs::default(), live_path, true)
}

/// Returns the position of the marker that a name without a file had at the time of the snapshot. The
/// clocks of shards differ, so the times only tell where to look.
fn marker_at_snapshot(
    newest_first: &[FileInfo],
    is_earlier: impl Fn(&FileInfo) -> bool,
) -> Option<usize> {
    let is_marker = |file: &FileInfo| file.kind() == Kind::DeleteMarker;
    let then = newest_first.iter().position(is_earlier)?;
    let later = newest_first[..=then].iter().rposition(is_marker);
    later.or_else(|| Some(then + newest_first[then..].iter().position(is_marker)?))
}
