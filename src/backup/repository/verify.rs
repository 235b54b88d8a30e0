//! Finds corruption in a repository, and the paths that it affects.

use crate::format::{BlobRef, ObjectId, decode_entries};
use crate::repository::backups::Backup;
use crate::repository::files::{Folder, Repository, StoredFile};
use crate::repository::index::IndexedPack;
use crate::repository::reader::BlobReader;
use crate::repository::references::References;
use dfs_client::Progress;
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, Kind};
use futures::future::BoxFuture;
use std::collections::BTreeSet;

/// The work of naming affected paths, in bytes of listings, because a few hostile listings can
/// describe any number of paths. It suffices for about 200,000.
const NAMING_BUDGET: usize = 1 << 30;
/// What a path costs of that: a fixed share, and a multiple of its length and of its references.
const PATH_COST: usize = 4_096;
const PATH_BYTE_COST: usize = 16;

/// What to verify.
#[derive(Clone, Debug, Default)]
pub struct VerifyOptions {
    /// An id, a prefix or `latest`; `None`: the entire repository.
    pub backup: Option<String>,
    /// Reads only listings and the packs that are known to be corrupt.
    pub is_quick: bool,
}

/// The result of a verification.
#[derive(Debug, Default)]
pub struct VerifyReport {
    /// No path is affected, and all corruption was recorded before.
    pub is_ok: bool,
    pub backups: u64,
    pub packs: u64,
    pub read_bytes: u64,
    /// The paths within each backup that cannot be restored, the newest backup first. A directory
    /// stands for entries below it that cannot be named.
    pub affected: Vec<(ObjectId, DfsPath)>,
    /// The files of the repository that are corrupt or missing.
    pub corrupt_files: Vec<String>,
}

impl Repository {
    /// Verifies backups, and records the corrupt blobs unless the storage is read-only. Corruption is
    /// part of the report, and not an error.
    ///
    /// # Errors
    /// `locked` during a prune.
    pub fn verify<'a>(
        &'a self,
        options: &'a VerifyOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<VerifyReport>> {
        Box::pin(async move {
            self.open().await?;
            let lock = match self.lock(false).await {
                Err(error) if error.code == Code::Locked => return Err(error),
                // The storage may be read-only.
                lock => lock.ok(),
            };
            let report = self.verify_locked(options, progress).await;
            if let Some(lock) = lock {
                self.release(&lock.name()).await;
            }
            report
        })
    }

    async fn verify_locked(
        &self,
        options: &VerifyOptions,
        progress: &dyn Progress,
    ) -> Result<VerifyReport> {
        // The manifests come first, so that the index has the packs of all of them.
        let mut list = self.backups().await?;
        if let Some(text) = &options.backup {
            list.select(text)
                .map_err(|error| error.at(self.location()))?;
        }
        let reader = self.fixed_reader().await?;
        let known = reader.corruption();
        let mut references = reader.references(&list.backups).await?;
        let mut packs = packs_in_scope(&reader, &references, options);
        let mut report = VerifyReport {
            backups: (list.backups.len() + list.unreadable.len()) as u64,
            packs: packs.len() as u64,
            ..VerifyReport::default()
        };
        let scope: BTreeSet<_> = packs.iter().map(|pack| pack.file.id).collect();
        packs.retain(|pack| !options.is_quick || pack.corrupt_rows.is_some());
        reader.scrub(packs, progress).await?;
        let mut corruption = reader.corruption();
        if corruption != known {
            references = reader.references(&list.backups).await?;
        }
        if let Err(error) = reader.save_corruption().await {
            tracing::warn!("cannot record the corruption for the next backup to repair: {error}");
        }

        let mut budget = NAMING_BUDGET;
        for backup in list.backups.iter().rev() {
            let paths = affected_paths(&reader, &references, backup, &mut budget).await?;
            report
                .affected
                .extend(paths.into_iter().map(|path| (backup.id, path)));
        }
        let files = &mut report.corrupt_files;
        if !report.affected.is_empty() {
            // Otherwise they are only what an interrupted prune has left in the index.
            files.extend(
                reader
                    .inventory
                    .missing_packs
                    .iter()
                    .map(|id| Folder::Packs.join(id)),
            );
        }
        for (id, _) in list.unreadable {
            report.affected.push((id, DfsPath::root()));
            files.push(Folder::Backups.join(id));
        }
        if options.backup.is_none() {
            files.extend(reader.inventory.unreadable.iter().map(StoredFile::name));
        }
        corruption.retain(|record| scope.contains(&record.pack));
        let is_all_recorded = corruption.iter().all(|record| reader.is_recorded(record));
        report.is_ok = report.affected.is_empty() && files.is_empty() && is_all_recorded;
        files.extend(
            corruption
                .iter()
                .map(|record| Folder::Packs.join(record.pack)),
        );
        report.read_bytes = self.read_bytes();
        Ok(report)
    }
}

/// Returns the packs of the chosen backup, or else all, because a later backup may reuse any.
fn packs_in_scope(
    reader: &BlobReader,
    references: &References,
    options: &VerifyOptions,
) -> Vec<IndexedPack> {
    let index = reader.index.read();
    let mut packs = index.packs().to_vec();
    if options.backup.is_some() {
        packs.retain(|pack| {
            pack.table
                .hashes()
                .any(|hash| references.kind(&index, &hash).is_some())
        });
    }
    packs
}

/// Descends into the incomplete parts of a backup. Names `/` for what exceeds the budget.
async fn affected_paths(
    reader: &BlobReader,
    references: &References,
    backup: &Backup,
    budget: &mut usize,
) -> Result<BTreeSet<DfsPath>> {
    let incomplete = |mut parts: Vec<BlobRef>| {
        let index = reader.index.read();
        parts.retain(|part| !references.is_part_complete(&index, part));
        parts
    };
    let mut paths = BTreeSet::new();
    let mut stack = vec![(
        DfsPath::root(),
        incomplete(backup.manifest.root.parts.clone()),
    )];
    while let Some((dir, parts)) = stack.pop() {
        for part in parts {
            *budget = budget.saturating_sub(PATH_COST + part.len as usize);
            if *budget == 0 {
                paths.insert(DfsPath::root());
                return Ok(paths);
            }
            let bytes = reader.read(part).await;
            let mut entries =
                match bytes.and_then(|bytes| decode_entries(&bytes, &mut String::new())) {
                    Err(error) if error.code == Code::Corrupt => Vec::new(),
                    entries => entries?,
                };
            entries.retain(|entry| !references.is_complete(&reader.index.read(), entry));
            if entries.is_empty() {
                paths.insert(dir.clone());
            }
            for entry in entries {
                let path_bytes =
                    dir.as_str().len() + entry.name.as_str().len() + size_of_val(&entry.parts[..]);
                *budget = budget.saturating_sub(PATH_COST + PATH_BYTE_COST * path_bytes);
                match dir.join(&entry.name).ok().filter(|_| *budget > 0) {
                    Some(path) if entry.kind == Kind::Dir => {
                        stack.push((path, incomplete(entry.parts)))
                    }
                    path => {
                        paths.insert(path.unwrap_or_else(|| dir.clone()));
                    }
                }
            }
        }
    }
    Ok(paths)
}
