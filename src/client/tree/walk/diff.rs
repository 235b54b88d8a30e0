//! Lists the differences between two trees of one cluster.

use crate::tree::compare::is_same_version;
use crate::tree::entry::{Pair, Place, TreeEntry};
use crate::tree::remote::RemoteTree;
use crate::tree::walk::merge::{MergeOptions, MergeWalk};
use crate::tree::walk::renames::RenameMap;
use crate::tree::walk::side::Side;
use crate::tree::walk::step::{Step, Walk};
use dfs_core::error::Result;
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, DirTag};
use dfs_proto::EntryInfo;
use std::collections::HashSet;
use std::sync::Arc;

/// A name under which the two trees may differ. If both have it, it is a directory in both or in
/// neither: a change between the two is a removal, followed by a creation. Neither side is bare.
pub(crate) struct EntryDiff {
    /// The relative path.
    pub(crate) path: DfsPath,
    /// The absolute path and the attributes.
    pub(crate) old: Option<(DfsPath, EntryInfo)>,
    pub(crate) new: Option<(DfsPath, EntryInfo)>,
}

/// The comparison of an old tree with a new one. A directory precedes what is below it.
pub(crate) struct DiffWalk {
    walk: MergeWalk,
    /// For each open directory, the file that takes its name.
    successors: Vec<Option<EntryDiff>>,
}

impl EntryDiff {
    pub(crate) fn old_info(&self) -> Option<&EntryInfo> {
        self.old.as_ref().map(|it| &it.1)
    }

    pub(crate) fn new_info(&self) -> Option<&EntryInfo> {
        self.new.as_ref().map(|it| &it.1)
    }

    pub(crate) fn old_entry(&self) -> Option<(&DfsPath, &EntryInfo)> {
        self.old.as_ref().map(|(path, info)| (path, info))
    }

    pub(crate) fn new_entry(&self) -> Option<(&DfsPath, &EntryInfo)> {
        self.new.as_ref().map(|(path, info)| (path, info))
    }

    /// Returns the new entry, or else the old one.
    pub(crate) fn info(&self) -> &EntryInfo {
        let info = self.new_info().or(self.old_info());
        info.expect("one of the trees has the entry")
    }

    /// Returns whether both are the same version of one file, so that at most their attributes differ.
    pub(crate) fn is_same_version(&self) -> bool {
        matches!(
            (self.old_info(), self.new_info()),
            (Some(EntryInfo::File(old)), Some(EntryInfo::File(new))) if is_same_version(old, new)
        )
    }
}

impl DiffWalk {
    /// Starts a comparison of `old`, after `renames`, with `new`. If `old` is `None`, all of `new`
    /// counts as created.
    ///
    /// # Errors
    /// `not_found` if a tree does not exist; `conflict` if it is not a directory.
    pub(crate) async fn start(
        old: Option<&RemoteTree>,
        new: &RemoteTree,
        renames: Arc<RenameMap>,
    ) -> Result<DiffWalk> {
        let (options, top) = start_diff(old, new).await?;
        Ok(DiffWalk {
            walk: MergeWalk::from_top(MergeOptions { renames, ..options }, top),
            successors: Vec::new(),
        })
    }

    /// Leaves out the files of a new directory that has one of these tags, and no subdirectory.
    pub(crate) fn skip_files_of(&mut self, tags: Arc<HashSet<DirTag>>) {
        self.walk.set_known_dirs(tags);
    }

    /// Returns the next differences, possibly none, and the errors of what cannot be read. `None` at
    /// the end.
    ///
    /// # Errors
    /// Only those that end the walk: an unavailable cluster, or a snapshot that was removed.
    pub(crate) async fn next_entries(&mut self) -> Result<Option<Vec<Result<EntryDiff>>>> {
        let steps = self.walk.next_steps(BATCH_ITEMS_MAX).await?;
        let has_ended = steps.is_empty();
        let mut entries = Vec::new();
        for step in steps {
            match step {
                Step::Leaf(pair) => entries.extend(split(pair).into_iter().flatten().map(Ok)),
                Step::Enter(pair) => {
                    let is_replaced = pair.source.as_ref().is_some_and(|it| !it.is_dir());
                    let [first, mut second] = split(pair);
                    self.successors.push(second.take_if(|_| is_replaced));
                    entries.extend([first, second].into_iter().flatten().map(Ok));
                }
                Step::Leave => entries.extend(self.successors.pop().flatten().map(Ok)),
                Step::Unlisted(pair, error) => {
                    entries.extend(split(pair).into_iter().flatten().map(Ok));
                    entries.push(Err(*error));
                }
                Step::Failed(error) => entries.push(Err(*error)),
                Step::Ignored(_) => {}
            }
        }
        Ok((!has_ended).then_some(entries))
    }
}

/// Returns the options and the first pair of a walk that skips what is equal. The old tree is its target.
pub(super) async fn start_diff(
    old: Option<&RemoteTree>,
    new: &RemoteTree,
) -> Result<(MergeOptions, Pair)> {
    let top = async |tree: &RemoteTree| -> Result<TreeEntry> {
        Ok(TreeEntry::in_cluster(
            tree.root.clone(),
            tree.stat_root().await?,
        ))
    };
    let new_top = top(new).await?;
    let old_top = match old {
        Some(old) => Some(top(old).await?),
        None => None,
    };
    let side = |tree| Side {
        tolerates_removal: true,
        ..Side::cluster(tree)
    };
    let options = MergeOptions {
        skips_unchanged: true,
        ..MergeOptions::new(side(new), old.map(side))
    };
    Ok((options, Pair::new(DfsPath::root(), Some(new_top), old_top)))
}

/// Returns a pair as one difference, or as a removal and a creation.
fn split(pair: Pair) -> [Option<EntryDiff>; 2] {
    let both = pair.source.as_ref().zip(pair.target.as_ref());
    let changes_kind = both.is_some_and(|(new, old)| new.is_dir() != old.is_dir());
    let [old, new] = [pair.target, pair.source].map(|entry| match entry?.place {
        Place::Cluster(path, info) => Some((path, info)),
        Place::Local(_) | Place::Backup(..) => None,
    });
    let diff = |old, new| {
        let path = pair.path.clone();
        Some(EntryDiff { path, old, new })
    };
    if changes_kind {
        [diff(old, None), diff(None, new)]
    } else {
        [diff(old, new), None]
    }
}
