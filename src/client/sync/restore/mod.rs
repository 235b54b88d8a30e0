//! Writes a [`RestoreTree`] into the cluster. It keeps no state of its own: a repeated run skips the
//! files that are equal, and the cluster recognises the chunks of an unfinished one.
//! `compare` decides which files are equal, and `dry_run` only reports.

mod dry_run;

use crate::client::Files;
use crate::transfer::owners::OwnerMap;
use crate::transfer::progress::Progress;
use crate::transfer::report::{NotKept, TreeReport};
use crate::transfer::restore::{
    PartStore, RestoreContent, RestoreEntry, RestoreOptions, RestoreTree, differs_error, in_jobs,
    read_contents, run_jobs,
};
use crate::upload::attrs::CopiedAttrs;
use crate::upload::compare::is_copy;
use crate::upload::options::{Overwrite, PutOptions};
use crate::upload::source::UploadSource;
use crate::upload::tree::markers::{delete_marker, put_marker};
use crate::upload::tree::read_only::OWNER_RIGHTS;
use crate::upload::tree::writer::{NewDir, TreeWriter};
use crate::upload::write::commit::PendingWrite;
use crate::upload::write::target::{Placement, WriteTarget};
use crate::upload::write::writer::Writer;
use dfs_access::Acls;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{
    DfsPath, DirOrigin, ETag, FileInfo, Kind, Policy, Precondition, QuotaChange, ReadLevel,
    SET_ID_BITS,
};
use dfs_proto::{EntryInfo, Op};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use std::sync::Arc;

/// Files to write, each with the version that it replaces. Their paths are those in the cluster.
type Job = Vec<(RestoreEntry, Option<ETag>)>;

struct TreeRestore<'a> {
    tree: TreeWriter<'a>,
    root: &'a DfsPath,
    store: Arc<dyn PartStore>,
    options: RestoreOptions,
    owners: OwnerMap,
    /// The last entry that was rejected. Everything below it is skipped.
    rejected: Mutex<Option<DfsPath>>,
    /// See [`NotKept::policies`].
    dropped_policies: Mutex<u64>,
}

impl<'a> Files<'a> {
    /// Writes `source` as `to`, and merges it into what exists there. A file that already has the
    /// content and the modification time is kept. A failure of a single entry is passed to
    /// `progress` and counted in the report.
    ///
    /// # Errors
    /// Only failures of the whole tree: the cluster or the store is unavailable, the cluster is full,
    /// or the root cannot be created.
    pub fn restore_tree(
        self,
        source: RestoreTree<'a>,
        to: &'a DfsPath,
        options: RestoreOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            let put_options = PutOptions {
                // Only for directories, which an interrupted run leaves without their attributes.
                overwrite: Overwrite::Current,
                archive: options.archive,
                window_bytes: options.window_bytes,
                bytes_per_second: options.bytes_per_second,
                ..PutOptions::default()
            };
            let writer = Writer::new(self.client, &put_options, progress);
            let accounts = self.client.fs().all_account_names().await?;
            let restore = TreeRestore {
                tree: TreeWriter::begin(&writer, to).await?,
                root: to,
                store: source.store,
                options,
                owners: OwnerMap::new(&source.accounts, &accounts.into()),
                rejected: Mutex::default(),
                dropped_policies: Mutex::default(),
            };
            restore.write_entries(source.entries).await?;
            let mut report = restore.tree.finish().await?;
            report.not_kept.policies = *restore.dropped_policies.lock();
            Ok(report)
        })
    }
}

impl TreeRestore<'_> {
    fn write_entries<'s>(
        &'s self,
        entries: stream::BoxStream<'s, Result<RestoreEntry>>,
    ) -> BoxFuture<'s, Result<()>> {
        let plan = move |batch| self.plan(batch).boxed();
        let write = move |job| self.write(job).boxed();
        run_jobs(entries, BATCH_ITEMS_MAX, self.options.jobs, plan, write)
    }

    /// Compares a batch with the cluster, creates its directories, and returns the files to write.
    async fn plan(&self, batch: Vec<Result<RestoreEntry>>) -> Result<Vec<Job>> {
        let mut entries = Vec::with_capacity(batch.len());
        let mut versioned = Vec::new();
        for entry in batch {
            match entry {
                Ok(entry) if entry.history.is_some() && self.options.archive => {
                    versioned.push(entry);
                    continue;
                }
                Ok(entry) if entry.is_deleted() => continue,
                _ => {}
            }
            match entry.and_then(|entry| self.translate(entry)) {
                Ok(entry) => entries.extend(entry),
                Err(error) => self.tree.fail(error)?,
            }
        }
        let client = self.tree.writer.client;
        let paths: Vec<DfsPath> = entries.iter().map(|entry| entry.path.clone()).collect();
        let stats = client
            .rpc
            .stat_many(&paths, ReadLevel::Linearizable)
            .await?;
        let mut dirs = Vec::new();
        let mut files = Vec::new();
        for (entry, stat) in entries.into_iter().zip(stats) {
            // Any error counts as a free name, because the write is conditional on that.
            if entry.kind() == Kind::Dir {
                dirs.push((entry, stat.ok()));
            } else {
                files.push((entry, stat.ok()));
            }
        }
        self.make_dirs(dirs).await?;
        let names = versioned.iter().map(|it| self.write_history(it).boxed());
        futures::future::try_join_all(Vec::from_iter(names)).await?;
        let files = self.select_files(files).await?;
        Ok(in_jobs(files, client.embedded_bytes_max()))
    }

    async fn write_history(&self, entry: &RestoreEntry) -> Result<()> {
        let path = entry.path_below(self.root)?;
        let overwrite = self.options.overwrite;
        let writer = self.tree.writer;
        let restored =
            writer.restore_history(&path, entry, &self.store, &self.owners, overwrite, false);
        match restored.await {
            Ok(_) if entry.is_deleted() => {}
            Ok(report) => self
                .tree
                .record_existing(entry.kind(), entry.size(), report.not_kept),
            Err(error) => self.tree.fail(error)?,
        }
        Ok(())
    }

    /// Gives an entry its path and its owner in the cluster. `None` below a rejected directory.
    ///
    /// # Errors
    /// If the path is too long, or the entry would belong to an unrelated account.
    fn translate(&self, mut entry: RestoreEntry) -> Result<Option<RestoreEntry>> {
        let path = entry.path_below(self.root)?;
        let mut rejected = self.rejected.lock();
        if rejected
            .as_ref()
            .is_some_and(|dir| path.is_at_or_below(dir))
        {
            return Ok(None);
        }
        let (uid, gid) = entry.owner;
        let is_admin = self.tree.writer.client.rpc.with_hello(|hello| hello.admin);
        if self.options.archive
            && is_admin
            && let Err(error) = self.owners.check(uid, gid)
        {
            return Err(error.at(rejected.insert(path)));
        }
        if let Err(error) = self.owners.check_acls(&entry.acls) {
            return Err(error.at(rejected.insert(path)));
        }
        entry.acls = self.owners.translate_acls(&entry.acls);
        entry.owner = self.owners.translate(uid, gid);
        entry.path = path;
        Ok(Some(entry))
    }

    /// Creates directories, and sets their policies before any file is written in them.
    async fn make_dirs(&self, dirs: Vec<(RestoreEntry, Option<EntryInfo>)>) -> Result<()> {
        let mut new_dirs = Vec::with_capacity(dirs.len());
        let mut policies = Vec::new();
        // These are sent alone, because a cluster that is too small rejects the entire request.
        let mut storage_policies = Vec::new();
        let mut last_ops = Vec::new();
        for (entry, existing) in dirs {
            last_ops.extend(self.origin_op(&entry, existing.as_ref()));
            last_ops.extend(self.quota_op(&entry, existing.as_ref()));
            let present = match &existing {
                Some(EntryInfo::Dir(dir)) => dir.own_policy().storage_policy(),
                _ => Policy::default(),
            };
            if let RestoreContent::Dir(policy, ..) = &entry.content
                && !self.options.archive
                && policy.policy.storage_policy().or(&present) != present
            {
                *self.dropped_policies.lock() += 1;
            }
            // As in a download, a directory with another mode is not from an earlier run.
            if let Some(EntryInfo::Dir(dir)) = &existing
                && (dir.attrs.mode ^ entry.mode) & !(OWNER_RIGHTS | SET_ID_BITS) != 0
                && !self.options.archive
            {
                let not_kept = NotKept {
                    dir_attrs: 1,
                    ..NotKept::default()
                };
                self.tree.record_existing(Kind::Dir, 0, not_kept);
                continue;
            }
            new_dirs.push(NewDir {
                path: entry.path.clone(),
                attrs: self.attrs_of(&entry),
            });
            if let RestoreContent::Dir(policy, ..) = entry.content
                && let policy = Box::new(policy.policy.storage_policy())
                && self.options.archive
                && *policy != Policy::default()
            {
                if policy.sets_storage() {
                    storage_policies.push((entry.path, policy.or(&present), present));
                    continue;
                }
                policies.push(Op::SetPolicy {
                    path: entry.path,
                    set: policy,
                    reset: false,
                });
            }
        }
        self.tree.make_dirs(new_dirs).await?;
        self.tree.finish_with(last_ops);
        let fs = self.tree.writer.client.fs();
        for (path, wanted, present) in storage_policies {
            match fs.copy_policy(&path, wanted, present).await {
                Ok(is_kept) => *self.dropped_policies.lock() += u64::from(!is_kept),
                Err(error) => self.tree.fail(error)?,
            }
        }
        self.send(policies).await
    }

    /// Returns the operation that gives a directory its quota. It is sent last, because the tree may
    /// have been above its limits.
    fn quota_op(&self, entry: &RestoreEntry, existing: Option<&EntryInfo>) -> Option<Op> {
        let RestoreContent::Dir(settings, _) = &entry.content else {
            return None;
        };
        let quota = settings.quota;
        if !quota.is_set() || matches!(existing, Some(EntryInfo::Dir(dir)) if dir.quota() == quota)
        {
            return None;
        }
        let writer = self.tree.writer;
        let path = entry.path.clone();
        let may_set = writer.client.rpc.with_hello(|hello| hello.admin);
        if !self.options.archive || !may_set {
            let why = "that needs -a and an administrator";
            writer
                .progress
                .warn(&format!("{path}: its quota is not restored ({why})"));
            return None;
        }
        Some(Op::SetQuota {
            path,
            change: QuotaChange::to(quota),
        })
    }

    /// Returns the operation that gives a directory its origin. An existing marker stays, because a
    /// restore removes nothing. The root never becomes implicit, because it may be a bucket.
    fn origin_op(&self, entry: &RestoreEntry, existing: Option<&EntryInfo>) -> Option<Op> {
        let may_change = match existing {
            Some(EntryInfo::Dir(dir)) => dir.origin() != Some(DirOrigin::Marker),
            other => other.is_none(),
        };
        if !may_change || !self.options.archive {
            return None;
        }
        match entry.content {
            RestoreContent::Dir(_, DirOrigin::Marker) => {
                put_marker(&entry.path, &self.attrs_of(entry).changes)
            }
            RestoreContent::Dir(_, DirOrigin::Implicit) if entry.path != *self.root => {
                delete_marker(&entry.path)
            }
            _ => None,
        }
    }

    /// Returns the files that must be written, and counts the others. With `overwrite` or `archive`,
    /// a file that has the content gets the attributes too.
    async fn select_files(&self, files: Vec<(RestoreEntry, Option<EntryInfo>)>) -> Result<Job> {
        let overwrite = self.options.overwrite;
        let mut selected = Vec::with_capacity(files.len());
        let mut attr_changes = Vec::new();
        let client = self.tree.writer.client;
        let compare = |index: usize| is_copy(client, files[index].1.as_ref(), &files[index].0);
        let copies = stream::iter(0..files.len())
            .map(compare)
            .buffered(self.options.jobs.max(1));
        let copies: Vec<bool> = copies.boxed().try_collect().await?;
        for ((entry, existing), is_copy) in files.into_iter().zip(copies) {
            if !self.tree.admits(&entry.path, entry.kind())? {
                continue;
            }
            match existing {
                None => selected.push((entry, None)),
                Some(EntryInfo::File(file)) if is_copy => {
                    let attrs = self.attrs_of(&entry);
                    self.tree
                        .record_existing(entry.kind(), entry.size(), attrs.not_kept);
                    if (overwrite || self.options.archive) && may_differ_in_attrs(&file, &entry) {
                        attr_changes.push(Op::SetAttrs {
                            path: entry.path,
                            precondition: Precondition::Matches(file.etag()),
                            attrs: attrs.changes,
                            posix: None,
                        });
                    }
                }
                Some(EntryInfo::File(file)) if overwrite => {
                    selected.push((entry, Some(file.etag())))
                }
                Some(EntryInfo::File(_)) => self.tree.fail(differs_error().at(&entry.path))?,
                Some(_) => self.tree.fail(Reason::IsDir.at(&entry.path))?,
            }
        }
        self.send(attr_changes).await?;
        Ok(selected)
    }

    /// Sends operations, and reports those that are rejected.
    async fn send(&self, ops: Vec<Op>) -> Result<()> {
        let results = self.tree.writer.send_unnamed(ops).await?;
        let mut errors = results.into_iter().filter_map(Result::err);
        errors.try_for_each(|error| self.tree.fail(error))
    }

    async fn write(&self, job: Job) -> Result<()> {
        let writer = self.tree.writer;
        let (first, replaced) = &job[0];
        let Some(file) = first.large_file(writer.client.embedded_bytes_max()) else {
            return self.write_small(&job).await;
        };
        let source = UploadSource::Backup(file.clone(), self.store.clone());
        match writer.put(&self.target_of(first, *replaced), source).await {
            Err(error) if error.code == Code::NoSpace => Err(error),
            result => self.tree.record(Kind::File, result),
        }
    }

    async fn write_small(&self, job: &Job) -> Result<()> {
        let writer = self.tree.writer;
        let entries: Vec<&RestoreEntry> = job.iter().map(|(entry, _)| entry).collect();
        let bytes: u64 = entries.iter().map(|entry| entry.size()).sum();
        let _memory = writer.uploader.memory.acquire(bytes).await;
        writer.uploader.pacer.throttle(bytes).await;
        let contents = read_contents(&*self.store, entries).await;
        let mut writes = Vec::with_capacity(job.len());
        for ((entry, replaced), content) in job.iter().zip(contents) {
            let target = self.target_of(entry, *replaced);
            let precondition = replaced.map_or(Precondition::Absent, Precondition::Matches);
            match (entry.special(), content) {
                (Some(special), _) => {
                    writes.push(PendingWrite::special(target, precondition, special.clone()));
                }
                (None, Ok(bytes)) => {
                    writes.push(PendingWrite::embedded(target, precondition, bytes))
                }
                (None, Err(error)) => self.tree.fail(error.at(&entry.path))?,
            }
        }
        let _transmission = writer.uploader.pacer.gate.admit(bytes).await;
        self.tree.commit_all(writes).await?;
        writer.progress.advance(bytes);
        Ok(())
    }

    fn target_of(&self, entry: &RestoreEntry, replaced: Option<ETag>) -> WriteTarget {
        WriteTarget {
            placement: Placement::Replace(replaced.map_or(Overwrite::IfAbsent, Overwrite::IfMatch)),
            attrs: self.attrs_of(entry),
            skip_if_equal: false,
            ..self.tree.target(&entry.path)
        }
    }

    fn attrs_of(&self, entry: &RestoreEntry) -> CopiedAttrs {
        let fidelity = self.tree.writer.fidelity;
        let xattrs = entry.xattrs.clone();
        let mut attrs = fidelity.of_remote(&entry.attrs(), entry.kind(), xattrs);
        attrs.changes.mtime = Some(entry.mtime);
        attrs.changes.atime = entry.atime;
        attrs
    }
}

/// A stat does not show the values of extended attributes, so any of them may differ.
fn may_differ_in_attrs(file: &FileInfo, entry: &RestoreEntry) -> bool {
    let attrs = &file.attrs;
    attrs.mode != entry.mode
        || (attrs.uid, attrs.gid) != entry.owner
        || Acls::of(attrs) != entry.acls
        || attrs.xattrs.is_some()
        || !entry.xattrs.0.is_empty()
}
