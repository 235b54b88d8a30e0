//! Lists the changes between two snapshots, or between a snapshot and the live tree.

use crate::client::Snapshots;
use crate::tree::compare::attrs_of;
use crate::tree::remote::RemoteTree;
use crate::tree::walk::{DiffWalk, EntryDiff};
use dfs_access::Acls;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Name, Xattrs};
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
    /// directory's settings. A directory's time does not count, because it follows its entries.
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
            let walk = DiffWalk::start(Some(&old), &new, Default::default()).await?;
            Ok(SnapshotDiff { live, walk })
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
            let Some(entries) = self.walk.next_entries().await? else {
                return Ok(None);
            };
            let similar = entries
                .iter()
                .flatten()
                .filter(|it| listed_change(it).is_none());
            let similar = Vec::from_iter(similar);
            let olds = self
                .live
                .xattrs_of(similar.iter().map(|it| it.old_entry()).collect());
            let news = self
                .live
                .xattrs_of(similar.iter().map(|it| it.new_entry()).collect());
            let (olds, news) = try_join(olds, news).await?;
            let mut xattrs = olds.into_iter().zip(news);
            let mut changes = Vec::new();
            for entry in entries {
                let change = match entry {
                    Ok(entry) => self.change_of(&entry, &mut xattrs).await,
                    Err(error) => Err(error),
                };
                changes.extend(change.transpose());
            }
            Ok(Some(changes))
        })
    }

    /// `xattrs` yields the old and new extended attributes of each entry whose listings show no change.
    async fn change_of(
        &self,
        entry: &EntryDiff,
        xattrs: &mut impl Iterator<Item = (Result<Xattrs>, Result<Xattrs>)>,
    ) -> Result<Option<SnapshotChange>> {
        let kind = listed_change(entry);
        if kind.is_none() {
            let (old, new) = xattrs.next().expect("they were read for each such entry");
            if old? == new? && !self.has_other_settings(entry).await? {
                return Ok(None);
            }
        }
        Ok(Some(SnapshotChange {
            kind: kind.unwrap_or(ChangeKind::Attrs),
            path: self.live.path(&entry.path)?,
            info: entry.info().clone(),
        }))
    }

    async fn has_other_settings(&self, entry: &EntryDiff) -> Result<bool> {
        let (Some((old_path, EntryInfo::Dir(old))), Some((new_path, EntryInfo::Dir(new)))) =
            (&entry.old, &entry.new)
        else {
            return Ok(false);
        };
        let fs = self.live.client.fs();
        let level = self.live.level;
        let old = fs.dir_settings(old_path, old, level).await?;
        Ok(old != fs.dir_settings(new_path, new, level).await?)
    }
}

/// Returns the change that the listings show. `None`: at most the extended attributes or the
/// settings differ.
fn listed_change(entry: &EntryDiff) -> Option<ChangeKind> {
    let Some(old) = entry.old_info() else {
        return Some(ChangeKind::Create);
    };
    let Some(new) = entry.new_info() else {
        return Some(ChangeKind::Remove);
    };
    let differs = match (old, new) {
        (EntryInfo::Dir(_), EntryInfo::Dir(_)) => false,
        _ if !entry.is_same_version() => return Some(ChangeKind::Update),
        _ => attrs_of(old).mtime != attrs_of(new).mtime,
    };
    let access = |info| {
        let attrs = attrs_of(info);
        (attrs.uid, attrs.gid, attrs.mode, Acls::of(attrs))
    };
    (differs || access(old) != access(new)).then_some(ChangeKind::Attrs)
}
