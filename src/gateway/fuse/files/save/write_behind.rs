//! The mount's part of `--write-behind`: makes the client's queue durable, and saves the contents of
//! the changes that cannot be committed.

use std::path::PathBuf;
use std::sync::Weak;
use std::time::Duration;

use dfs_client::limits::NAME_BYTES_MAX;
use dfs_client::types::{DfsPath, Name, Precondition};
use dfs_client::{AttrChanges, Client, Error, HandleOptions, LostChanges, LostFile, Op, Result};
use tokio::time::{Instant, timeout_at};

use crate::attr::Stat;
use crate::errno;
use crate::files::file::Home;
use crate::files::table::Files;
use crate::rescue::RescueRecord;

/// How long the conflict copies of some lost changes may take together. The rest go to the local disk.
const COPIES_TIMEOUT: Duration = Duration::from_secs(10);

/// Saves changes as soon as they are lost.
pub(in crate::files) async fn save_when_lost(client: Client, files: Weak<Files>) {
    loop {
        client.delegations().has_lost().await;
        let Some(files) = files.upgrade() else {
            return;
        };
        files.save_lost().await;
    }
}

impl Files {
    /// Waits for all changes whose calls have returned, except writes that are not committed yet.
    ///
    /// # Errors
    /// EIO at the timeout, and once if a change of this inode or below it was lost.
    pub async fn sync_queue(&self, inode: u64) -> errno::Result<()> {
        if !self.inodes.options.write_behind {
            return Ok(());
        }
        let delegations = self.inodes.client.delegations();
        let id = self.inodes.file_id(inode);
        let parent_of = |dir| Some(self.inodes.place(dir)?.0);
        let flushed = match self.inodes.path(id) {
            Ok(path) => (self.bounded(delegations.flush_entry(&path, id, parent_of))).await,
            Err(_) => self.bounded(delegations.drain()).await,
        };
        flushed.map_err(|error| errno::report("fsync", &error))
    }

    /// Commits or saves the queue, and returns all delegations.
    ///
    /// # Errors
    /// If the mount has ever lost queued changes.
    pub(in crate::files) async fn close_queue(&self) -> Result<()> {
        let delegations = self.inodes.client.delegations();
        delegations.close(self.given_up.cancelled()).await;
        self.save_lost().await;
        match delegations.stats().lost_changes {
            0 => Ok(()),
            count => Err(Error::failed(format!(
                "{count} of the queued changes were not committed"
            ))
            .hint("the log lists them, and names the copies of their contents")),
        }
    }

    /// Returns once [`save_when_lost`] has saved all changes that were lost so far. May be dropped.
    pub async fn await_saved_losses(&self) {
        self.inodes.client.delegations().losses_taken().await;
        drop(self.saving_queue.lock().await);
    }

    async fn save_lost(&self) {
        let _saving = self.saving_queue.lock().await;
        let all = self.inodes.client.delegations().take_lost();
        let Some(first) = all.first() else {
            return;
        };
        let ops = all.iter().flat_map(|lost| &lost.ops);
        // One entry, because the log limits repeated messages.
        tracing::error!(
            error = %first.cause,
            changes = Vec::from_iter(ops.clone().map(|(_, op)| describe(op))).join("; "),
            "these queued changes were not committed"
        );
        for (id, _) in ops {
            self.inodes.changed(*id, None);
            self.expire_name(*id);
        }
        let deadline = Instant::now() + COPIES_TIMEOUT;
        let mut copies = Vec::new();
        for lost in &all {
            self.leave_lost_versions(lost).await;
            for file in &lost.files {
                copies.extend(self.save_file(file, &lost.cause, deadline).await);
            }
        }
        if !copies.is_empty() {
            tracing::error!(copies = copies.join("; "), "saved the queued contents");
        }
    }

    /// Separates the open files from their lost versions, whose numbers the cluster may give to other
    /// contents. Their later writes go to conflict copies.
    async fn leave_lost_versions(&self, lost: &LostChanges) {
        for id in lost.written() {
            for file in self.files_of(id) {
                let mut content = file.content.lock().await;
                if file.view.lock().home == Home::File {
                    self.divert(&file, &mut content, &lost.cause).await;
                }
            }
            self.cached_pages.remove(&self.inodes.inode_of(id));
        }
        self.inodes.client.delegations().allow_writes(lost);
    }

    /// Returns where it has saved a content, for the log.
    async fn save_file(&self, file: &LostFile, cause: &Error, deadline: Instant) -> Option<String> {
        if Instant::now() < deadline
            && let Ok(Ok(copy)) = timeout_at(deadline, self.bounded(self.save_beside(file))).await
        {
            self.inodes.counters.cluster_copies.inc();
            return Some(format!("dfs:{copy}"));
        }
        match self.save_on_disk(file, cause).await {
            Ok(copy) => {
                self.inodes.counters.local_copies.inc();
                Some(copy.display().to_string())
            }
            Err(error) => {
                tracing::error!(path = %file.path, %error, "cannot save a queued content; it is lost");
                None
            }
        }
    }

    /// Stores a conflict copy. That fails if its directory was lost too.
    async fn save_beside(&self, file: &LostFile) -> Result<DfsPath> {
        let client = self.inodes.client.without_delegations();
        let name = Name::parse(&self.name_of_copy(&file.path, 1, NAME_BYTES_MAX))?;
        let dir = file.path.parent().unwrap_or_else(DfsPath::root);
        let copy = dir.join(&name)?;
        let info = client.fs().stat_without_ranges(&dir).await?;
        if Stat::of(&info).is_none_or(|it| it.is_under_policy) {
            return Err(Error::failed("a bucket policy could open the copy").at(&dir));
        }
        let mut handle = client.files().create(&copy, &HandleOptions::default());
        handle.set_attrs(AttrChanges {
            uid: self.inodes.ids.is_admin().then_some(file.reader),
            ..AttrChanges::mode(0o600)
        });
        handle.write_at(0, &file.content).await?;
        handle.commit().await?;
        Ok(copy)
    }

    async fn save_on_disk(&self, file: &LostFile, cause: &Error) -> Result<PathBuf> {
        let uid = self.inodes.ids.local_uid(file.reader);
        let name = self.name_of_local_copy(&file.path);
        let draft = self.start_copy(uid, &name, 0).await?;
        let written = draft.clone();
        let content = file.content.clone();
        self.on_disk(move || written.write_at(0, &content)).await?;
        let record = RescueRecord {
            path: file.path.to_string(),
            cause: cause.message.clone(),
            ..RescueRecord::default()
        };
        self.finish_copy(uid, draft, record).await
    }
}

fn describe(op: &Op) -> String {
    let verb = match op {
        Op::Rename { from, to, .. } => return format!("rename {from} to {to}"),
        Op::Mkdir { .. } => "mkdir",
        Op::Remove { .. } => "remove",
        Op::SetAttrs { .. } => "set attributes of",
        Op::Write(write) if write.precondition == Precondition::Absent => "create",
        _ => "write",
    };
    format!("{verb} {}", op.path().map_or("", DfsPath::as_str))
}
