//! Reports what a restore would do, in the terms of a sync. It only reads: the listings of the source,
//! and the files of the target that may be copies. It compares no extended attributes.

use crate::api::error::is_transient;
use crate::client::Client;
use crate::local::{Dir, Entry, ExpectedFile};
use crate::sync::report::{SyncChange, SyncProgress, SyncReport};
use crate::transfer::owners::OwnerMap;
use crate::transfer::report::NotKept;
use crate::transfer::restore::{
    RestoreContent, RestoreEntry, RestoreOptions, RestoreTree, differs_error, run_jobs,
};
use crate::upload::compare::is_copy;
use dfs_access::Acls;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, Gid, Kind, ReadLevel, SET_ID_BITS, Uid};
use dfs_env::Env;
use dfs_proto::{DirInfo, EntryInfo};
use futures::future::{self, BoxFuture};
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What happens to an entry. `None`: the target has it already.
type Planned = Result<Option<SyncChange>>;

struct DryRun<'a> {
    options: RestoreOptions,
    progress: &'a dyn SyncProgress,
    report: Mutex<SyncReport>,
    /// The last entry that was rejected. Everything below it is skipped.
    rejected: Mutex<Option<DfsPath>>,
}

struct LocalTarget {
    root: PathBuf,
    options: RestoreOptions,
    /// The directories that exist, from the root down towards the last entry.
    open_dirs: Vec<Arc<Dir>>,
}

impl<'a> RestoreTree<'a> {
    /// Reports what [`write_local`](Self::write_local) would do.
    ///
    /// # Errors
    /// If the store is unavailable, or the root cannot be written.
    pub fn dry_run_local(
        self,
        env: &'a Env,
        to: &'a Path,
        options: RestoreOptions,
        progress: &'a dyn SyncProgress,
    ) -> BoxFuture<'a, Result<SyncReport>> {
        let mut entries = self.entries;
        Box::pin(async move {
            let run = DryRun::new(options, progress);
            let target = Arc::new(Mutex::new(LocalTarget {
                root: to.to_owned(),
                options,
                open_dirs: Vec::new(),
            }));
            while let Some(entry) = entries.next().await {
                match entry {
                    Ok(entry) => {
                        let target = target.clone();
                        let compare = move || (target.lock().compare(&entry), entry);
                        let (planned, entry) = env.run_blocking(compare).await;
                        run.record(&entry, planned)?;
                    }
                    Err(error) => run.fail(error)?,
                }
            }
            Ok(run.report.into_inner())
        })
    }

    /// Reports what [`Files::restore_tree`](crate::Files::restore_tree) would do.
    ///
    /// # Errors
    /// If the cluster or the store is unavailable, or the root cannot be written.
    pub fn dry_run_in_cluster(
        self,
        client: &'a Client,
        to: &'a DfsPath,
        options: RestoreOptions,
        progress: &'a dyn SyncProgress,
    ) -> BoxFuture<'a, Result<SyncReport>> {
        Box::pin(async move {
            let run = DryRun::new(options, progress);
            let accounts = client.fs().all_account_names().await?;
            let owners = OwnerMap::new(&self.accounts, &accounts.into());
            run.compare_tree(client, &owners, to, self).await?;
            Ok(run.report.into_inner())
        })
    }
}

impl<'a> DryRun<'a> {
    fn new(options: RestoreOptions, progress: &'a dyn SyncProgress) -> Self {
        DryRun {
            options,
            progress,
            report: Mutex::default(),
            rejected: Mutex::default(),
        }
    }

    /// Compares one batch at a time, so that entries are recorded in their order.
    fn compare_tree<'s>(
        &'s self,
        client: &'s Client,
        owners: &'s OwnerMap,
        to: &'s DfsPath,
        tree: RestoreTree<'s>,
    ) -> BoxFuture<'s, Result<()>> {
        let as_job = |batch| future::ok(vec![batch]).boxed();
        let compare = move |batch| self.compare_batch(client, owners, to, batch).boxed();
        run_jobs(tree.entries, BATCH_ITEMS_MAX, 1, as_job, compare)
    }

    async fn compare_batch(
        &self,
        client: &Client,
        owners: &OwnerMap,
        to: &DfsPath,
        batch: Vec<Result<RestoreEntry>>,
    ) -> Result<()> {
        let mut entries = Vec::new();
        let mut paths = Vec::new();
        for entry in batch {
            if entry.as_ref().is_ok_and(RestoreEntry::is_deleted) {
                continue;
            }
            match entry.and_then(|entry| Ok((entry.path_below(to)?, entry))) {
                Ok((path, entry)) => {
                    paths.push(path);
                    entries.push(entry);
                }
                Err(error) => self.fail(error)?,
            }
        }
        let stats = client
            .rpc
            .stat_many(&paths, ReadLevel::Linearizable)
            .await?;
        for ((entry, path), stat) in entries.into_iter().zip(paths).zip(stats) {
            let placed = RestoreEntry {
                path,
                owner: owners.translate(entry.owner.0, entry.owner.1),
                acls: owners.translate_acls(&entry.acls),
                ..entry.clone()
            };
            let planned = match stat {
                Ok(existing) => self.compare(client, &placed, &existing).await,
                Err(error) if error.code == Code::NotFound => Ok(Some(creation(&entry))),
                Err(error) => Err(error.at(&placed.path)),
            };
            self.record(&entry, planned)?;
        }
        Ok(())
    }

    async fn compare(
        &self,
        client: &Client,
        entry: &RestoreEntry,
        existing: &EntryInfo,
    ) -> Planned {
        let update = || {
            self.updates(client, entry, existing)
                .then_some(SyncChange::Update)
        };
        match (entry.kind(), existing.kind()) {
            (Kind::Dir, Kind::Dir) => Ok(update()),
            (Kind::Dir, kind) => Err(Reason::NotDir { kind }.at(&entry.path)),
            (_, Kind::Dir) => Err(Reason::IsDir.at(&entry.path)),
            _ if is_copy(client, Some(existing), entry).await? => Ok(update()),
            _ if self.options.overwrite => Ok(Some(SyncChange::Copy)),
            _ => Err(differs_error().at(&entry.path)),
        }
    }

    /// Returns whether an entry of the cluster that is kept would get other attributes.
    fn updates(&self, client: &Client, entry: &RestoreEntry, existing: &EntryInfo) -> bool {
        let archive = self.options.archive;
        let is_admin = client.rpc.with_hello(|hello| hello.admin);
        let attrs = match existing {
            EntryInfo::Dir(dir) if archive && changes_settings(entry, dir, is_admin) => {
                return true;
            }
            EntryInfo::Dir(dir) if archive => &dir.attrs,
            EntryInfo::File(file) if archive || self.options.overwrite => &file.attrs,
            _ => return false,
        };
        Acls::of(attrs) != entry.acls && (archive || !entry.acls.is_empty())
            || changes_access(
                entry,
                attrs.mode,
                (attrs.uid, attrs.gid),
                archive && is_admin,
            )
    }

    fn record(&self, entry: &RestoreEntry, planned: Planned) -> Result<()> {
        let path = &entry.path;
        let mut rejected = self.rejected.lock();
        if rejected
            .as_ref()
            .is_some_and(|dir| path.is_at_or_below(dir))
        {
            return Ok(());
        }
        let is_special = !matches!(entry.kind(), Kind::File | Kind::Dir | Kind::Symlink);
        match planned {
            _ if is_special && !self.options.archive => {
                self.report.lock().not_kept.special_files += 1
            }
            Ok(None) => self.report.lock().unchanged += u64::from(entry.kind() != Kind::Dir),
            Ok(Some(change)) => {
                let relative = if path.is_root() {
                    "."
                } else {
                    &path.as_str()[1..]
                };
                self.progress.planned(change, relative);
                self.report.lock().count(change, NotKept::default());
            }
            Err(error) if path.is_root() => return Err(error),
            Err(error) => {
                *rejected = Some(path.clone());
                self.fail(error)?;
            }
        }
        self.progress.advance(entry.size());
        Ok(())
    }

    fn fail(&self, error: Error) -> Result<()> {
        match error.code {
            _ if is_transient(&error) => return Err(error),
            Code::Exists | Code::Conflict => self.report.lock().conflicts += 1,
            _ => self.report.lock().failed += 1,
        }
        self.progress.failed(&error);
        Ok(())
    }
}

impl LocalTarget {
    /// Compares the next entry, without following a link. Blocking.
    fn compare(&mut self, entry: &RestoreEntry) -> Planned {
        let name = match self.name_of(&entry.path)? {
            Some(name) if name.ensure_replaceable(false).is_err() => name,
            _ => return Ok(Some(creation(entry))),
        };
        if entry.kind() == Kind::Dir {
            self.open_dirs.push(name.open_dir()?);
            return Ok(self.update(entry, &name)?.filter(|_| self.options.archive));
        }
        let expected = ExpectedFile {
            size: entry.size(),
            mtime: entry.mtime,
            has_content: &|open: &File| entry.file().is_some_and(|file| file.is_in(open)),
            special: entry.special(),
        };
        if name.is_copy(&expected)? {
            return self.update(entry, &name);
        }
        name.ensure_replaceable(true)?;
        if !self.options.overwrite {
            return Err(differs_error().at(name.path().display()));
        }
        Ok(Some(SyncChange::Copy))
    }

    /// Compares the attributes of an entry that is kept.
    fn update(&self, entry: &RestoreEntry, name: &Entry) -> Planned {
        let sets_owner = self.options.archive && rustix::process::geteuid().is_root();
        let differs = name.stat()?.is_some_and(|stat| {
            let owner = (Uid(stat.st_uid), Gid(stat.st_gid));
            changes_access(entry, stat.st_mode as u16 & 0o7777, owner, sets_owner)
        });
        Ok(differs.then_some(SyncChange::Update))
    }

    /// Returns the place of the next entry; `None` if its directory does not exist.
    fn name_of(&mut self, path: &DfsPath) -> Result<Option<Entry>> {
        let Some(name) = path.name() else {
            return match Entry::at(&self.root) {
                Err(error) if error.code == Code::NotFound => Ok(None),
                root => root.map(Some),
            };
        };
        self.open_dirs.truncate(path.depth());
        let parent = self.open_dirs.get(path.depth() - 1);
        Ok(parent.map(|parent| parent.entry(&name)))
    }
}

/// Returns whether a copy with this mode and owner would get others. Set-id bits go with the owner.
fn changes_access(entry: &RestoreEntry, mode: u16, owner: (Uid, Gid), sets_owner: bool) -> bool {
    let ignored = if sets_owner { 0 } else { SET_ID_BITS };
    let changes_mode = entry.kind() != Kind::Symlink && (mode ^ entry.mode) & !ignored != 0;
    changes_mode || (sets_owner && owner != entry.owner)
}

/// Returns whether a directory would get another policy or quota.
fn changes_settings(entry: &RestoreEntry, dir: &DirInfo, sets_quota: bool) -> bool {
    let RestoreContent::Dir(settings, _) = &entry.content else {
        return false;
    };
    let (policy, quota) = (settings.policy, &settings.quota);
    let present = dir.own_policy();
    policy.or(&present) != present || (sets_quota && quota.is_set() && *quota != dir.quota())
}

fn creation(entry: &RestoreEntry) -> SyncChange {
    match entry.kind() {
        Kind::Dir => SyncChange::Mkdir,
        _ => SyncChange::Copy,
    }
}
