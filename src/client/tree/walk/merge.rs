//! Merges the listings of a source with those of a target.
//!
//! The walk keeps its future on a stack: steps that are known, and listings that are still to be
//! read. When it reaches a listing, it reads a page of each of the next few listings concurrently,
//! and puts the resulting steps in their places. A walk of each side could not read ahead, because
//! only the merge tells which directories to enter.

use crate::api::error::ends_tree_at;
use crate::transfer::exclude::Excludes;
use crate::tree::compare::is_unchanged;
use crate::tree::entry::{Pair, Place, TreeEntry};
use crate::tree::walk::listing::{Listed, Listing, is_excluded};
use crate::tree::walk::renames::RenameMap;
use crate::tree::walk::side::Side;
use crate::tree::walk::step::{Step, Walk};
use dfs_core::error::{Error, Result};
use dfs_core::limits::{BATCH_ITEMS_MAX, PAGE_ENTRIES_MAX};
use dfs_core::types::{DfsPath, DirTag, Name, ReadLevel};
use dfs_proto::snapshot_of;
use futures::future::{BoxFuture, join, join_all};
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Entries that the walk holds for reading ahead, at about 700 bytes each. Beyond that, it holds one
/// page of each side for each level of the tree. More would not be read while the last steps are used.
const READ_AHEAD_ENTRIES_MAX: usize = 4 * BATCH_ITEMS_MAX;
/// The same if a side is distant.
const DISTANT_READ_AHEAD_ENTRIES_MAX: usize = 4 * PAGE_ENTRIES_MAX;
/// Directories that are listed concurrently.
const LISTINGS_MAX: usize = 64;
/// Those of them that may be local, because each takes a thread.
const LOCAL_LISTINGS_MAX: usize = 4;

/// What a [`MergeWalk`] reads and yields.
#[derive(Clone)]
pub(in crate::tree) struct MergeOptions {
    pub(in crate::tree) source: Side,
    /// `None`: only the source is listed.
    pub(in crate::tree) target: Option<Side>,
    /// Shows the target as if these had been applied to it.
    pub(in crate::tree) renames: Arc<RenameMap>,
    pub(in crate::tree) excludes: Excludes,
    /// Leaves out what is certainly equal. Both sides must be in one cluster.
    pub(in crate::tree) skips_unchanged: bool,
    /// Selects the directories to enter.
    pub(in crate::tree) enters: fn(&Pair) -> bool,
    /// Directories of the source that are not entered if they are new and hold only files.
    pub(in crate::tree) known_dirs: Arc<HashSet<DirTag>>,
    /// A local name of the target that no cluster can hold is a failure, instead of being ignored.
    pub(in crate::tree) reports_bad_names: bool,
}

/// The comparison of two trees.
pub(in crate::tree) struct MergeWalk {
    options: MergeOptions,
    /// The next one last.
    slots: Vec<Slot>,
    unchanged_files: u64,
}

enum Slot {
    Step(Step),
    Listing(Box<DirMerge>),
}

/// The part of a directory that is still to be merged.
struct DirMerge {
    path: DfsPath,
    /// `None` once it has been yielded.
    pair: Option<Pair>,
    source: Listing,
    target: Listing,
    /// The entries that renames have brought into the target. `None`: they have not been read.
    arrivals: Option<Listing>,
    /// The target's path before the renames, if there are any.
    former: Option<DfsPath>,
    /// The identities and names of the source's directories down to this one, if links are followed.
    ancestors: Vec<((u64, u64), String)>,
}

impl MergeOptions {
    /// Returns the options to enter every directory of either side.
    pub(in crate::tree) fn new(source: Side, target: Option<Side>) -> MergeOptions {
        MergeOptions {
            source,
            target,
            renames: Arc::default(),
            excludes: Excludes::default(),
            skips_unchanged: false,
            enters: |_| true,
            known_dirs: Arc::default(),
            reports_bad_names: false,
        }
    }
}

impl MergeWalk {
    /// Starts at these pairs, and enters those that have a directory. Each yields exactly one step
    /// outside any directory.
    pub(in crate::tree) fn new(options: MergeOptions, roots: Vec<Pair>) -> MergeWalk {
        let mut walk = MergeWalk {
            options,
            slots: Vec::new(),
            unchanged_files: 0,
        };
        let slots = roots.into_iter().rev().map(|it| walk.slot(it, true, &[]));
        walk.slots = slots.collect();
        walk
    }

    /// Sets [`MergeOptions::known_dirs`].
    pub(super) fn set_known_dirs(&mut self, tags: Arc<HashSet<DirTag>>) {
        self.options.known_dirs = tags;
    }

    /// Like [`new`](Self::new) for the tops of the trees, which may be skipped too.
    pub(in crate::tree) fn from_top(options: MergeOptions, top: Pair) -> MergeWalk {
        let mut walk = MergeWalk::new(options, Vec::new());
        if !walk.skips(top.source.as_deref(), top.target.as_deref()) {
            walk.slots.push(walk.slot(top, true, &[]));
        }
        walk
    }

    /// Reads a page of the next listings, and replaces each with what follows from that page.
    async fn read_listings(&mut self) -> Result<()> {
        let start = self.read_ahead_start();
        let mut ahead = self.slots.split_off(start);
        let threads = Semaphore::new(LOCAL_LISTINGS_MAX);
        let mut reads = Vec::new();
        for slot in &mut ahead {
            if let Slot::Listing(dir) = slot {
                reads.push(dir.fill(&self.options, &threads));
            }
        }
        let mut results = join_all(reads).await.into_iter();
        for slot in ahead {
            let Slot::Listing(mut dir) = slot else {
                self.slots.push(slot);
                continue;
            };
            let (source, target) = results.next().expect("each listing was read");
            let mut slots = Vec::new();
            match (source, dir.pair.take()) {
                (Err(error), Some(pair)) => {
                    slots.push(Slot::Step(Step::Unlisted(pair, self.unless_fatal(error)?)));
                }
                (source, pair) => {
                    slots.extend(pair.map(|pair| Slot::Step(Step::Enter(pair))));
                    match source.and(target) {
                        Ok(()) => self.merge(dir, &mut slots)?,
                        Err(error) => {
                            let failed = Step::Failed(self.unless_fatal(error)?);
                            slots.extend([failed, Step::Leave].map(Slot::Step));
                        }
                    }
                }
            }
            self.slots.extend(slots.into_iter().rev());
        }
        Ok(())
    }

    fn unless_fatal(&self, error: Error) -> Result<Box<Error>> {
        let tree = self.options.source.tree();
        if ends_tree_at(&error, tree.map_or(ReadLevel::Linearizable, |it| it.level)) {
            return Err(error);
        }
        Ok(error.into())
    }

    /// Returns the index of the farthest listing to read now. The nearest one is always read.
    fn read_ahead_start(&self) -> usize {
        let MergeOptions { source, target, .. } = &self.options;
        let held_max = if source.is_distant() || target.as_ref().is_some_and(Side::is_distant) {
            DISTANT_READ_AHEAD_ENTRIES_MAX
        } else {
            READ_AHEAD_ENTRIES_MAX
        };
        let mut held = 0;
        let mut start = self.slots.len() - 1;
        let mut listings = 0;
        for (index, slot) in self.slots.iter().enumerate().rev() {
            held += 1;
            if let Slot::Listing(dir) = slot {
                held += dir.source.entries.len() + dir.source.page_entries;
                held += dir.target.entries.len() + dir.target.page_entries;
                listings += 1;
            }
            if held > held_max || listings > LISTINGS_MAX {
                break;
            }
            if matches!(slot, Slot::Listing(_)) {
                start = index;
            }
        }
        start
    }

    /// Merges the names that both listings cover so far, and appends the resulting slots in order.
    fn merge(&mut self, mut dir: Box<DirMerge>, slots: &mut Vec<Slot>) -> Result<()> {
        let mut arrivals = dir.arrivals.take().unwrap_or_default();
        while !dir.source.needs_page() && !dir.target.needs_page() {
            if let Some(step) = self.take_bad_name(&mut dir) {
                slots.push(Slot::Step(step));
                continue;
            }
            let fronts = [&dir.source, &dir.target, &arrivals].map(|it| it.entries.front());
            let names = fronts.into_iter().flatten().filter_map(|it| it.0.as_ref());
            let Some(name) = names.min().cloned() else {
                slots.push(Slot::Step(Step::Leave));
                return Ok(());
            };
            let has_left = |former: &DfsPath| self.options.renames.has_left(former, &name);
            let source = dir.source.take(&name);
            let stayed = dir.target.take(&name);
            let stayed = stayed.filter(|_| !dir.former.as_ref().is_some_and(has_left));
            let target = arrivals.take(&name).or(stayed);
            slots.extend(self.pair(&dir, &name, source, target)?);
        }
        dir.arrivals = Some(arrivals);
        slots.push(Slot::Listing(dir));
        Ok(())
    }

    /// Takes the next entry of either side if it is a local one that no cluster can hold.
    fn take_bad_name(&self, dir: &mut DirMerge) -> Option<Step> {
        let take = |it: &mut VecDeque<(Option<Name>, Listed)>| it.pop_front_if(|it| it.0.is_none());
        match take(&mut dir.source.entries) {
            Some((_, Listed::Failed(error))) => return Some(Step::Failed(error)),
            Some(_) => return Some(Step::Ignored(None)),
            None => {}
        }
        match take(&mut dir.target.entries)? {
            // This may be the only copy.
            (_, Listed::Failed(error)) if self.options.reports_bad_names => {
                let why = &error.message;
                let why = format!("not deleted, because the source cannot have it ({why})");
                let hint = "remove it yourself, or leave it out with --exclude";
                let error = Error::failed(why).at(error.path.unwrap_or_default());
                Some(Step::Failed(error.hint(hint).into()))
            }
            _ => Some(Step::Ignored(None)),
        }
    }

    /// Returns the slot for a name; `None` if there is nothing to do.
    fn pair(
        &mut self,
        dir: &DirMerge,
        name: &Name,
        source: Option<Listed>,
        target: Option<Listed>,
    ) -> Result<Option<Slot>> {
        let is_dir = |it: &Option<Listed>| matches!(it, Some(Listed::Entry(it)) if it.is_dir());
        let has_dir = is_dir(&source) || is_dir(&target);
        if is_excluded(&self.options.excludes, &dir.path, name.as_str(), has_dir) {
            return Ok(Some(Slot::Step(Step::Ignored(None))));
        }
        let [source, target] = match [source, target] {
            [Some(Listed::Failed(error)), _] | [_, Some(Listed::Failed(error))] => {
                return Ok(Some(Slot::Step(Step::Failed(self.unless_fatal(*error)?))));
            }
            [Some(Listed::Ignored(note)), _] => return Ok(Some(Slot::Step(Step::Ignored(note)))),
            [_, Some(Listed::Ignored(_))] => return Ok(Some(Slot::Step(Step::Ignored(None)))),
            [None, None] => return Ok(None),
            both => both.map(|listed| match listed {
                Some(Listed::Entry(entry)) => Some(entry),
                _ => None,
            }),
        };
        if self.skips(source.as_deref(), target.as_deref()) {
            return Ok(None);
        }
        let path = match dir.path.join(name) {
            Ok(path) => path,
            Err(mut error) => {
                error.path = source.or(target).map(|entry| entry.name());
                return Ok(Some(Slot::Step(Step::Failed(error.into()))));
            }
        };
        let pair = Pair {
            path,
            source,
            target,
            base: None,
        };
        let enters = (self.options.enters)(&pair) && !self.is_known(&pair);
        Ok(Some(self.slot(pair, enters, &dir.ancestors)))
    }

    /// A tag says nothing about subdirectories and name ranges.
    fn is_known(&self, pair: &Pair) -> bool {
        let dir = pair.source.as_deref().and_then(TreeEntry::dir);
        dir.is_some_and(|dir| {
            pair.target.is_none()
                && dir.links() == Some(2)
                && self.options.known_dirs.contains(&dir.tag())
        })
    }

    /// Returns whether the entries are equal, and counts them if so.
    fn skips(&mut self, source: Option<&TreeEntry>, target: Option<&TreeEntry>) -> bool {
        let source = source.filter(|_| self.options.skips_unchanged);
        let infos = (source.and_then(TreeEntry::info)).zip(target.and_then(TreeEntry::info));
        if !infos.is_some_and(|(source, target)| is_unchanged(target, source)) {
            return false;
        }
        self.unchanged_files += match source.and_then(TreeEntry::dir) {
            Some(dir) => dir.stats.entries.saturating_sub(dir.stats.dirs),
            None => 1,
        };
        true
    }

    fn slot(&self, pair: Pair, enters: bool, ancestors: &[((u64, u64), String)]) -> Slot {
        let options = &self.options;
        if !enters || pair.source_dir().or(pair.target_dir()).is_none() {
            return Slot::Step(Step::Leaf(pair));
        }
        let mut ancestors = ancestors.to_vec();
        if let Some(source) = pair.source_dir().filter(|_| options.source.follows_links) {
            let identity = identity_of(source);
            if let Some((_, ancestor)) = ancestors.iter().find(|it| it.0 == identity) {
                let why = format!("the link forms a loop (it leads back to {ancestor})");
                let error = Error::failed(why).at(options.source.name(&pair.path));
                let hint = "leave it out with --exclude, or copy links as they are, without -L";
                return Slot::Step(Step::Failed(error.hint(hint).into()));
            }
            ancestors.push((identity, source.name()));
        }
        let list_target = |side| Listing::new(side, pair.target.as_deref());
        let renames = Some(&options.renames).filter(|it| !it.is_empty());
        Slot::Listing(Box::new(DirMerge {
            path: pair.path.clone(),
            source: Listing::new(&options.source, pair.source.as_deref()),
            target: options.target.as_ref().map(list_target).unwrap_or_default(),
            arrivals: None,
            former: renames.and_then(|it| it.former_path(&pair.path)),
            ancestors,
            pair: Some(pair),
        }))
    }
}

impl Walk for MergeWalk {
    fn next_steps(&mut self, count: usize) -> BoxFuture<'_, Result<Vec<Step>>> {
        Box::pin(async move {
            let mut steps = Vec::new();
            while steps.len() < count {
                match self.slots.pop() {
                    Some(Slot::Step(step)) => steps.push(step),
                    Some(listing) => {
                        self.slots.push(listing);
                        self.read_listings().await?;
                    }
                    None => break,
                }
            }
            Ok(steps)
        })
    }

    fn unchanged_files(&self) -> u64 {
        self.unchanged_files
    }
}

impl DirMerge {
    /// Reads the next pages. Returns the results of the source and of the target.
    async fn fill(
        &mut self,
        options: &MergeOptions,
        threads: &Semaphore,
    ) -> (Result<()>, Result<()>) {
        let path = &self.path;
        let fill = async |listing: &mut Listing, side: &Side| {
            let _thread = match listing.is_local().then(|| threads.acquire()) {
                Some(thread) => thread.await.ok(),
                None => None,
            };
            listing.fill(side, path, &options.excludes).await
        };
        let target = async {
            let Some(side) = &options.target else {
                return Ok(());
            };
            if self.arrivals.is_none() && !options.renames.is_empty() {
                let (names, paths): (Vec<_>, _) =
                    options.renames.arrivals(path).into_iter().unzip();
                let arrivals = self.arrivals.insert(Listing::default());
                for (name, entry) in names.into_iter().zip(side.look_up(paths).await?) {
                    let listed = entry.transpose().map(|it| (Some(name), it.into()));
                    arrivals.entries.extend(listed);
                }
            }
            fill(&mut self.target, side).await
        };
        join(fill(&mut self.source, &options.source), target).await
    }
}

/// A directory has the same id in all its snapshots.
fn identity_of(dir: &TreeEntry) -> (u64, u64) {
    match &dir.place {
        Place::Local(local) => local.stat.identity,
        _ => (snapshot_of(&dir.attrs).map_or(0, |id| id.0), dir.attrs.id.0),
    }
}
