//! Lists the changes between two snapshots, or between a snapshot and the live tree.

use crate::client::Snapshots;
use crate::snapshot::diff::compare::attrs_of;
use crate::snapshot::diff::tree::RemoteTree;
use crate::snapshot::diff::walk::{DiffStep, DiffWalk, EntryDiff};
use dfs_access::Acls;
use dfs_core::error::Result;
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, Name};
use dfs_proto::EntryInfo;
use futures::future::{BoxFuture, try_join};

/// How an entry differs between two states of a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// Only the second state has it.
    Create,
    /// The name refers to another version, or to another file.
    Update,
    /// Only the first state has it.
    Remove,
    /// Its owner, group, mode or extended attributes differ, a file's modification time, or a
    /// directory's policy. A directory's time does not count, because it follows its entries.
    Attrs,
}

/// One entry that differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChange {
    /// What happened to the entry.
    pub kind: ChangeKind,
    /// Its path in the live tree.
    pub path: DfsPath,
    /// Its attributes in the second state; after a removal, in the first.
    pub info: EntryInfo,
}

/// The changes of a tree, depth first and in name order. Created by [`Snapshots::diff`].
pub struct SnapshotDiff {
    live: RemoteTree,
    old: RemoteTree,
    new: RemoteTree,
    walk: DiffWalk,
}

impl<'a> Snapshots<'a> {
    /// Compares the snapshot `from` of the directory `path` with its snapshot `to`, or with the live
    /// tree. Unchanged subtrees are not read. A rename is a removal and a creation with the same file
    /// id. The live tree is not read at one point in time.
    ///
    /// # Errors
    /// `not_found` if the directory or a snapshot does not exist.
    pub fn diff(
        self,
        path: &'a DfsPath,
        from: &'a Name,
        to: Option<&'a Name>,
    ) -> BoxFuture<'a, Result<SnapshotDiff>> {
        Box::pin(async move {
            let live = RemoteTree::new(self.client, path);
            let old = live.snapshot(from)?;
            let new = match to {
                Some(name) => live.snapshot(name)?,
                None => live.clone(),
            };
            let walk = DiffWalk::start(Some(&old), &new).await?;
            Ok(SnapshotDiff {
                live,
                old,
                new,
                walk,
            })
        })
    }
}

impl SnapshotDiff {
    /// Returns the next changes, possibly none, and an error for each entry among them that cannot be
    /// read. `None` at the end.
    ///
    /// # Errors
    /// `unavailable`; `not_found` if a snapshot was removed. Do not continue after an error.
    pub fn next_changes(&mut self) -> BoxFuture<'_, Result<Option<Vec<Result<SnapshotChange>>>>> {
        Box::pin(async move {
            let steps = self.walk.next_steps(BATCH_ITEMS_MAX).await?;
            if steps.is_empty() {
                return Ok(None);
            }
            let mut olds = Vec::new();
            let mut news = Vec::new();
            for step in &steps {
                if let DiffStep::Entry(entry) = step
                    && listed_change(entry).is_none()
                {
                    olds.push((&entry.path, entry.old.as_ref()));
                    news.push((&entry.path, entry.new.as_ref()));
                }
            }
            let (olds, news) = try_join(self.old.xattrs_of(olds), self.new.xattrs_of(news)).await?;
            let mut xattrs = olds.into_iter().zip(news);
            let mut change_of = |entry: &EntryDiff| -> Result<Option<SnapshotChange>> {
                let kind = listed_change(entry);
                if kind.is_none() {
                    let (old, new) = xattrs.next().expect("they were read above");
                    if old? == new? {
                        return Ok(None);
                    }
                }
                Ok(Some(SnapshotChange {
                    kind: kind.unwrap_or(ChangeKind::Attrs),
                    path: self.live.path(&entry.path)?,
                    info: entry.info().clone(),
                }))
            };
            let changes = steps.into_iter().filter_map(|step| match step {
                DiffStep::Entry(entry) => change_of(&entry).transpose(),
                DiffStep::Leave(_) => None,
                DiffStep::Failed(error) => Some(Err(*error)),
            });
            Ok(Some(changes.collect()))
        })
    }
}

/// Returns the change that the listings show. `None`: at most the extended attributes differ.
fn listed_change(entry: &EntryDiff) -> Option<ChangeKind> {
    let Some(old) = &entry.old else {
        return Some(ChangeKind::Create);
    };
    let Some(new) = &entry.new else {
        return Some(ChangeKind::Remove);
    };
    let differs = match (old, new) {
        (EntryInfo::Dir(old), EntryInfo::Dir(new)) => old.own_policy() != new.own_policy(),
        _ if !entry.is_same_version => return Some(ChangeKind::Update),
        _ => attrs_of(old).mtime != attrs_of(new).mtime,
    };
    let access = |info| {
        let attrs = attrs_of(info);
        (attrs.uid, attrs.gid, attrs.mode, Acls::of(attrs))
    };
    (differs || access(old) != access(new)).then_some(ChangeKind::Attrs)
}
