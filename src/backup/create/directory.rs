//! Stores one directory: compares each page of it with the previous backup, starts tasks for what
//! has changed, and writes the results to a new listing.
//!
//! Like `sync`, a backup schedules its directories itself. A `TreeWalk` would read ahead into the
//! subtrees that the comparison then skips.

use crate::create::entry::{dir_entry, is_unchanged};
use crate::create::files::{ChangedFile, SMALL_BYTES_MAX};
use crate::create::previous::PreviousListing;
use crate::create::run::{BackupEvent, BackupRun};
use crate::format::{BackupEntry, ListingEncoder};
use crate::repository::BlobKind;
use bytes::Bytes;
use dfs_client::SettingKind;
use dfs_client::{EntryInfo, ListOptions, Page};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Kind, Name, ReadLevel, Xattrs};
use futures::future::{BoxFuture, RemoteHandle};
use std::sync::Arc;

/// Entries in one page. Each directory in progress holds two pages, at about 500 bytes an entry.
const PAGE_ENTRIES: u64 = 512;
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
}

/// A page whose entries are being stored.
#[derive(Default)]
struct PendingPage {
    stored: StoredEntries,
    tasks: Vec<RemoteHandle<Result<StoredEntries>>>,
    /// Small files that have no task yet.
    batch: Vec<ChangedFile>,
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
        let Some(entry) = run.unless_unreadable(path, entry).await? else {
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
        let mut previous = PreviousListing::new(&run.reader, dir.previous.as_ref());
        let mut pending = PendingPage::default();
        let mut after = None;
        let mut has_more = true;
        while has_more {
            let page = read_page(&run, path, after).await;
            let Some(page) = run.unless_unreadable(path, page).await? else {
                listing.has_failures = true;
                break;
            };
            has_more = page.more;
            after = page.last_name().cloned();
            // Start this page before waiting for the last one, so that the jobs stay busy.
            let next = PendingPage::start(&run, path, page, &mut previous).await?;
            listing
                .append(&run, std::mem::replace(&mut pending, next))
                .await?;
        }
        listing.append(&run, pending).await?;
        listing.finish(&run).await
    })
}

async fn read_attrs(run: &BackupRun, dir: &ChangedDir) -> Result<BackupEntry> {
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
    let xattrs = match info.attrs.xattrs {
        Some(_) => fs.xattrs(&dir.path, level).await?,
        None => Xattrs::default(),
    };
    if let Some(text) = info.settings_left_out(&[SettingKind::StoragePolicy, SettingKind::Quota]) {
        let event = BackupEvent::Warning(run.relative(&dir.path).to_owned(), text);
        // The receiver is gone only if the backup has failed.
        let _ = run.events.send(event).await;
    }
    Ok(dir_entry(dir.name.clone(), &info, &xattrs))
}

async fn read_page(run: &BackupRun, dir: &DfsPath, after: Option<Name>) -> Result<Page> {
    let options = ListOptions {
        after,
        limit: Some(PAGE_ENTRIES),
        attrs: true,
        level: ReadLevel::Linearizable,
    };
    let page = run.client.fs().list(dir, options).next_page().await?;
    Ok(page.expect("even an empty directory has one page"))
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
        dir: &DfsPath,
        page: Page,
        previous_listing: &mut PreviousListing,
    ) -> Result<PendingPage> {
        let mut pending = PendingPage::default();
        let mut unchanged_bytes: u64 = 0;
        for (name, info) in page.entries {
            let mut previous = previous_listing.take(&name).await?;
            if let Some(entry) = previous.take_if(|entry| is_unchanged(entry, &info)) {
                unchanged_bytes = unchanged_bytes.saturating_add(entry.size);
                pending.stored.entries.push(entry);
                continue;
            }
            let path = match dir.join(&name) {
                Ok(path) => path,
                Err(error) => {
                    run.fail(dir, error).await;
                    pending.stored.has_failures = true;
                    continue;
                }
            };
            let kind = info.kind();
            if kind == Kind::DeleteMarker
                || run.excludes.matches(run.relative(&path), kind == Kind::Dir)
            {
                continue;
            }
            if let EntryInfo::File(file) = &info {
                let size = if kind == Kind::File { file.size } else { 0 };
                let file = ChangedFile {
                    path,
                    name,
                    size,
                    previous,
                };
                pending.add_file(run, file).await;
            } else {
                let dir = ChangedDir {
                    path,
                    name,
                    info,
                    previous,
                };
                pending.start_dir(run, dir).await?;
            }
        }
        pending.start_batch(run).await;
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
            let count = files.len();
            let entries = shared.store_files(files).await?;
            let has_failures = entries.len() < count;
            Ok(StoredEntries {
                entries,
                has_failures,
            })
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
        stored.entries.sort_by(|a, b| a.name.cmp(&b.name));
        self.has_failures |= stored.has_failures;
        for entry in stored.entries {
            self.dir.count_child(&entry);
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
        Ok(StoredEntries {
            entries: vec![self.dir],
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
