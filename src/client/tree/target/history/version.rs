//! Writes one version of a backup, or gives one that exists what it lacks.

use crate::api::error::is_transient;
use crate::api::options::OpIds;
use crate::transfer::report::HistoryReport;
use crate::transfer::restore::{PartStore, RestoreContent, RestoreEntry, read_contents};
use crate::transfer::version_attrs::{PublicAcl, VersionAttrs};
use crate::tree::attrs::AttrMapper;
use crate::upload::attrs::CopiedAttrs;
use crate::upload::options::Overwrite;
use crate::upload::pipeline::store::LastChunk;
use crate::upload::source::UploadSource;
use crate::upload::write::commit::PendingWrite;
use crate::upload::write::target::{Placement, WriteTarget};
use crate::upload::write::writer::Writer;
use crate::version::OpenVersion;
use bytes::{Bytes, BytesMut};
use dfs_access::{Acls, Permissions, Superseded};
use dfs_core::error::{AccessReason, Error, Reason, Result, VersioningReason};
use dfs_core::types::{
    DfsPath, ETag, FileId, FileInfo, Gid, Precondition, ReadLevel, Timestamp, VersionId,
    Versioning, Xattrs,
};
use dfs_proto::{
    AttrChanges, Body, LocatedExtent, NewLock, NewRetention, Op, Removal, RestoredVersion,
    SourceAttrs, VersionPlace, VersionStep,
};
use std::sync::Arc;

/// Changes the versions of one name. Entries have the ids of the source.
pub(super) struct VersionWriter<'a> {
    pub(super) writer: &'a Writer<'a>,
    pub(super) mapper: &'a AttrMapper,
    pub(super) path: &'a DfsPath,
    /// The names of the path that are below the top of the restored tree.
    pub(super) copied_depth: usize,
    pub(super) store: &'a Arc<dyn PartStore>,
    /// `None`: only the current version can be restored.
    pub(super) versioning: Option<Versioning>,
    pub(super) dry_run: bool,
    /// The cluster knows of chunks that are lost or offline.
    pub(super) has_damage: bool,
    /// Versions get their public ACLs. Those would reach through a closed directory.
    pub(super) may_publish: bool,
    /// The directory that must hold the name; `None`: any.
    pub(super) dir: Option<FileId>,
    pub(super) report: HistoryReport,
}

/// Where a version goes.
pub(super) struct Position {
    /// The latest version of the name; `None`: it has none.
    pub(super) latest: Option<ETag>,
    pub(super) place: VersionPlace,
    /// See [`RestoredVersion::file`].
    pub(super) file: Option<FileId>,
}

/// A version that was written.
pub(super) struct Written {
    pub(super) etag: ETag,
    /// Why it has no retention.
    pub(super) above_ceiling: Option<Error>,
}

impl VersionWriter<'_> {
    /// Returns a record with the owners of the target. It is closed if that lacks one of them.
    pub(super) fn translate_record(&self, record: &Superseded) -> Superseded {
        let owners = &self.mapper.owners;
        let translate = |dir: &Permissions| {
            let acls = Acls {
                access: dir.acl.clone(),
                default: None,
            };
            owners.check(dir.uid, dir.gid).ok()?;
            owners.check_acls(&acls).ok()?;
            let (uid, gid) = owners.translate(dir.uid, dir.gid);
            Some(Permissions {
                uid,
                gid,
                mode: dir.mode,
                acl: owners.translate_acls(&acls).access,
            })
        };
        let dirs = record.closed_dirs.as_ref();
        Superseded {
            closed_dirs: dirs.and_then(|dirs| dirs.iter().map(translate).collect()),
            ..*record
        }
    }

    /// Writes a version with its id. If a ceiling forbids its retention, it is written without that.
    pub(super) async fn restore(
        &mut self,
        entry: &RestoreEntry,
        version: &VersionAttrs,
        position: Position,
    ) -> Result<Written> {
        let owners = &self.mapper.owners;
        let user = |uid| {
            let is_related = owners.check(uid, Gid(0)).is_ok();
            is_related.then(|| owners.translate(uid, Gid(0)).0)
        };
        let mut restored = RestoredVersion {
            id: version.id,
            is_null: version.is_null,
            is_marker: entry.is_deleted(),
            place: position.place,
            file: position.file,
            author: user(version.author).unwrap_or(owners.translate(entry.owner.0, Gid(0)).0),
            charged_to: version.charged_to.and_then(user),
            committed: entry.s3.committed.unwrap_or(entry.mtime),
            lock: self.lock_of(version),
            is_held_by_admin: version.is_held_by_admin,
        };
        let precondition = position
            .latest
            .map_or(Precondition::Absent, Precondition::Matches);
        let mut above_ceiling = None;
        loop {
            let mut attrs = self.attrs_of(entry, None);
            attrs.changes.source = Some(Box::new(SourceAttrs {
                checksum: None,
                imported_from: entry.s3.imported_from,
                version: Some(restored.clone()),
            }));
            match self.write(entry, attrs, precondition).await {
                Err(error) if is_above_ceiling(&error) && restored.lock.retention.is_some() => {
                    restored.lock.retention = None;
                    above_ceiling = Some(without_retention(error, version));
                }
                written => {
                    return written.map(|etag| Written {
                        etag,
                        above_ceiling,
                    });
                }
            }
        }
    }

    /// Makes `entry` the latest version as any write or removal would, in place of the file `current`.
    pub(super) async fn put(
        &mut self,
        entry: &RestoreEntry,
        current: Option<&FileInfo>,
    ) -> Result<ETag> {
        let precondition =
            current.map_or(Precondition::Absent, |it| Precondition::Matches(it.etag()));
        if !entry.is_deleted() {
            let attrs = self.attrs_of(entry, current);
            return self.write(entry, attrs, precondition).await;
        }
        self.report.versions += 1;
        if self.dry_run {
            return Ok(ETag::default());
        }
        let remove = Op::Remove {
            path: self.path.clone(),
            what: Removal::File,
            precondition,
            purge: false,
            posix: None,
        };
        Ok(self.writer.client.rpc.change_shared(remove).await?.etag)
    }

    /// Gives the current version, which has the content of `entry`, its attributes too.
    pub(super) async fn complete_current(
        &mut self,
        entry: &RestoreEntry,
        file: &FileInfo,
    ) -> Result<()> {
        let copied = self.attrs_of(entry, Some(file));
        self.report.not_kept += copied.not_kept;
        if self.dry_run || entry.is_deleted() {
            return Ok(());
        }
        let lacking = self
            .mapper
            .lacking(&copied.changes, &file.attrs, Xattrs::default());
        // A stat does not show the values of extended attributes, so any of them may differ.
        let may_differ = lacking != AttrChanges::default() || file.attrs.xattrs.is_some();
        let lacks_s3_attrs = copied.adds_s3_attrs_to(file);
        if may_differ || lacks_s3_attrs {
            let mut attrs = copied.changes;
            attrs.source.take_if(|_| !lacks_s3_attrs);
            let op = Op::SetAttrs {
                path: self.path.clone(),
                precondition: Precondition::Matches(file.etag()),
                attrs,
                posix: None,
            };
            self.writer.client.rpc.change_shared(op).await?;
        }
        let present = PublicAcl::of(&file.attrs, self.path);
        self.publish(entry, file.etag(), present).await
    }

    /// Gives a version the lock of its original, as far as that is stricter.
    pub(super) async fn complete_lock(
        &mut self,
        version: &VersionAttrs,
        file: &FileInfo,
    ) -> Result<()> {
        let lock = self.lock_of(version);
        if self.dry_run {
            return Ok(());
        }
        let id = Some(VersionId::ETag(file.etag()));
        let versions = self.writer.client.versioning();
        let ids = &OpIds::Automatic;
        if lock.legal_hold && !file.has_legal_hold() {
            let step = VersionStep::SetLegalHold(true);
            versions.change(self.path, id, step, ids).await?;
        }
        let is_longer = |new: &NewRetention| {
            new.duration_ms > 0 && file.retention().is_none_or(|old| old.until < new.until)
        };
        if let Some(retention) = lock.retention.filter(is_longer) {
            let step = VersionStep::SetRetention {
                retention: Some(retention),
                bypass_governance: false,
            };
            let changed = versions.change(self.path, id, step, ids).await;
            changed.map_err(|error| without_retention(error, version))?;
        }
        Ok(())
    }

    /// Opens a version if it has a chunk that is known to be lost or offline.
    pub(super) async fn find_damage(&self, file: &FileInfo) -> Result<Option<OpenVersion>> {
        if !self.has_damage || file.chunks() == 0 {
            return Ok(None);
        }
        let level = ReadLevel::Linearizable;
        let files = self.writer.client.files();
        let open = files
            .open_version(self.path, Some(file.version), level)
            .await?;
        let stored = files.ensure_stored(&[&open]).await?.remove(0);
        Ok(stored.is_err().then_some(open))
    }

    /// Stores those chunks of a version again that are lost or offline. Only an administrator can.
    pub(super) async fn repair(&mut self, entry: &RestoreEntry, file: &FileInfo) -> Result<()> {
        let Some(open) = self.find_damage(file).await? else {
            return Ok(());
        };
        let files = self.writer.client.files();
        let repairer = files.chunk_repairer();
        let mut parts = entry.file().map_or(&[][..], |it| &it.parts);
        while let Some(first) = parts.first() {
            let found = open.extent_at(first.span.start).await?;
            let count = parts.partition_point(|it| it.span.end <= found.bytes.end);
            let (covered, rest) = parts.split_at(count.max(1));
            parts = rest;
            let bytes: u64 = covered.iter().map(|it| it.bytes()).sum();
            let LocatedExtent::Chunk { proof, .. } = found.extent else {
                continue;
            };
            let range = proof.right;
            if !range.is_entire()
                || bytes != u64::from(range.len)
                || !files.unreadable_chunks(&[proof]).await?.has_verdict()
            {
                continue;
            }
            if !self.dry_run {
                let _memory = self.writer.uploader.memory.acquire(bytes).await;
                let mut chunk = BytesMut::with_capacity(range.len as usize);
                for part in covered {
                    chunk.extend_from_slice(&part.read(self.store).await?);
                }
                repairer.store(range.chunk, chunk.freeze()).await?;
            }
            self.report.sent_bytes += bytes;
        }
        if self.dry_run {
            return Ok(());
        }
        files.ensure_stored(&[&open]).await?.remove(0)
    }

    /// Makes a version as public as `entry`.
    pub(super) async fn publish(
        &mut self,
        entry: &RestoreEntry,
        copy: ETag,
        present: Option<PublicAcl>,
    ) -> Result<()> {
        if self.dry_run {
            return Ok(());
        }
        let copy = (copy, present.map(|it| it.acl));
        let mut wanted = entry.s3.public.as_deref();
        let is_withheld = wanted.take_if(|_| !self.may_publish).is_some();
        self.report.not_kept.public_acls += u64::from(is_withheld);
        let owners = &self.mapper.owners;
        let copied =
            self.writer
                .copy_public_acl(self.path, copy, wanted, self.copied_depth, owners);
        self.report.not_kept += copied.await?;
        Ok(())
    }

    pub(super) fn now(&self) -> Timestamp {
        self.writer.client.env().clock.wall().into()
    }

    /// Returns the lock that a version can have here, and counts one that it cannot.
    fn lock_of(&mut self, version: &VersionAttrs) -> NewLock {
        let now = self.now();
        if !self.versioning.is_some_and(Versioning::has_object_lock) {
            self.report.not_kept.histories += u64::from(version.is_locked(now));
            return NewLock::default();
        }
        let start = |(mode, until)| NewRetention::new(mode, until, now);
        NewLock {
            retention: version.retention.map(start),
            legal_hold: version.legal_hold,
        }
    }

    /// Returns the attributes for the copy of `entry`, of which the target has `existing`.
    fn attrs_of(&self, entry: &RestoreEntry, existing: Option<&FileInfo>) -> CopiedAttrs {
        let mut wanted = self.mapper.wanted_for_restored(entry);
        let existing = existing.map(|it| &it.attrs);
        self.mapper
            .protect_group(&mut wanted.changes, &entry.attrs(), existing);
        wanted
    }

    async fn write(
        &mut self,
        entry: &RestoreEntry,
        attrs: CopiedAttrs,
        precondition: Precondition,
    ) -> Result<ETag> {
        let not_kept = attrs.not_kept;
        let target = WriteTarget {
            attrs,
            dir: self.dir,
            ..WriteTarget::new(self.path, Placement::Replace(Overwrite::IfAbsent))
        };
        let writer = self.writer;
        let mut bytes = (entry.size(), 0);
        let etag = match entry.large_file(writer.client.embedded_bytes_max()) {
            _ if self.dry_run => ETag::default(),
            Some(file) => {
                let mut source = UploadSource::Backup(file.clone(), self.store.clone());
                let upload = async {
                    let last = LastChunk::InCommit;
                    let prepared = writer.prepare_put(&target, precondition, &mut source, last);
                    writer.commit(prepared.await?).await
                };
                // Boxed to keep this future small: most versions are embedded.
                let report = Box::pin(upload).await?;
                bytes = (report.sent_bytes, report.reused_bytes);
                report.etag
            }
            None => self.write_small(entry, target, precondition).await?,
        };
        self.report.versions += 1;
        self.report.sent_bytes += bytes.0;
        self.report.reused_bytes += bytes.1;
        self.report.not_kept += not_kept;
        Ok(etag)
    }

    async fn write_small(
        &self,
        entry: &RestoreEntry,
        target: WriteTarget,
        precondition: Precondition,
    ) -> Result<ETag> {
        let uploader = &self.writer.uploader;
        let size = entry.size();
        let _memory = uploader.memory.acquire(size).await;
        uploader.pacer.throttle(size).await;
        let write = match &entry.content {
            RestoreContent::Special(special) => {
                PendingWrite::special(target, precondition, special.clone())
            }
            RestoreContent::File(_) => {
                PendingWrite::embedded(target, precondition, self.read_shared(entry).await?)
            }
            RestoreContent::Deleted(_) | RestoreContent::Dir(..) => PendingWrite {
                body: Body::Edit(Vec::new()),
                ..PendingWrite::embedded(target, precondition, Bytes::new())
            },
        };
        let rpc = &self.writer.client.rpc;
        let etag = rpc.change_shared(write.op_by_path()).await?.etag;
        self.writer.progress.advance(size);
        Ok(etag)
    }

    /// Reads a small file. Those of concurrent callers lie together in the repository, and share a request.
    async fn read_shared(&self, entry: &RestoreEntry) -> Result<Bytes> {
        let store = self.store.clone();
        let read = move |entries: Vec<RestoreEntry>| {
            let store = store.clone();
            async move { Ok(read_contents(&*store, entries.iter().collect()).await) }
        };
        let env = self.writer.client.env();
        let bytes = entry.size() as usize;
        let reads = &self.writer.restored_reads;
        reads.call(env, (), bytes, entry.clone(), read).await
    }
}

fn is_above_ceiling(error: &Error) -> bool {
    use AccessReason::{ComplianceForbidden, RetentionAboveCeiling};
    error.is(VersioningReason::InvalidRetention.into())
        || matches!(
            error.reason,
            Some(Reason::Access(
                ComplianceForbidden | RetentionAboveCeiling { .. }
            ))
        )
}

fn without_retention(mut error: Error, version: &VersionAttrs) -> Error {
    if !is_transient(&error) {
        let number = version.id.version;
        error.message = format!(
            "version {number} is restored without its retention: {}",
            error.message
        );
    }
    error
}
