//! Finds the snapshot that shows a path as it was at some time.

use crate::api::error::is_gone_or_hidden;
use crate::client::Snapshots;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, WallTime};
use dfs_proto::SnapshotInfo;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};

/// Directories whose snapshots are listed at once.
const CONCURRENT_LISTINGS_MAX: usize = 16;

/// The snapshots that may show one path.
#[derive(Debug)]
pub struct PathHistory {
    path: DfsPath,
    /// Each with its directory, the oldest first.
    snapshots: Vec<(DfsPath, SnapshotInfo)>,
}

/// A path in a snapshot, in which it may not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastPath {
    /// `DIR/.snap/NAME/…`.
    pub path: DfsPath,
    /// `DIR/.snap/NAME`.
    pub root: DfsPath,
    /// Its name and attributes.
    pub snapshot: SnapshotInfo,
}

impl<'a> Snapshots<'a> {
    /// Returns, for each path, its snapshots and those of its ancestors. The path need not exist.
    /// Leaves out temporary snapshots, and the directories that the user may not list.
    ///
    /// # Errors
    /// `usage` for a path in a snapshot; `unavailable` if any of the directories is.
    pub fn histories(self, paths: &'a [DfsPath]) -> BoxFuture<'a, Result<Vec<PathHistory>>> {
        Box::pin(async move {
            if let Some(path) = paths.iter().find(|path| path.is_snapshot_path()) {
                let error = Error::usage("a time cannot be combined with a path in a snapshot");
                return Err(error
                    .at(path)
                    .hint("give the live path, without `.snap/NAME`"));
            }
            let mut dirs = BTreeSet::new();
            for path in paths {
                dirs.extend(with_ancestors(path));
            }
            let list = |dir: DfsPath| async move { (self.list(&dir).await, dir) };
            let mut listings = stream::iter(dirs)
                .map(list)
                .buffered(CONCURRENT_LISTINGS_MAX);
            let mut by_dir = BTreeMap::new();
            while let Some((listing, dir)) = listings.next().await {
                match listing {
                    Err(error) if has_no_snapshots(&error) => {}
                    listing => drop(by_dir.insert(dir, listing?.snapshots)),
                }
            }
            Ok(paths
                .iter()
                .map(|path| PathHistory::new(path, &by_dir))
                .collect())
        })
    }
}

impl PathHistory {
    fn new(path: &DfsPath, by_dir: &BTreeMap<DfsPath, Vec<SnapshotInfo>>) -> PathHistory {
        let mut snapshots = Vec::new();
        for dir in with_ancestors(path) {
            let own = by_dir.get(&dir).into_iter().flatten();
            snapshots.extend(
                own.filter(|it| !it.attrs.temporary)
                    .map(|it| (dir.clone(), it.clone())),
            );
        }
        snapshots.sort_by_key(|(_, snapshot)| snapshot.attrs.created);
        PathHistory {
            path: path.clone(),
            snapshots,
        }
    }

    /// Returns the time of the oldest snapshot, if there is any.
    pub fn oldest(&self) -> Option<WallTime> {
        self.snapshots.first().map(|(_, it)| it.attrs.created)
    }

    /// Returns the path in the newest snapshot that is not later than `time`, if there is one.
    ///
    /// # Errors
    /// `usage` if that path is too long.
    pub fn at(&self, time: WallTime) -> Result<Option<PastPath>> {
        let found = self
            .snapshots
            .iter()
            .rfind(|(_, it)| it.attrs.created <= time);
        let Some((dir, snapshot)) = found else {
            return Ok(None);
        };
        let root = dir.snapshot(&snapshot.name)?;
        Ok(Some(PastPath {
            path: path_in(&root, dir, &self.path)?,
            root,
            snapshot: snapshot.clone(),
        }))
    }
}

/// Returns where the snapshot of `dir` at `root` has a live path.
pub(super) fn path_in(root: &DfsPath, dir: &DfsPath, live: &DfsPath) -> Result<DfsPath> {
    let mut below = live.names().skip(dir.depth());
    below.try_fold(root.clone(), |path, name| path.join(&name))
}

fn with_ancestors(path: &DfsPath) -> impl Iterator<Item = DfsPath> + use<> {
    std::iter::successors(Some(path.clone()), DfsPath::parent)
}

/// Returns whether a listing has failed because the user has no such directory.
fn has_no_snapshots(error: &Error) -> bool {
    is_gone_or_hidden(error)
        || matches!(
            error.reason,
            Some(Reason::NotDir { .. } | Reason::AncestorNotDir { .. })
        )
}
