//! Finds the entries that two states of a tree have under different paths, by their file ids.
//!
//! It first compares only the directories that both states have. Then it lists the others, the newest
//! first, while there is an entry on each side that has no match. So a renamed directory is never read
//! unless something in it has changed.

use crate::tree::compare::is_unchanged;
use crate::tree::entry::{Pair, TreeEntry};
use crate::tree::remote::RemoteTree;
use crate::tree::walk::diff::start_diff;
use crate::tree::walk::merge::{MergeOptions, MergeWalk};
use crate::tree::walk::renames::RenameMap;
use crate::tree::walk::step::{Step, Walk};
use dfs_core::error::Result;
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, FileId, WallTime};
use futures::future::BoxFuture;
use std::collections::BTreeMap;

/// The most renames, and the most entries of each side without a match, that are held: about 100 MiB
/// in all. Further renames are not found.
const ENTRIES_MAX: usize = 1 << 18;
/// The most directories of each side that are held to be listed.
const DIRS_MAX: usize = 1 << 15;

/// An entry that has changed its path. Both paths are relative.
#[derive(Clone, Debug)]
pub(crate) struct Rename {
    pub(crate) from: DfsPath,
    pub(crate) to: DfsPath,
}

impl<'a> FromIterator<&'a Rename> for RenameMap {
    fn from_iter<I: IntoIterator<Item = &'a Rename>>(renames: I) -> RenameMap {
        let mut map = RenameMap::default();
        for rename in renames {
            map.insert(rename.from.clone(), rename.to.clone());
        }
        map
    }
}

/// The entries that only one state has under their paths.
#[derive(Default)]
struct Unmatched {
    paths: BTreeMap<FileId, DfsPath>,
    /// The directories among them that have not been listed.
    dirs: BTreeMap<FileId, Box<TreeEntry>>,
}

#[derive(Default)]
struct Survey {
    old: Unmatched,
    new: Unmatched,
    renames: Vec<Rename>,
    /// The directories to compare next, each with its path in the old state.
    pending: Vec<(Option<DfsPath>, Pair)>,
}

/// Returns the renames that lead from `old` to `new`, two trees of one cluster. Leaves out files with
/// hard links, and what it cannot read. `older` is the time of the older tree, which may be either.
pub(crate) fn find_renames<'a>(
    old: &'a RemoteTree,
    new: &'a RemoteTree,
    older: WallTime,
) -> BoxFuture<'a, Result<Vec<Rename>>> {
    Box::pin(async move {
        let (options, top) = start_diff(Some(old), new).await?;
        let options = MergeOptions {
            enters: |pair| has_same_id(pair),
            ..options
        };
        let mut survey = Survey::default();
        survey.compare_later(DfsPath::root(), top);
        while !survey.pending.is_empty() && survey.renames.len() < ENTRIES_MAX {
            survey.compare_pending(&options).await?;
            if survey.pending.is_empty() {
                survey.list_unmatched_dirs(older);
            }
        }
        Ok(survey.renames)
    })
}

impl Survey {
    fn compare_later(&mut self, former: DfsPath, pair: Pair) {
        let [new, old] = [&pair.source, &pair.target].map(|it| it.as_ref()?.info());
        if !old
            .zip(new)
            .is_some_and(|(old, new)| is_unchanged(old, new))
        {
            self.pending.push((Some(former), pair));
        }
    }

    async fn compare_pending(&mut self, options: &MergeOptions) -> Result<()> {
        let (formers, pairs): (Vec<_>, Vec<_>) = self.pending.drain(..).unzip();
        let mut formers = formers.into_iter();
        let mut walk = MergeWalk::new(options.clone(), pairs);
        // The old paths of the open directories.
        let mut open: Vec<Option<DfsPath>> = Vec::new();
        loop {
            let steps = walk.next_steps(BATCH_ITEMS_MAX).await?;
            if steps.is_empty() {
                return Ok(());
            }
            for step in steps {
                let mut former = |pair: &Pair| match open.last() {
                    Some(dir) => dir.as_ref()?.join(&pair.path.name()?).ok(),
                    None => formers.next().flatten(),
                };
                match step {
                    Step::Enter(pair) => {
                        let former = former(&pair);
                        open.push(former);
                    }
                    Step::Leave => drop(open.pop()),
                    Step::Leaf(pair) if !has_same_id(&pair) => self.add(former(&pair), pair),
                    Step::Leaf(pair) | Step::Unlisted(pair, _) => drop(former(&pair)),
                    Step::Failed(_) | Step::Ignored(_) => {}
                }
            }
        }
    }

    fn add(&mut self, former: Option<DfsPath>, pair: Pair) {
        if let Some((from, old)) = former.zip(pair.target).filter(|it| it.1.link.is_none()) {
            let id = old.attrs.id;
            match self.new.paths.remove(&id) {
                Some(to) => {
                    let new = self.new.dirs.remove(&id);
                    self.record(Rename { from, to }, Some(old), new);
                }
                None => self.old.insert(from, old),
            }
        }
        if let Some(new) = pair.source.filter(|it| it.link.is_none()) {
            let id = new.attrs.id;
            let to = pair.path;
            match self.old.paths.remove(&id) {
                Some(from) => {
                    let old = self.old.dirs.remove(&id);
                    self.record(Rename { from, to }, old, Some(new));
                }
                None => self.new.insert(to, new),
            }
        }
    }

    /// Records a rename. Of a directory that one side has listed already, the other side must be too.
    fn record(&mut self, rename: Rename, old: Option<Box<TreeEntry>>, new: Option<Box<TreeEntry>>) {
        let pair = Pair {
            path: rename.to.clone(),
            source: new,
            target: old,
            base: None,
        };
        if pair.source_dir().or(pair.target_dir()).is_some() {
            self.compare_later(rename.from.clone(), pair);
        }
        if self.renames.len() < ENTRIES_MAX {
            self.renames.push(rename);
        }
    }

    /// Lists the directories that the older tree cannot have, or if there are none, all others.
    fn list_unmatched_dirs(&mut self, older: WallTime) {
        if self.old.paths.is_empty() || self.new.paths.is_empty() {
            return;
        }
        let is_newer = |dir: &TreeEntry| dir.attrs.created.wall_time() >= older;
        let mut all = self.old.dirs.values().chain(self.new.dirs.values());
        let has_newer = all.any(|dir| is_newer(dir));
        let is_due = |_: &FileId, dir: &mut Box<TreeEntry>| !has_newer || is_newer(dir);
        for (id, dir) in self.old.dirs.extract_if(.., is_due) {
            let path = self.old.paths[&id].clone();
            let pair = Pair::new(path.clone(), None, Some(*dir));
            self.pending.push((Some(path), pair));
        }
        for (id, dir) in self.new.dirs.extract_if(.., is_due) {
            let pair = Pair::new(self.new.paths[&id].clone(), Some(*dir), None);
            self.pending.push((None, pair));
        }
    }
}

impl Unmatched {
    fn insert(&mut self, path: DfsPath, entry: Box<TreeEntry>) {
        if self.paths.len() < ENTRIES_MAX {
            self.paths.insert(entry.attrs.id, path);
            if entry.is_dir() && self.dirs.len() < DIRS_MAX {
                self.dirs.insert(entry.attrs.id, entry);
            }
        }
    }
}

fn has_same_id(pair: &Pair) -> bool {
    let both = pair.source.as_ref().zip(pair.target.as_ref());
    both.is_some_and(|(source, target)| source.attrs.id == target.attrs.id)
}
