//! Restores one name of a versioned tree: its latest version, then the older ones, newest first.
//!
//! Each version is written atomically, under the number that it had. So the target itself tells which
//! are missing, and a second run needs no journal.
//!
//! - `name`: compares the versions of the backup with those of the target
//! - `version`: writes one version, or completes one that exists
//! - `public`: the public ACL of any copy

mod name;
mod public;
mod version;

use crate::transfer::owners::OwnerMap;
use crate::transfer::report::HistoryReport;
use crate::transfer::restore::{PartStore, RestoreEntry};
use crate::upload::write::writer::Writer;
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, FileId, Versioning};
use futures::future::BoxFuture;
use name::NameRestore;
use std::sync::Arc;
use version::VersionWriter;

/// What the restore of a name may do.
#[derive(Clone, Copy)]
pub(crate) struct HistoryOptions {
    /// It may give the name another latest version.
    pub(crate) overwrite: bool,
    pub(crate) dry_run: bool,
    /// Versions get their public ACLs. Those would reach through a closed directory.
    pub(crate) may_publish: bool,
    /// The directory that must hold the name; `None`: any.
    pub(crate) dir: Option<FileId>,
}

impl Writer<'_> {
    /// Restores `entry` as `path`, with its history, and advances the progress by its size. The entry
    /// has its path within the tree, and the owners of the source. The directory must have its
    /// versioning and Object Lock already. Concurrent calls share their requests, and must have one `store`.
    ///
    /// A user who is no administrator, and a directory without versioning, get only the current
    /// version. The report then counts the history as not kept.
    ///
    /// # Errors
    /// `exists` if the name has another latest version, unless `overwrite` is set. Otherwise the first
    /// error of any version, after all others were restored.
    pub(crate) fn restore_history<'s>(
        &'s self,
        path: &'s DfsPath,
        entry: &'s RestoreEntry,
        store: &'s Arc<dyn PartStore>,
        owners: &'s OwnerMap,
        options: HistoryOptions,
    ) -> BoxFuture<'s, Result<HistoryReport>> {
        Box::pin(async move {
            let restore = async {
                let versions = VersionWriter {
                    writer: self,
                    path,
                    copied_depth: entry.path.depth(),
                    store,
                    owners,
                    versioning: self.versioning_at(path, options.dry_run).await?,
                    dry_run: options.dry_run,
                    may_publish: options.may_publish,
                    dir: options.dir,
                    report: HistoryReport::default(),
                };
                NameRestore::new(versions, options.overwrite)
                    .run(entry)
                    .await
            };
            let mut report = restore.await.map_err(|error| error.at(path))?;
            report.not_kept.histories = report.not_kept.histories.min(1);
            Ok(report)
        })
    }

    /// Returns the versioning under which the caller can restore versions at a path.
    async fn versioning_at(&self, path: &DfsPath, dry_run: bool) -> Result<Option<Versioning>> {
        let is_admin = self.client.rpc.with_hello(|hello| hello.admin);
        let Some(dir) = path.parent().filter(|_| is_admin) else {
            return Ok(None);
        };
        match self.uploader.policies.settings_in(self.client, &dir).await {
            // The real run would have applied the settings of the backup by now.
            Ok(_) if dry_run => Ok(Some(Versioning::Locked(None))),
            Err(error) if dry_run && error.code == Code::NotFound => {
                Ok(Some(Versioning::Locked(None)))
            }
            settings => Ok(settings?.versioning),
        }
    }
}
