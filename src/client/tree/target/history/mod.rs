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

use crate::transfer::report::HistoryReport;
use crate::transfer::restore::{RestoreContent, RestoreEntry};
use crate::tree::directory::Item;
use crate::tree::target::cluster::{ClusterTarget, ContentSource};
use crate::tree::target::files::restored_of;
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, Versioning};
use dfs_proto::{AdminStep, Op};
use name::NameRestore;
use version::VersionWriter;

impl ClusterTarget<'_> {
    /// Restores a name with its history, and advances the progress by its size. The directory must have
    /// its versioning and Object Lock already. Concurrent calls share their requests.
    ///
    /// A user who is no administrator, and a directory without versioning, get only the current
    /// version. The report then counts the history as not kept.
    ///
    /// # Errors
    /// `exists` if the name has another latest version, unless the run overwrites. Otherwise the first
    /// error of any version, after all others were restored.
    pub(super) async fn restore_history(&self, item: &Item) -> Result<HistoryReport> {
        let ContentSource::Backup(store) = &self.source else {
            unreachable!("only a backup has histories");
        };
        let path = self.tree.path(&item.pair.path)?;
        let entry = restored_of(item);
        let versioning = self
            .versioning_at(&self.tree.path(entry.path_in_live_dir())?)
            .await;
        let versioning = versioning.map_err(|error| error.at(&path))?;
        if versioning.is_some() && !self.rules.dry_run {
            self.restore_hidden_dirs(entry).await?;
        }
        let versions = VersionWriter {
            writer: self.writer,
            mapper: self.mapper,
            path: &path,
            copied_depth: item.pair.path.depth(),
            store,
            versioning,
            dry_run: self.rules.dry_run,
            has_damage: self.has_damage,
            may_publish: !item.is_closed(),
            dir: self
                .dir_id(&item.scope)
                .filter(|_| entry.hidden_dirs().is_empty()),
            report: HistoryReport::default(),
        };
        let restore = NameRestore::new(versions, self.rules.replaces).run(entry);
        let mut report = restore.await.map_err(|error| error.at(&path))?;
        report.not_kept.histories = report.not_kept.histories.min(1);
        Ok(report)
    }

    /// Creates the hidden directories above a delete marker, unless they exist. They may be in several
    /// shards if some are visible in the target, so each has its own request.
    async fn restore_hidden_dirs(&self, marker: &RestoreEntry) -> Result<()> {
        for dir in marker.hidden_dirs() {
            let RestoreContent::Dir(_, origin) = dir.content else {
                continue;
            };
            let path = self.tree.path(&dir.path)?;
            self.mapper
                .check_owner(&dir.attrs())
                .map_err(|error| error.at(&path))?;
            let attrs = self.mapper.wanted_for_restored(dir).changes;
            let step = Box::new(AdminStep::RestoreHiddenDir { attrs, origin });
            let op = Op::Administer { path, step };
            self.writer.send_unnamed(vec![op]).await?.remove(0)?;
        }
        Ok(())
    }

    /// Returns the versioning under which the caller can restore versions at a path.
    async fn versioning_at(&self, path: &DfsPath) -> Result<Option<Versioning>> {
        let Some(dir) = path.parent().filter(|_| self.mapper.is_admin) else {
            return Ok(None);
        };
        let dry_run = self.rules.dry_run;
        let policies = &self.writer.uploader.policies;
        match policies.settings_in(self.writer.client, &dir).await {
            // The real run would have applied the settings of the backup by now.
            Ok(_) if dry_run => Ok(Some(Versioning::Locked(None))),
            Err(error) if dry_run && error.code == Code::NotFound => {
                Ok(Some(Versioning::Locked(None)))
            }
            settings => Ok(settings?.versioning),
        }
    }
}
