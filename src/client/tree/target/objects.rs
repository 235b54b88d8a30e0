//! Gives copies what only S3 and versioned trees know: public ACLs, old versions and locks.

use crate::transfer::report::{HistoryReport, PutReport, TreeChange};
use crate::transfer::version_attrs::PublicAcl;
use crate::tree::directory::{Item, update};
use crate::tree::entry::TreeEntry;
use crate::tree::keep::Property;
use crate::tree::target::cluster::{AclChange, ClusterTarget, SINGLE_REQUESTS_MAX};
use crate::tree::target::files::restored_of;
use dfs_access::{CannedAcl, PublicObject};
use dfs_core::error::Result;
use dfs_core::types::ETag;
use futures::future::try_join_all;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

impl ClusterTarget<'_> {
    /// Counts the result of writing a file.
    pub(super) fn record(&self, item: &Item, result: Result<PutReport>) -> Result<()> {
        if let Ok(file) = &result {
            // A write of the same content keeps the version, and with it the ACL.
            let present = self.present_acl(item).filter(|_| !file.new_version);
            self.queue_acl(item, file.etag, present);
            update(&item.scope, |dir| {
                dir.changes += u64::from(file.new_version)
            });
        }
        self.tally.record(item, result)
    }

    /// Returns whether an existing copy can and must get another public ACL. Counts one that it cannot get.
    pub(super) fn lacks_acl(&self, item: &Item) -> bool {
        let wanted = self.wanted_acl(item).map(|it| it.acl);
        let differs = wanted != self.present_acl(item);
        if !differs && wanted.is_none() && self.source_acl(item).is_some() {
            self.tally.report.lock().not_kept.public_acls += 1;
        }
        differs
    }

    /// Leaves it to [`send_acls`](Self::send_acls) to make a version as public as its source.
    pub(super) fn queue_acl(&self, item: &Item, etag: ETag, present: Option<CannedAcl>) {
        let wanted = self.wanted_acl(item).map(|it| it.acl);
        if wanted.is_none() && self.source_acl(item).is_some() {
            self.tally.report.lock().not_kept.public_acls += 1;
        }
        if wanted != present {
            self.acl_changes.lock().push((item.clone(), etag, present));
        }
    }

    pub(super) async fn send_acls(&self) -> Result<()> {
        let changes = std::mem::take(&mut *self.acl_changes.lock());
        let sends = Vec::from_iter(changes.into_iter().map(|it| self.send_acl(it).boxed()));
        let sent = stream::iter(sends).buffer_unordered(SINGLE_REQUESTS_MAX);
        sent.boxed().try_collect().await
    }

    async fn send_acl(&self, (item, etag, present): AclChange) -> Result<()> {
        let path = self.tree.path(&item.pair.path)?;
        let wanted = self.wanted_acl(&item);
        let depth = item.pair.path.depth();
        let owners = &self.mapper.owners;
        let copy = (etag, present);
        let sent = (self.writer).copy_public_acl(&path, copy, wanted.as_ref(), depth, owners);
        match sent.await {
            Ok(not_kept) => self.tally.count_not_kept(not_kept),
            Err(error) => self.tally.fail_item(&item, error.at(&path))?,
        }
        Ok(())
    }

    /// Returns the public ACL of a source, if the verb keeps such ACLs.
    fn source_acl(&self, item: &Item) -> Option<PublicAcl> {
        let source = item.pair.source();
        if !self.rules.keep.keeps(Property::PublicAcl) {
            return None;
        }
        match source.as_restored() {
            Some(entry) => entry.s3.public.as_deref().cloned(),
            None => acl_in_cluster(source),
        }
    }

    /// Returns that ACL if the copy may have it. It would reach through a closed directory.
    fn wanted_acl(&self, item: &Item) -> Option<PublicAcl> {
        let acl = self.source_acl(item).filter(|_| self.mapper.is_admin)?;
        let path = self.tree.path(&item.pair.path).ok()?;
        acl.bucket_of_copy(&path, item.pair.path.depth())?;
        (!item.is_closed()).then_some(acl)
    }

    pub(super) fn present_acl(&self, item: &Item) -> Option<CannedAcl> {
        let target = item.pair.target.as_deref();
        let target = target.filter(|_| self.rules.keep.keeps(Property::PublicAcl))?;
        acl_in_cluster(target).map(|it| it.acl)
    }

    /// Restores names with all their versions. Their requests are shared.
    pub(super) async fn write_histories(&self, items: &[Item]) -> Result<()> {
        let names = items.iter().map(|item| self.write_history(item).boxed());
        try_join_all(Vec::from_iter(names)).await.map(drop)
    }

    async fn write_history(&self, item: &Item) -> Result<()> {
        match self.restore_history(item).await {
            Ok(report) => self.count_history(item, report),
            Err(error) => self.tally.fail_item(item, error)?,
        }
        Ok(())
    }

    fn count_history(&self, item: &Item, history: HistoryReport) {
        let entry = restored_of(item);
        let change = if history.is_latest_written && !entry.is_deleted() {
            Some(TreeChange::Copy)
        } else {
            (history.is_latest_written || history.versions > 0).then_some(TreeChange::Update)
        };
        if let Some(change) = change
            && self.tally.announce(change, &item.pair.path)
        {
            self.tally.count(change);
        }
        let mut report = self.tally.report.lock();
        if !entry.is_deleted() {
            report.count(entry.kind(), entry.size());
            report.unchanged += u64::from(change.is_none());
        }
        report.transferred_bytes += if self.rules.dry_run {
            0
        } else {
            history.sent_bytes
        };
        report.reused_bytes = report.reused_bytes.saturating_add(history.reused_bytes);
        report.not_kept += history.not_kept;
    }
}

fn acl_in_cluster(entry: &TreeEntry) -> Option<PublicAcl> {
    let attrs = &entry.file()?.attrs;
    // Most files have none, and need no path.
    attrs.extensions.get::<PublicObject>()?;
    let path = entry.remote_path()?;
    match path.split_snapshot() {
        Some(snapshot) => PublicAcl::of(attrs, &snapshot.live_path().ok()?),
        None => PublicAcl::of(attrs, path),
    }
}
