//! Compares two remote trees by merging their listings, depth first and in name order.
//!
//! The walk keeps its future on a stack: steps that are known, and listings that are still to be
//! read. When it reaches a listing, it reads a page of each of the next few listings concurrently,
//! and puts the resulting steps in their places. A `TreeWalk` of each side could not read ahead,
//! because only the merge tells which directories to enter.

use crate::api::options::ListOptions;
use crate::fs::list::Pages;
use crate::snapshot::diff::compare::{is_dir, is_same_version, is_unchanged};
use crate::snapshot::diff::tree::{CONCURRENT_READS_MAX, RemoteTree, is_absent, is_fatal};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::PAGE_ENTRIES_MAX;
use dfs_core::types::{DfsPath, Kind, Name, SnapshotId};
use dfs_proto::{EntryInfo, snapshot_of};
use futures::future::{BoxFuture, join, join_all};
use std::collections::VecDeque;

/// Entries that the walk holds for reading ahead, at about 500 bytes each. Beyond that, it holds one
/// page of each side for each level of the tree.
const READ_AHEAD_ENTRIES_MAX: usize = 8 * PAGE_ENTRIES_MAX;

/// A name under which the two trees may differ. If both have it, it is a directory in both or in
/// neither: a change between the two is a removal, followed by a creation. Neither side is bare.
pub(crate) struct EntryDiff {
    /// The relative path.
    pub(crate) path: DfsPath,
    pub(crate) old: Option<EntryInfo>,
    pub(crate) new: Option<EntryInfo>,
    /// Both are the same version of one file, so at most their attributes differ.
    pub(crate) is_same_version: bool,
}

/// What a [`DiffWalk`] yields.
pub(crate) enum DiffStep {
    /// A directory is followed by the steps below it, and then by its `Leave`.
    Entry(Box<EntryDiff>),
    Leave(DfsPath),
    /// A directory cannot be listed. Nothing more is yielded of its entries, on either side.
    Failed(Box<Error>),
}

/// The comparison of an old tree with a new one.
pub(crate) struct DiffWalk {
    old: RemoteTree,
    new: RemoteTree,
    /// Ids and validators are comparable. Otherwise the walk yields every entry.
    is_one_cluster: bool,
    /// The next one last.
    slots: Vec<Slot>,
    /// The entries other than directories that were skipped because they are equal.
    pub(crate) unchanged_files: u64,
}

enum Slot {
    Step(DiffStep),
    Listing(Box<DirPair>),
}

/// The part of a directory that is still to be merged.
struct DirPair {
    path: DfsPath,
    old: SideListing,
    new: SideListing,
}

/// The rest of a directory's entries in one tree.
#[derive(Default)]
struct SideListing {
    /// `None`: `entries` are the last.
    pages: Option<Pages>,
    entries: VecDeque<(Name, EntryInfo)>,
    /// An upper estimate of the entries of a page.
    page_entries: usize,
    /// The snapshot that the directory is in.
    snapshot: Option<SnapshotId>,
}

impl EntryDiff {
    /// Returns the new entry, or else the old one.
    pub(crate) fn info(&self) -> &EntryInfo {
        let info = self.new.as_ref().or(self.old.as_ref());
        info.expect("one of the trees has the entry")
    }
}

impl DiffWalk {
    /// Starts a comparison. If `old` is `None` or does not exist, all of `new` counts as created.
    ///
    /// # Errors
    /// `not_found` if `new` or a snapshot does not exist; `conflict` if either is not a directory.
    pub(crate) async fn start(old: Option<&RemoteTree>, new: &RemoteTree) -> Result<DiffWalk> {
        let top = DfsPath::root();
        let new_root = new.stat_dir(&top).await?;
        let old_root = match old {
            Some(old) => old.find_root().await?,
            None => None,
        };
        let old = old.unwrap_or(new);
        let mut walk = DiffWalk {
            is_one_cluster: old.shares_cluster_with(new),
            old: old.clone(),
            new: new.clone(),
            slots: Vec::new(),
            unchanged_files: 0,
        };
        let mut slots = Vec::new();
        if !walk.skips(old_root.as_ref(), Some(&new_root)) {
            walk.add_entry(top, old_root, Some(new_root), &mut slots)?;
        }
        walk.slots.extend(slots.into_iter().rev());
        Ok(walk)
    }

    /// Returns the next `count` steps, or fewer at the end.
    ///
    /// # Errors
    /// Only those that end the walk: an unavailable cluster, or a snapshot that was removed.
    pub(crate) fn next_steps(&mut self, count: usize) -> BoxFuture<'_, Result<Vec<DiffStep>>> {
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

    /// Reads a page of the next listings, and replaces each with what follows from that page.
    async fn read_listings(&mut self) -> Result<()> {
        let start = self.read_ahead_start();
        let mut ahead = self.slots.split_off(start);
        let mut reads = Vec::new();
        for slot in &mut ahead {
            if let Slot::Listing(pair) = slot {
                let old = pair.old.fill(&self.old, &pair.path);
                reads.push(join(old, pair.new.fill(&self.new, &pair.path)));
            }
        }
        let mut results = join_all(reads).await.into_iter();
        for slot in ahead {
            let Slot::Listing(pair) = slot else {
                self.slots.push(slot);
                continue;
            };
            let (old, new) = results.next().expect("each listing was read");
            match old.and(new).and_then(|()| self.merge(pair)) {
                Ok(slots) => self.slots.extend(slots.into_iter().rev()),
                Err(error) if is_fatal(&error) => return Err(error),
                Err(error) => self
                    .slots
                    .push(Slot::Step(DiffStep::Failed(Box::new(error)))),
            }
        }
        Ok(())
    }

    /// Returns the index of the farthest listing to read now. The nearest one is always read.
    fn read_ahead_start(&self) -> usize {
        let mut held: usize = self.slots.iter().map(Slot::held_entries).sum();
        let mut start = self.slots.len() - 1;
        let mut listings = 0;
        for (index, slot) in self.slots.iter().enumerate().rev() {
            if let Slot::Listing(pair) = slot {
                held += pair.old.page_entries + pair.new.page_entries;
                listings += 1;
                if held > READ_AHEAD_ENTRIES_MAX || listings > CONCURRENT_READS_MAX {
                    break;
                }
                start = index;
            }
        }
        start
    }

    /// Merges the names that both listings cover so far. Returns the resulting slots in order.
    fn merge(&mut self, mut pair: Box<DirPair>) -> Result<Vec<Slot>> {
        let mut slots = Vec::new();
        while !pair.old.needs_page() && !pair.new.needs_page() {
            let fronts = pair
                .old
                .entries
                .front()
                .into_iter()
                .chain(pair.new.entries.front());
            let Some(name) = fronts.map(|(name, _)| name).min().cloned() else {
                return Ok(slots);
            };
            let mut old = pair.old.take(&name);
            let new = pair.new.take(&name);
            if self.skips(old.as_ref(), new.as_ref()) {
                continue;
            }
            let path = pair.path.join(&name)?;
            let both = old.as_ref().zip(new.as_ref());
            if both.is_some_and(|(old, new)| is_dir(old) != is_dir(new)) {
                self.add_entry(path.clone(), old.take(), None, &mut slots)?;
            }
            self.add_entry(path, old, new, &mut slots)?;
        }
        slots.push(Slot::Listing(pair));
        Ok(slots)
    }

    /// Returns whether the entries are equal, and counts them if so.
    fn skips(&mut self, old: Option<&EntryInfo>, new: Option<&EntryInfo>) -> bool {
        let is_equal = old
            .zip(new)
            .is_some_and(|(old, new)| is_unchanged(old, new));
        if !self.is_one_cluster || !is_equal {
            return false;
        }
        self.unchanged_files += match new {
            Some(EntryInfo::Dir(dir)) => dir.stats.entries.saturating_sub(dir.stats.dirs),
            _ => 1,
        };
        true
    }

    fn add_entry(
        &self,
        path: DfsPath,
        old: Option<EntryInfo>,
        new: Option<EntryInfo>,
        slots: &mut Vec<Slot>,
    ) -> Result<()> {
        let is_same_version = match (&old, &new) {
            (Some(EntryInfo::File(old)), Some(EntryInfo::File(new))) => {
                self.is_one_cluster && is_same_version(old, new)
            }
            _ => false,
        };
        let entry = Box::new(EntryDiff {
            path,
            old,
            new,
            is_same_version,
        });
        if !is_dir(entry.info()) {
            slots.push(Slot::Step(DiffStep::Entry(entry)));
            return Ok(());
        }
        let pair = DirPair {
            path: entry.path.clone(),
            old: SideListing::new(&self.old, &entry.path, entry.old.as_ref())?,
            new: SideListing::new(&self.new, &entry.path, entry.new.as_ref())?,
        };
        let leave = DiffStep::Leave(entry.path.clone());
        slots.push(Slot::Step(DiffStep::Entry(entry)));
        slots.push(Slot::Listing(Box::new(pair)));
        slots.push(Slot::Step(leave));
        Ok(())
    }
}

impl Slot {
    fn held_entries(&self) -> usize {
        match self {
            Slot::Step(_) => 1,
            Slot::Listing(pair) => pair.old.entries.len() + pair.new.entries.len(),
        }
    }
}

impl SideListing {
    fn new(tree: &RemoteTree, path: &DfsPath, info: Option<&EntryInfo>) -> Result<SideListing> {
        let Some(EntryInfo::Dir(dir)) = info else {
            return Ok(SideListing::default());
        };
        let options = ListOptions {
            attrs: true,
            ..ListOptions::default()
        };
        Ok(SideListing {
            pages: Some(tree.client.fs().list(&tree.path(path)?, options)),
            entries: VecDeque::new(),
            page_entries: dir.stats.entries.min(PAGE_ENTRIES_MAX as u64) as usize,
            snapshot: snapshot_of(&dir.attrs),
        })
    }

    fn needs_page(&self) -> bool {
        self.entries.is_empty() && self.pages.is_some()
    }

    /// Removes the next entry if it has this name.
    fn take(&mut self, name: &Name) -> Option<EntryInfo> {
        self.entries.front().filter(|(next, _)| next == name)?;
        self.entries.pop_front().map(|(_, info)| info)
    }

    /// Reads the next page of the directory `path`, unless most of a page is left. So both sides
    /// read together, even if their pages end at different names.
    async fn fill(&mut self, tree: &RemoteTree, path: &DfsPath) -> Result<()> {
        let is_low = self.entries.len() < PAGE_ENTRIES_MAX / 2;
        let Some(mut pages) = self.pages.take_if(|_| is_low) else {
            return Ok(());
        };
        let page = match pages.next_page().await {
            // A live directory that was removed meanwhile counts as empty.
            Err(error) if self.snapshot.is_none() && is_absent(&error) => None,
            page => page?,
        };
        let Some(page) = page else {
            return Ok(());
        };
        if page.snapshot() != self.snapshot {
            // The snapshot was removed, and another has its name now.
            return Err(Reason::NoSuchSnapshot.at(&tree.root));
        }
        self.pages = page.more.then_some(pages);
        for (name, mut info) in page.entries {
            if info.attrs().is_none() {
                // This is a junction whose shard did not respond to the listing's own attempt.
                info = Box::pin(tree.stat_dir(&path.join(&name)?)).await?;
            }
            if info.kind() != Kind::DeleteMarker {
                self.entries.push_back((name, info));
            }
        }
        Ok(())
    }
}
