//! Stores one directory: compares each page of it with the previous backup, starts tasks for what
//! has changed, and writes the results to a new listing.
//!
//! Like `sync`, a backup schedules its directories itself. A `TreeWalk` would read ahead into the
//! subtrees that the comparison then skips.

use crate::create::entry::{dir_entry, is_unchanged, validator_of};
use crate::create::files::{ChangedFile, FileSource, SMALL_BYTES_MAX};
use crate::create::history::RemovedName;
use crate::create::pages::{DirPages, Listed};
use crate::create::previous::PreviousListing;
use crate::create::run::{BackupEvent, BackupRun};
use crate::format::{BackupEntry, ListingEncoder, Rank};
use crate::repository::BlobKind;
use bytes::Bytes;
use dfs_client::SettingKind;
use dfs_client::{DirInfo, DirSettings, EntryInfo};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Kind, Name, ReadLevel, Xattrs};
use futures::future::{BoxFuture, RemoteHandle, try_join_all};
use std::sync::Arc;

/// A batch of small files is full at this many files, or at `SMALL_BYTES_MAX`.
const BATCH_FILES_MAX: usize = 64;

/// Entries whose content is in the repository.
#[derive(Default)]
pub(super) struct StoredEntries {
    pub(super) entries: Vec<BackupEntry>,
    /// An entry is missing here or further down, because it could not be read.
    has_failures: bool,
}

/// A directory that is new, or may have changed since the previous backup.
pub(super) struct ChangedDir {
    pub(super) path: DfsPath,
    pub(super) name: Name,
    pub(super) info: EntryInfo,
    pub(super) previous: Option<BackupEntry>,
    /// It is known to be in a versioned tree, without a look at its own settings.
    pub(super) is_in_versioned: bool,
    /// The live path of a directory that the snapshot lacks, and that is stored only for its history.
    pub(super) hidden_at: Option<DfsPath>,
}

/// A directory whose pages are being compared.
struct OpenDir<'a> {
    path: &'a DfsPath,
    /// Where its files most likely have their old versions; `None` outside a versioned tree.
    live_path: Option<DfsPath>,
    previous: PreviousListing,
}

/// A page whose entries are being stored.
#[derive(Default)]
struct PendingPage {
    stored: StoredEntries,
    tasks: Vec<RemoteHandle<Result<StoredEntries>>>,
    /// Small files that have no task yet.
    batch: Vec<ChangedFile>,
    /// Likewise, names behind a delete marker.
    removed: Vec<RemovedName>,
}

/// The new listing of a directory.
struct NewListing {
    dir: BackupEntry,
    encoder: ListingEncoder,
    has_failures: bool,
}

/// Stores a directory with everything below it. Returns its entry, unless that is unreadable.
pub(super) fn store_dir(
    run: Arc<BackupRun>,
    dir: ChangedDir,
) -> BoxFuture<'static, Result<StoredEntries>> {
    Box::pin(async move {
        let path = &dir.path;
        let entry = read_attrs(&run, &dir).await;
        let Some((entry, info)) = run.unless_unreadable(path, entry).await? else {
            return Ok(StoredEntries {
                entries: Vec::new(),
                has_failures: true,
            });
        };
        let mut listing = NewListing {
            dir: entry,
            encoder: ListingEncoder::default(),
            has_failures: false,
        };
        let mut pages = DirPages::new(&run, path);
        let mut open = OpenDir {
            path,
            live_path: None,
            previous: PreviousListing::new(&run.reader, dir.previous.as_ref()),
        };
        if let Some(live_path) = &dir.hidden_at {
            pages.use_hidden(live_path);
            open.live_path = Some(live_path.clone());
        } else if dir.is_in_versioned || info.own_policy().versioning.is_some() {
            listing.dir.validator = None;
            pages.add_removed(&info, dir.is_in_versioned).await?;
            open.live_path = Some(match &pages.live {
                Some(live) => live.dir.clone(),
                None => run.path_then(path)?,
            });
        }
        let mut pending = PendingPage::default();
        while let Some(page) = pages.next().await? {
            // Start this page before waiting for the last one, so that the jobs stay busy.
            let next = PendingPage::start(&run, &mut open, page).await?;
            listing
                .append(&run, std::mem::replace(&mut pending, next))
                .await?;
        }
        listing.append(&run, pending).await?;
        listing.has_failures |= pages.has_failures;
        listing.finish(&run).await
    })
}

async fn read_attrs(run: &BackupRun, dir: &ChangedDir) -> Result<(BackupEntry, DirInfo)> {
    let fs = run.client.fs();
    let level = ReadLevel::Linearizable;
    // The parent's listing has no attributes if the directory's shard did not respond.
    let info = match &dir.info {
        EntryInfo::Bare { .. } => fs.stat(&dir.path, level).await?,
        listed => listed.clone(),
    };
    let EntryInfo::Dir(info) = info else {
        return Err(Reason::NotDir { kind: info.kind() }.at(&dir.path));
    };
    if dir.hidden_at.is_some() {
        let entry = BackupEntry {
            hidden: true,
            validator: None,
            ..dir_entry(
                dir.name.clone(),
                &info,
                &Xattrs::default(),
                &DirSettings::default(),
            )
        };
        return Ok((entry, info));
    }
    let xattrs = match info.attrs.xattrs {
        Some(_) => fs.xattrs(&dir.path, level).await?,
        None => Xattrs::default(),
    };
    let settings = fs.dir_settings(&dir.path, &info, level).await?;
    if !settings.withheld.is_empty() {
        let kinds = settings.withheld.keys();
        let names = Vec::from_iter(kinds.map(|kind| SettingKind::Document(*kind).name()));
        let text = format!(
            "settings left out: {} (this user may not read that)",
            names.join(", ")
        );
        let event = BackupEvent::Warning(run.relative(&dir.path).to_owned(), text);
        // The receiver is gone only if the backup has failed.
        let _ = run.events.send(event).await;
    }
    Ok((dir_entry(dir.name.clone(), &info, &xattrs, &settings), info))
}

/// Returns the position of what is listed, its attributes unless it is a removed file, and its validator.
fn parts_of(listed: Listed, is_versioned: bool) -> (Name, Rank, Option<EntryInfo>, Option<String>) {
    match listed {
        Listed::Entry(name, info) => {
            let validator = validator_of(&info, is_versioned);
            (name, Rank::Live, Some(info), validator)
        }
        Listed::Removed(it) => (it.name, Rank::Marker, None, it.validator),
        Listed::HiddenDir(name, dir) => (name, Rank::HiddenDir, Some(EntryInfo::Dir(*dir)), None),
    }
}

impl StoredEntries {
    fn extend(&mut self, more: StoredEntries) {
        self.entries.extend(more.entries);
        self.has_failures |= more.has_failures;
    }
}

impl PendingPage {
    /// Takes the unchanged entries of a page from the previous backup, and starts to store the others.
    async fn start(
        run: &Arc<BackupRun>,
        dir: &mut OpenDir<'_>,
        page: Vec<Listed>,
    ) -> Result<PendingPage> {
        let mut pending = PendingPage::default();
        let mut unchanged_bytes: u64 = 0;
        let is_versioned = dir.live_path.is_some();
        for listed in page {
            let (name, rank, info, validator) = parts_of(listed, is_versioned);
            let mut previous = dir.previous.take((&name, rank)).await?;
            if let Some(entry) = previous.take_if(|entry| is_unchanged(entry, &validator)) {
                unchanged_bytes = unchanged_bytes.saturating_add(entry.size);
                pending.stored.entries.push(entry);
                continue;
            }
            let live_path = dir.live_path.as_ref().map(|it| it.join(&name)).transpose();
            let (path, live_path) = match dir.path.join(&name).and_then(|it| Ok((it, live_path?))) {
                Ok(paths) => paths,
                Err(error) => {
                    run.fail(dir.path, error).await;
                    pending.stored.has_failures = true;
                    continue;
                }
            };
            let is_dir = info.as_ref().is_some_and(|it| it.kind() == Kind::Dir);
            if run.excludes.matches(run.relative(&path), is_dir) {
                continue;
            }
            match (info, live_path) {
                (Some(EntryInfo::File(file)), live_path) => {
                    let size = if file.kind() == Kind::File {
                        file.size
                    } else {
                        0
                    };
                    let current = |live_path| FileSource::Current(Box::new(file), live_path);
                    let file = ChangedFile {
                        path,
                        name,
                        size,
                        previous,
                        validator,
                        source: live_path.map_or(FileSource::Unversioned, current),
                    };
                    pending.add_file(run, file).await;
                }
                (Some(info), live_path) => {
                    let dir = ChangedDir {
                        path,
                        name,
                        info,
                        previous,
                        is_in_versioned: is_versioned,
                        hidden_at: live_path.filter(|_| rank == Rank::HiddenDir),
                    };
                    pending.start_dir(run, dir).await?;
                }
                (None, live_path) => pending.removed.push(RemovedName {
                    path,
                    name,
                    live_path: live_path.expect("only a versioned tree has removed names"),
                    validator,
                    previous,
                }),
            }
        }
        pending.start_batch(run).await;
        pending.start_removed(run).await;
        run.advance(unchanged_bytes).await;
        Ok(pending)
    }

    /// Stores a subdirectory in the background if a job is free, and otherwise waits until it is stored.
    /// Waiting for a job instead would deadlock once the ancestors hold them all. Both cases use a task,
    /// so that a deep tree cannot overflow the stack.
    async fn start_dir(&mut self, run: &Arc<BackupRun>, dir: ChangedDir) -> Result<()> {
        let store = store_dir(run.clone(), dir);
        match run.dir_jobs.clone().try_acquire_owned() {
            Ok(job) => self.tasks.push(run.spawn(async move {
                let _job = job;
                store.await
            })),
            Err(_) => self.stored.extend(run.spawn(store).await?),
        }
        Ok(())
    }

    /// Adds a file to the batch, after starting that if the file does not fit. So a large file is alone.
    async fn add_file(&mut self, run: &Arc<BackupRun>, file: ChangedFile) {
        let batch_bytes: u64 = self.batch.iter().map(|file| file.size).sum();
        if self.batch.len() == BATCH_FILES_MAX || batch_bytes + file.size > SMALL_BYTES_MAX {
            self.start_batch(run).await;
        }
        self.batch.push(file);
    }

    async fn start_batch(&mut self, run: &Arc<BackupRun>) {
        let files = std::mem::take(&mut self.batch);
        if files.is_empty() {
            return;
        }
        let job = run.file_jobs.clone().acquire_owned().await;
        let shared = run.clone();
        self.tasks.push(run.spawn(async move {
            let _job = job;
            let mut entries = shared.store_files(&files).await?;
            let mut has_failures = entries.len() < files.len();
            let mut histories = Vec::new();
            let mut files = files
                .iter()
                .filter(|it| matches!(it.source, FileSource::Current(..)));
            for entry in &mut entries {
                if let Some(file) = files.find(|file| file.name == entry.name) {
                    histories.push(shared.add_history(file, entry));
                }
            }
            has_failures |= try_join_all(histories).await?.contains(&false);
            Ok(StoredEntries {
                entries,
                has_failures,
            })
        }));
    }

    async fn start_removed(&mut self, run: &Arc<BackupRun>) {
        let names = std::mem::take(&mut self.removed);
        if names.is_empty() {
            return;
        }
        let job = run.file_jobs.clone().acquire_owned().await;
        let shared = run.clone();
        self.tasks.push(run.spawn(async move {
            let _job = job;
            let stores = Vec::from_iter(names.iter().map(|name| shared.store_removed(name)));
            let mut stored = StoredEntries::default();
            for (entry, is_complete) in try_join_all(stores).await? {
                stored.entries.extend(entry);
                stored.has_failures |= !is_complete;
            }
            Ok(stored)
        }));
    }
}

impl NewListing {
    /// Waits for the tasks of a page, and appends its entries in order of name.
    async fn append(&mut self, run: &BackupRun, page: PendingPage) -> Result<()> {
        let mut stored = page.stored;
        for task in page.tasks {
            stored.extend(task.await?);
        }
        stored
            .entries
            .sort_by(|a, b| a.position().cmp(&b.position()));
        self.has_failures |= stored.has_failures;
        for entry in stored.entries {
            self.dir.count_child(&entry);
            // So no ancestor of a versioned tree is skipped either.
            self.dir.validator.take_if(|_| entry.validator.is_none());
            let part = self.encoder.push(&entry)?;
            self.store_part(run, part).await?;
        }
        Ok(())
    }

    async fn finish(mut self, run: &BackupRun) -> Result<StoredEntries> {
        let part = std::mem::take(&mut self.encoder).finish();
        self.store_part(run, part).await?;
        if self.has_failures {
            // The next backup must try the missing entries again, even if nothing has changed.
            self.dir.validator = None;
        }
        let has_no_history = self.dir.hidden && self.dir.parts.is_empty();
        Ok(StoredEntries {
            entries: Vec::from_iter((!has_no_history).then_some(self.dir)),
            has_failures: self.has_failures,
        })
    }

    async fn store_part(&mut self, run: &BackupRun, part: Option<Bytes>) -> Result<()> {
        if let Some(part) = part {
            let blobs = run.writer.add(BlobKind::Listing, vec![part]).await?;
            self.dir.parts.extend(blobs);
        }
        Ok(())
    }
}
