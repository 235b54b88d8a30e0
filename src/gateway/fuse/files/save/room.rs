//! Refuses a change that is known not to fit in a quota or in the cluster.
//!
//! The room that a quota has left is cached, less what open files have grown since their commits. A
//! change is refused only after the cluster was asked again, and accepted if that does not answer. The
//! shard decides at the commit in any case.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dfs_client::limits::MIB;
use dfs_client::types::{DfsPath, FileId, QuotaUnit, Uid};
use dfs_client::{QuotaInfo, QuotaSubject};
use fuser::Errno;
use tokio::time::timeout;

use crate::errno::{self, Result};
use crate::files::allowances::Limits;
use crate::files::file::{Content, Home, OpenFile};
use crate::files::table::Files;
use crate::inodes::MAX_AGE;

/// How long a write waits for the cluster's answer, and how long it is not asked again without one.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// A file in a new directory may grow by this much under the quotas of that directory's ancestor. So
/// unpacking a tree needs no request for each directory.
const INHERITED_BYTES_MAX: u64 = MIB;

impl Files {
    /// Records that this mount has created a directory, which therefore has no quota of its own yet.
    pub fn note_new_dir(&self, parent: FileId, dir: FileId) {
        let now = self.clock();
        let ancestor = self.allowances.stand_in(parent, now);
        self.allowances
            .new_dirs
            .insert(dir, (ancestor, now + MAX_AGE));
    }

    /// Admits a change that stores `new_bytes`, and after which the file has this size.
    ///
    /// # Errors
    /// EDQUOT or ENOSPC, or why the cluster has refused earlier bytes.
    pub(in crate::files) async fn admit(
        &self,
        file: &OpenFile,
        content: &mut Content,
        size: u64,
        new_bytes: u64,
    ) -> Result<()> {
        if let Some(writer) = content.writer.filter(|_| new_bytes > 0) {
            self.ensure_rescue_space(writer).await?;
            if let Some(error) = content.handle.refusal() {
                self.allowances.note_failure(&error);
                return Err(errno::report("write", &error));
            }
        }
        self.admit_growth(file, content.growth(size), new_bytes)
            .await
    }

    async fn admit_growth(&self, file: &OpenFile, growth: u64, new_bytes: u64) -> Result<()> {
        let (owner, added) = match &*file.view.lock() {
            view if view.home != Home::File => return Ok(()),
            view => (view.stat.uid, growth.saturating_sub(view.growth)),
        };
        let may_be_full = new_bytes > 0 && self.allowances.is_cluster_full.load(Ordering::Relaxed);
        let place = (added > 0 || may_be_full).then(|| self.inodes.place(file.id.get()));
        let Some((mut dir, _)) = place.flatten() else {
            return Ok(());
        };
        if may_be_full {
            Box::pin(self.ensure_space(dir, new_bytes)).await?;
        }
        if added == 0 {
            return Ok(());
        }
        let now = self.clock();
        if growth <= INHERITED_BYTES_MAX {
            dir = self.allowances.stand_in(dir, now);
        }
        let fits = |it: Arc<Limits>| it.try_take(added, now);
        if self.allowances.limits.get(&(dir, owner)).is_some_and(fits) {
            return Ok(());
        }
        let limits = Arc::new(Box::pin(self.read_limits(dir, owner)).await);
        self.allowances.limits.insert((dir, owner), limits.clone());
        limits.take(added).map_err(|subject| {
            let quota = match subject {
                QuotaSubject::Dir(path) => path.to_string(),
                QuotaSubject::User(name) => format!("the user {name}"),
            };
            let path = self.inodes.path(file.id.get()).map(|it| it.to_string());
            let path = path.unwrap_or_default();
            tracing::warn!(%path, %quota, "refused a write that exceeds a quota; see `dfs quota get`");
            Errno::EDQUOT
        })
    }

    /// Fails while a cluster that was full shows no space. Its capacity alone would not do: it can be zero
    /// while a quorum of each chunk's owners still has space.
    async fn ensure_space(&self, dir: FileId, bytes: u64) -> Result<()> {
        let ask = async {
            self.inodes
                .client
                .fs()
                .capacity(&self.inodes.path(dir)?)
                .await
        };
        match timeout(ANSWER_TIMEOUT, self.bounded(ask)).await {
            Ok(Ok(capacity)) if capacity.available_bytes < bytes => {
                tracing::warn!("refused a write, because the cluster is full; see `dfs df`");
                Err(Errno::ENOSPC)
            }
            _ => {
                self.allowances
                    .is_cluster_full
                    .store(false, Ordering::Relaxed);
                Ok(())
            }
        }
    }

    async fn read_limits(&self, dir: FileId, owner: Uid) -> Limits {
        let asked = self.clock();
        let answer = timeout(ANSWER_TIMEOUT, self.bounded(self.read_quotas(dir, owner))).await;
        let (quotas, until, unasked_bytes) = match answer {
            Ok(Ok(quotas)) => (quotas, asked + MAX_AGE, self.inodes.options.dirty_bytes / 4),
            // With `--write-behind`, the directory may still be in the queue.
            Ok(Err(_)) => (Vec::new(), asked + MAX_AGE, INHERITED_BYTES_MAX),
            Err(_) => (Vec::new(), self.clock() + RETRY_AFTER, u64::MAX),
        };
        let limited = quotas.into_iter().filter_map(|quota| {
            // Without uploads, since those of this mount hold bytes that are counted as growth.
            let used = quota.usage.committed().shown(QuotaUnit::Bytes);
            let unused = quota.limits.bytes?.saturating_sub(used);
            let left = self.allowances.left_of(&quota.subject);
            let growth = self.growth_under(&quota.subject, owner);
            left.store(unused.saturating_sub(growth), Ordering::Relaxed);
            Some((quota.subject, left))
        });
        Limits {
            until,
            unasked_bytes: unasked_bytes.into(),
            quotas: limited.collect(),
        }
    }

    /// Returns the quotas of a directory and its ancestors, and that of `owner` if the mount may see it.
    async fn read_quotas(&self, dir: FileId, owner: Uid) -> dfs_client::Result<Vec<QuotaInfo>> {
        let fs = self.inodes.client.fs();
        let path = self.inodes.path(dir)?;
        let mut quotas = fs.quotas(&path).await?;
        if owner == self.inodes.client.who_am_i().user.0 {
            return Ok(quotas);
        }
        quotas.retain(|it| matches!(it.subject, QuotaSubject::Dir(_)));
        if self.inodes.ids.is_admin() {
            let users = fs.user_quotas(None).await?;
            if !users.is_empty() {
                let name = fs.all_account_names().await?.user(owner).into_owned();
                let subject = QuotaSubject::User(name);
                quotas.extend(users.into_iter().filter(|it| it.subject == subject));
            }
        }
        Ok(quotas)
    }

    /// Returns the uncommitted growth of the open files that count against a quota.
    fn growth_under(&self, subject: &QuotaSubject, owner: Uid) -> u64 {
        let is_below = |file: &OpenFile, dir: &DfsPath| {
            (self.inodes.path(file.id.get())).is_ok_and(|path| path.is_at_or_below(dir))
        };
        let growth = |file: &Arc<OpenFile>| {
            let (growth, uid) = match &*file.view.lock() {
                view if view.home != Home::File || view.growth == 0 => return 0,
                view => (view.growth, view.stat.uid),
            };
            match subject {
                QuotaSubject::Dir(dir) if is_below(file, dir) => growth,
                QuotaSubject::User(_) if uid == owner => growth,
                _ => 0,
            }
        };
        self.all_files()
            .iter()
            .map(growth)
            .fold(0, u64::saturating_add)
    }
}
