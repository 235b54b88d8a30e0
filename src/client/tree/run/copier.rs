//! The state of one run. Its methods are in the files of their steps.

use crate::transfer::settings::InheritedSettings;
use crate::tree::attrs::AttrMapper;
use crate::tree::directory::{Item, OpenDir, Scope};
use crate::tree::entry::{LinkId, Pair, TreeEntry};
use crate::tree::keep::Verb;
use crate::tree::plan::{Removals, Rules};
use crate::tree::remote::RemoteTree;
use crate::tree::tally::Tally;
use crate::tree::target::Target;
use crate::tree::walk::{MergeOptions, RenameMap, Side};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, DirTag, FileId, WallTime};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use tokio::sync::OnceCell;

/// An earlier state of the source, and the copy of it that the target was.
pub(crate) struct Base {
    pub(crate) source: RemoteTree,
    /// In a rollback, the same as `source`: the state that it has saved.
    pub(crate) target: RemoteTree,
    /// The time of `source`, or of the state to copy if that is older.
    pub(crate) time: WallTime,
    /// The target has the names of the base, so renames can be applied to it.
    pub(crate) has_same_names: bool,
    /// The target has all of the base, so only the differences from it need to be copied.
    pub(crate) is_complete: bool,
}

/// What one pass of a mirror knows beyond its base, and what it finds out.
pub(crate) struct MirrorPass {
    /// The target is a foreign tree, whose own settings go too.
    pub(crate) is_foreign: bool,
    pub(crate) earlier_sources: Vec<EarlierSource>,
    /// The directories that the target's base lacks, and that the check of the target has accepted.
    pub(crate) checked_dirs: HashSet<(DfsPath, FileId)>,
    /// The tags that the directories which it has created have, unless another writer has changed them.
    pub(crate) new_dirs: Mutex<HashSet<DirTag>>,
}

/// A state of the source that a failed run has copied in part, so the target may have its settings.
pub(crate) struct EarlierSource {
    pub(crate) tree: RemoteTree,
    /// The renames in the source since.
    pub(crate) renames: RenameMap,
}

pub(super) struct Copier<'a> {
    pub(super) rules: Rules,
    pub(super) mapper: &'a AttrMapper,
    pub(super) tally: &'a Tally<'a>,
    /// `None`: a backup.
    pub(super) source: Option<&'a Side>,
    pub(super) target_side: &'a Side,
    pub(super) target: &'a dyn Target,
    pub(super) base: Option<&'a Base>,
    pub(super) earlier_sources: &'a [EarlierSource],
    pub(super) mirror: Option<&'a MirrorPass>,
    /// How the source is walked. `None`: it is a backup.
    pub(super) walk: Option<MergeOptions>,
    /// The walk compares the source with the base, instead of the target.
    pub(super) is_incremental: bool,
    /// The walk does not list the target, so its entries are looked up.
    pub(super) looks_up: bool,
    /// The target's cluster knows of chunks that are lost or offline.
    pub(super) has_damage: bool,
    /// The renames in the source since the base.
    pub(super) source_renames: &'a RenameMap,
    pub(super) renamed: Renamed,
    /// The directories whose source does not fit in their quota.
    pub(super) over_quota: BTreeMap<DfsPath, Error>,
    /// The result of [`inherited_by`](Self::inherited_by).
    pub(super) source_inherited: OnceCell<InheritedSettings>,
    pub(super) deferred: Mutex<Deferred>,
}

/// What the renames of a run have done to the target.
#[derive(Default)]
pub(super) struct Renamed {
    pub(super) map: Arc<RenameMap>,
    /// The directories that were created to hold renamed entries.
    pub(super) new_dirs: HashSet<FileId>,
}

/// What waits for the end of the walk, or of its directory.
#[derive(Default)]
pub(super) struct Deferred {
    pub(super) removals: Vec<Item>,
    /// Large local files that have a name in another directory. Their chunks need not be sent then.
    pub(super) large_links: Vec<Item>,
    /// The local files with several names that the walk has passed.
    pub(super) seen_links: HashSet<LinkId>,
    /// The weight of the names that wait to be linked.
    pub(super) link_weight: usize,
}

/// A unit of work, of which `jobs` run at a time.
pub(super) enum Work {
    /// Decide about files that the target has too.
    Compare(Vec<Item>),
    /// Read the contents of files, and decide again.
    Verify(Vec<Item>),
    Copy(Vec<Item>),
    /// Restore names with all their versions.
    History(Vec<Item>),
    /// Link the further names of the files in a directory.
    Link(Arc<OpenDir>, Vec<Pair>),
    /// Remove entries with all that is below them.
    Remove(Vec<Item>),
    /// Copy entries that have waited for room, with all that is below them.
    Retry(Vec<Item>),
}

impl Copier<'_> {
    /// Returns what protects the top of the source from above, as far as the verb cares.
    pub(super) async fn inherited_by(&self, top: &TreeEntry) -> Result<&InheritedSettings> {
        let tree = self.source.and_then(Side::tree);
        let dir = top.remote_path().filter(|_| top.is_dir());
        let read = || async {
            match (tree.zip(dir), self.rules.keep.verb) {
                (None, _) | (_, Verb::Rollback) => Ok(InheritedSettings::default()),
                (Some((tree, dir)), Verb::Mirror) => tree.client.fs().inherited_settings(dir).await,
                (Some((tree, dir)), _) => Ok(InheritedSettings {
                    denied_as: tree.denied_as(dir).await?,
                    ..InheritedSettings::default()
                }),
            }
        };
        self.source_inherited.get_or_try_init(read).await
    }

    /// Prepares the directories of these entries for a change, which also sets their times.
    pub(super) async fn touch(&self, scopes: Vec<&Scope>) -> Result<()> {
        let mut dirs = Vec::from_iter(scopes.into_iter().flatten());
        dirs.dedup_by_key(|dir| Arc::as_ptr(dir));
        for dir in dirs {
            dir.state.lock().is_touched = true;
            if !self.rules.dry_run {
                self.target.make_writable(dir).await?;
            }
        }
        Ok(())
    }

    /// Returns the error for a target that stays, although only one side is a directory.
    pub(super) fn in_the_way(&self, pair: &Pair) -> Error {
        let message = if pair.source_dir().is_some() {
            "it is not a directory, but the source is one"
        } else {
            "it is a directory, but the source is not"
        };
        let hint = match self.rules.removals {
            Removals::Never if self.rules.is_sync() => "use --delete to replace it",
            Removals::Never => "rename or remove it, or choose another name",
            Removals::AtOnce | Removals::Last => "remove what is left in it",
        };
        let error = Error::new(Code::Conflict, message).hint(hint);
        error.at(self.target_side.name(&pair.path))
    }
}
