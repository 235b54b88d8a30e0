//! Compares the versions that a backup has of one name with those of the target, and writes the missing ones.

use crate::api::error::is_transient;
use crate::transfer::report::HistoryReport;
use crate::transfer::restore::{RestoreEntry, RestoreHistory, differs_error};
use crate::transfer::version_attrs::{PublicAcl, VersionAttrs};
use crate::tree::target::compare::is_copy;
use crate::tree::target::history::version::{Position, VersionWriter};
use dfs_access::{Ancestors, Superseded, mode_within};
use dfs_core::error::{Code, Error, Reason, Result, VersioningReason};
use dfs_core::types::{
    Attrs, ETag, ErasedVersions, FileId, FileInfo, FileVersion, Kind, ReadLevel, RestoredId,
};
use dfs_proto::{EntryInfo, VersionPlace};
use futures::StreamExt;
use std::collections::BTreeMap;

/// The restore of one name.
pub(super) struct NameRestore<'a> {
    versions: VersionWriter<'a>,
    overwrite: bool,
    /// The versions that the target had, by the numbers in their ids.
    present: BTreeMap<FileVersion, FileInfo>,
    /// The target's latest version by now.
    latest: Option<ETag>,
    /// A file of the backup, and the id that it has in the target's former latest version.
    continued: Option<(FileId, FileId)>,
    /// The first failure of a single version.
    failure: Option<Error>,
}

/// The versions of one file of the backup, which are consecutive.
struct FileGroup {
    source: FileId,
    /// `None` until the target has one of them.
    target: Option<FileId>,
    /// The attributes of its guard, unless the target has that.
    lost_guard: Option<Attrs>,
}

impl<'a> NameRestore<'a> {
    pub(super) fn new(versions: VersionWriter<'a>, overwrite: bool) -> NameRestore<'a> {
        NameRestore {
            versions,
            overwrite,
            present: BTreeMap::new(),
            latest: None,
            continued: None,
            failure: None,
        }
    }

    pub(super) async fn run(mut self, entry: &RestoreEntry) -> Result<HistoryReport> {
        self.versions.mapper.check_owner(&entry.attrs())?;
        let client = self.versions.writer.client;
        let current = match client
            .rpc
            .stat_shared(vec![self.versions.path.clone()])
            .await?
            .remove(0)
        {
            Ok(EntryInfo::File(file)) => Some(file),
            Ok(_) if !entry.is_deleted() => return Err(Reason::IsDir.into()),
            // Any error counts as a free name, because the write is conditional on that.
            _ => None,
        };
        let Some(history) = entry
            .history
            .as_deref()
            .filter(|_| self.versions.versioning.is_some())
        else {
            self.versions.report.not_kept.histories = 1;
            self.restore_current(entry, current).await?;
            return self.finish();
        };
        let written = match current {
            Some(file)
                if history.older.is_none() && is_original(&file, entry, &history.version) =>
            {
                self.learn(vec![file]);
                None
            }
            // Most names are free, and then take one request.
            None if !self.versions.dry_run && entry.size() <= client.embedded_bytes_max() => {
                match self
                    .write_latest(entry, history, VersionPlace::Latest, None)
                    .await
                {
                    Err(error) if error.code == Code::Exists => self.merge(entry, history).await?,
                    written => Some(written?),
                }
            }
            _ => self.merge(entry, history).await?,
        };
        let mut group = FileGroup::of(entry, &history.version);
        match written {
            Some(etag) => group.note(etag.id, true),
            None => {
                // Unless the target has it, the name has gone on, and it is an old version there.
                let record =
                    Superseded::at(self.versions.path.as_str(), &Ancestors::default(), &mut 0);
                let restored = self.restore_one(entry, &history.version, record, &mut group, true);
                let restored = restored.await;
                self.tolerate(restored)?;
            }
        }
        self.restore_older(history, group).await?;
        self.finish()
    }

    fn finish(self) -> Result<HistoryReport> {
        self.failure.map_or(Ok(self.versions.report), Err)
    }

    /// Reads the target's versions, and gives the name the latest one of the backup, or else its content.
    /// Returns its ETag if it was written with its id.
    async fn merge(
        &mut self,
        entry: &RestoreEntry,
        history: &RestoreHistory,
    ) -> Result<Option<ETag>> {
        let fs = self.versions.writer.client.fs();
        let found = match fs
            .versions(self.versions.path, ReadLevel::Linearizable)
            .await
        {
            Err(error) if error.code == Code::NotFound || is_other_kind(&error) => Vec::new(),
            found => found?,
        };
        let latest = found.first().cloned();
        let count = found.len();
        self.learn(found);
        let Some(latest) = latest else {
            let written = self.write_latest(entry, history, VersionPlace::Latest, None);
            return written.await.map(Some);
        };
        let version = &history.version;
        if is_original(&latest, entry, version) {
            return Ok(None);
        }
        let current = Some(latest.clone()).filter(|it| it.kind() != Kind::DeleteMarker);
        if self.find(entry, version).is_some() {
            // The older versions are completed even if the name must keep its later ones.
            let restored = self.restore_current(entry, current).await;
            return self.tolerate(restored).map(|()| None);
        }
        let source_file = source_file_of(&latest, history).await?;
        self.continued = source_file.map(|source| (source, latest.attrs.id));
        let is_plain_copy = source_file.is_none()
            && count == 1
            && !latest.attrs.extensions.contains::<RestoredId>()
            && !latest.history().may_be_locked
            && self.has_content(entry, &latest).await?;
        let place = if is_plain_copy {
            VersionPlace::Replacement
        } else if is_unused(version.id.version, &latest)
            && (source_file.is_some() || self.overwrite)
        {
            VersionPlace::Latest
        } else {
            return self.restore_current(entry, current).await.map(|()| None);
        };
        if is_plain_copy {
            self.present.clear();
        }
        let file = self.continued.filter(|it| it.0 == version.file);
        let written = self.write_latest(entry, history, place, file.map(|it| it.1));
        written.await.map(Some)
    }

    /// Takes note of the target's versions, which are newest first.
    fn learn(&mut self, found: Vec<FileInfo>) {
        self.latest = found.first().map(FileInfo::etag);
        let by_number = |file: FileInfo| (file.stable_id().version, file);
        self.present = found.into_iter().map(by_number).collect();
    }

    fn find(&self, entry: &RestoreEntry, version: &VersionAttrs) -> Option<&FileInfo> {
        let file = self.present.get(&version.id.version);
        file.filter(|file| is_original(file, entry, version))
    }

    async fn has_content(&self, entry: &RestoreEntry, file: &FileInfo) -> Result<bool> {
        let client = self.versions.writer.client;
        is_copy(client, self.versions.path, Some(file), entry).await
    }

    async fn write_latest(
        &mut self,
        entry: &RestoreEntry,
        history: &RestoreHistory,
        place: VersionPlace,
        file: Option<FileId>,
    ) -> Result<ETag> {
        let position = Position {
            latest: self.latest,
            place,
            file,
        };
        let written = self.versions.restore(entry, &history.version, position);
        let written = written.await?;
        self.latest = Some(written.etag);
        self.versions.report.is_latest_written = true;
        self.failure = written.above_ceiling;
        self.versions.publish(entry, written.etag, None).await?;
        Ok(written.etag)
    }

    /// Gives the name the content of `entry` without its id, as a restore outside a versioned tree does.
    async fn restore_current(
        &mut self,
        entry: &RestoreEntry,
        current: Option<FileInfo>,
    ) -> Result<()> {
        match &current {
            None if entry.is_deleted() => return Ok(()),
            Some(file)
                if self.has_content(entry, file).await?
                    && self.versions.find_damage(file).await?.is_none() =>
            {
                self.count_existing(entry);
                return self.versions.complete_current(entry, file).await;
            }
            // A restore removes nothing that it cannot bring back.
            Some(_) if entry.is_deleted() && self.versions.versioning.is_none() => return Ok(()),
            None if self.latest.is_none() => {}
            _ if self.overwrite => {}
            _ => return Err(differs_error()),
        }
        let etag = self.versions.put(entry, current.as_ref()).await?;
        self.versions.report.is_latest_written = true;
        if !self.versions.dry_run && entry.is_deleted() {
            // The reply to a removal names the removed version, and not the marker.
            let versioning = self.versions.writer.client.versioning();
            let marker = versioning.stat(self.versions.path, None, ReadLevel::Linearizable);
            self.latest = Some(marker.await?.etag());
            return Ok(());
        }
        self.latest = Some(etag);
        self.versions.publish(entry, etag, None).await
    }

    async fn restore_older(
        &mut self,
        history: &RestoreHistory,
        mut group: FileGroup,
    ) -> Result<()> {
        let Some(older) = &history.older else {
            return Ok(());
        };
        let mut older = older.read();
        let mut has_gap = false;
        while let Some(entry) = older.next().await {
            let mapper = self.versions.mapper;
            let entry = entry.and_then(|it| mapper.check_owner(&it.attrs()).map(|()| it));
            let (entry, history) = match entry {
                Ok(mut entry) => match entry.history.take() {
                    Some(history) => (entry, history),
                    None => continue,
                },
                Err(error) => {
                    has_gap = true;
                    self.tolerate(Err(error))?;
                    continue;
                }
            };
            let version = &history.version;
            let is_first = group.source != version.file;
            if is_first {
                group = FileGroup::of(&entry, version);
            }
            if let Some(guard) = group.lost_guard.as_mut().filter(|_| is_first && has_gap) {
                // The real guard may be among the unknown versions.
                guard.mode &= 0o700;
            }
            let record = version.superseded.as_ref();
            let record = record.map_or(Superseded::CLOSED, |it| self.versions.translate_record(it));
            self.versions.writer.progress.expect(0, entry.size());
            let restored =
                self.restore_one(&entry, version, record, &mut group, is_first && !has_gap);
            let restored = restored.await;
            self.tolerate(restored)?;
            has_gap = false;
        }
        Ok(())
    }

    /// Completes a version that the target has, or adds it as an old one.
    async fn restore_one(
        &mut self,
        entry: &RestoreEntry,
        version: &VersionAttrs,
        record: Superseded,
        group: &mut FileGroup,
        is_guard: bool,
    ) -> Result<()> {
        if let Some(file) = self.find(entry, version).cloned() {
            group.note(file.attrs.id, is_guard);
            return self.complete(entry, version, &file).await;
        }
        if self.present.contains_key(&version.id.version) {
            return Err(Reason::from(VersioningReason::NoPlaceForVersion).into());
        }
        let mut entry = entry.clone();
        if let Some(guard) = group.lost_guard.as_ref().filter(|_| !is_guard) {
            entry.mode = mode_within(&entry.attrs(), guard);
        }
        let continued = self.continued.filter(|it| it.0 == group.source);
        let position = Position {
            latest: self.latest,
            place: VersionPlace::Old(record),
            file: group.target.or(continued.map(|it| it.1)),
        };
        let written = self.versions.restore(&entry, version, position).await?;
        group.note(written.etag.id, is_guard);
        self.versions.publish(&entry, written.etag, None).await?;
        written.above_ceiling.map_or(Ok(()), Err)
    }

    async fn complete(
        &mut self,
        entry: &RestoreEntry,
        version: &VersionAttrs,
        file: &FileInfo,
    ) -> Result<()> {
        self.count_existing(entry);
        self.versions.repair(entry, file).await?;
        if self.latest == Some(file.etag()) {
            self.versions.complete_current(entry, file).await?;
        } else if entry.s3.public.is_some() {
            let present = PublicAcl::of(&file.attrs, self.versions.path);
            self.versions.publish(entry, file.etag(), present).await?;
        }
        self.versions.complete_lock(version, file).await
    }

    fn count_existing(&mut self, entry: &RestoreEntry) {
        self.versions.report.reused_bytes += entry.size();
        self.versions.writer.progress.advance(entry.size());
    }

    /// Remembers the failure of one version, unless the next ones would fail alike.
    fn tolerate(&mut self, result: Result<()>) -> Result<()> {
        match result {
            Err(error) if is_transient(&error) || error.exceeds_quota() => return Err(error),
            Err(error) => drop(self.failure.get_or_insert(error)),
            Ok(()) => {}
        }
        Ok(())
    }
}

impl FileGroup {
    /// Starts with the newest version of a file.
    fn of(entry: &RestoreEntry, version: &VersionAttrs) -> FileGroup {
        FileGroup {
            source: version.file,
            target: None,
            lost_guard: Some(entry.attrs()),
        }
    }

    /// Takes note that the target has one of the versions, under this file id.
    fn note(&mut self, target: FileId, is_guard: bool) {
        self.target = Some(target);
        self.lost_guard.take_if(|_| is_guard);
    }
}

/// Returns whether `file` is the version that the backup has, or was restored from it. Another cluster may
/// have given the same id to another, but not at the same time.
fn is_original(file: &FileInfo, entry: &RestoreEntry, version: &VersionAttrs) -> bool {
    let is_restored = file.attrs.extensions.contains::<RestoredId>();
    // A time that was in the future was replaced by that of the restore.
    let is_in_time = |committed| {
        file.committed() == committed
            || is_restored && file.committed() < committed && file.attrs.mtime == entry.mtime
    };
    file.stable_id() == version.id
        && file.kind() == entry.kind()
        && (file.kind() != Kind::File || file.size == entry.size())
        && is_in_time(entry.s3.committed.unwrap_or(entry.mtime))
}

/// Returns whether a name has never had a version with this number, or a higher one.
fn is_unused(number: FileVersion, latest: &FileInfo) -> bool {
    let ErasedVersions(gaps) = latest.attrs.extensions.get().unwrap_or_default();
    number > latest.version && gaps.last().is_none_or(|gap| number.0 >= gap.1)
}

/// Returns the file of the backup of which `file` is an old version, if any.
async fn source_file_of(file: &FileInfo, history: &RestoreHistory) -> Result<Option<FileId>> {
    let Some(older) = &history.older else {
        return Ok(None);
    };
    let mut older = older.read();
    while let Some(entry) = older.next().await {
        match entry {
            Ok(entry) => {
                let version = entry.history.as_ref().map(|it| &it.version);
                if let Some(version) = version.filter(|it| is_original(file, &entry, it)) {
                    return Ok(Some(version.file));
                }
            }
            Err(error) if is_transient(&error) => return Err(error),
            Err(_) => {}
        }
    }
    Ok(None)
}

/// Returns whether a directory has the name, or a file that of a hidden ancestor which a dry run has not made.
fn is_other_kind(error: &Error) -> bool {
    matches!(
        error.reason,
        Some(Reason::IsDir | Reason::AncestorNotDir { .. })
    )
}
