//! The mount's part of `--write-behind`: makes the client's queue durable, and saves its contents if it
//! cannot be committed.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::time::Duration;

use dfs_client::limits::NAME_BYTES_MAX;
use dfs_client::types::{DfsPath, Name, Precondition};
use dfs_client::{
    AttrChanges, Client, Error, HandleOptions, LostChanges, LostFile, Op, Result, names,
};
use tokio::time::{Instant, timeout_at};

use super::conflict::{create, finish};
use super::table::Files;
use crate::errno;

/// How long all conflict copies of a queue may take together. The rest go to the local disk.
const COPIES_TIMEOUT: Duration = Duration::from_secs(10);

/// Saves the queue as soon as it is lost.
pub(super) async fn save_when_lost(client: Client, files: Weak<Files>) {
    let lost = client.delegations().lost().await;
    if let Some(files) = files.upgrade() {
        files.save_lost(&lost).await;
    }
}

impl Files {
    /// Makes all changes durable whose calls have returned, except writes that are not committed yet.
    ///
    /// # Errors
    /// EIO at the timeout, and for good once queued changes were lost.
    pub async fn sync_queue(&self) -> errno::Result<()> {
        let flushed = self.bounded(self.inodes.client.delegations().flush()).await;
        flushed.map_err(|error| errno::report("fsync", &error))
    }

    /// Commits or saves the queue, and returns all delegations.
    ///
    /// # Errors
    /// If the mount has ever lost queued changes.
    pub(super) async fn close_queue(&self) -> Result<()> {
        let delegations = self.inodes.client.delegations();
        let Some(lost) = delegations.close(self.given_up.cancelled()).await else {
            return Ok(());
        };
        self.save_lost(&lost).await;
        Err(lost.error())
    }

    async fn save_lost(&self, lost: &LostChanges) {
        let save = || async {
            tracing::error!(
                error = %lost.cause,
                "cannot commit the queued changes; this mount rejects all further changes, so mount again"
            );
            // The cluster may give the numbers of the lost versions to other contents.
            self.cached_pages.clear();
            for (id, _) in &lost.ops {
                if self.is_open(*id) {
                    self.inodes.retire(self.inodes.inode_of(*id));
                }
                self.inodes.changed(*id, None);
                self.expire_name(*id);
            }
            let lines = Vec::from_iter(lost.ops.iter().map(|(_, op)| describe(op)));
            // One entry, because the log limits repeated messages.
            tracing::error!(
                changes = lines.join("; "),
                "these changes were not committed"
            );
            self.save_files(&lost.files).await;
        };
        self.queue_saved.get_or_init(save).await;
    }

    async fn save_files(&self, files: &[LostFile]) {
        let client = self.inodes.client.without_delegations();
        let deadline = Instant::now() + COPIES_TIMEOUT;
        let suffix = self.name_of_copy(&DfsPath::root(), std::process::id(), NAME_BYTES_MAX);
        let state_dir = self.inodes.options.state_dir.as_ref();
        let local_dir = state_dir.map(|dir| dir.join("conflicts").join(format!("queue{suffix}")));
        let mut copies = Vec::new();
        for file in files {
            if Instant::now() < deadline
                && let Ok(Ok(copy)) =
                    timeout_at(deadline, self.bounded(self.save_beside(&client, file))).await
            {
                self.inodes.counters.cluster_copies.inc();
                copies.push(format!("dfs:{copy}"));
                continue;
            }
            match self.save_below(local_dir.as_deref(), file).await {
                Ok(copy) => {
                    self.inodes.counters.local_copies.inc();
                    copies.push(copy.display().to_string());
                }
                Err(error) => {
                    tracing::error!(path = %file.path, %error, "cannot save a queued content; it is lost")
                }
            }
        }
        if !copies.is_empty() {
            tracing::error!(copies = copies.join("; "), "saved the queued contents");
        }
    }

    /// Stores a conflict copy. That fails if its directory was only queued too.
    async fn save_beside(&self, client: &Client, file: &LostFile) -> Result<DfsPath> {
        let name = Name::parse(&self.name_of_copy(&file.path, 1, NAME_BYTES_MAX))?;
        let copy = file
            .path
            .parent()
            .unwrap_or_else(DfsPath::root)
            .join(&name)?;
        let mut handle = client.files().create(&copy, &HandleOptions::default());
        handle.set_attrs(AttrChanges::mode(0o600));
        handle.write_at(0, &file.content).await?;
        handle.commit().await?;
        Ok(copy)
    }

    /// Writes a file to its path below a local directory.
    async fn save_below(&self, dir: Option<&Path>, file: &LostFile) -> Result<PathBuf> {
        let dir = dir.ok_or_else(|| Error::failed("there is no local state directory"))?;
        let mut copy = dir.to_owned();
        for name in file.path.names() {
            copy.push(names::to_local(name.as_str()));
        }
        let content = file.content.clone();
        let partial = dir.with_added_extension("partial");
        let written = self.on_disk(&copy, move |copy| {
            let local = create(&partial, 0)?;
            local.write_all_at(&content, 0)?;
            std::fs::create_dir_all(copy.parent().unwrap_or(copy))?;
            finish(&local, &partial, copy, "")
        });
        written.await?;
        Ok(copy)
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
