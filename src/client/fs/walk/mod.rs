//! Walks a remote tree depth first. Holds one page for each directory on the current path, and a
//! bounded number of pages that `prefetch` reads ahead.
//!
//! A walk is not a point-in-time view: each page is an ordinary listing.

mod options;
mod prefetch;
#[cfg(test)]
mod tests;

pub use options::{SortEntries, WalkOptions};

use crate::api::error::lacks_permission;
use crate::api::report::Page;
use crate::client::Fs;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, Kind, Name, SnapshotId};
use dfs_proto::EntryInfo;
use prefetch::Prefetcher;
use std::collections::VecDeque;

/// A walk of the tree below a directory. Created by [`Fs::walk`]. Dropping it cancels its
/// requests.
pub struct TreeWalk {
    options: WalkOptions,
    prefetcher: Prefetcher,
    current: OpenDir,
    /// The directories from the root down to the parent of `current`.
    ancestors: Vec<OpenDir>,
    /// The directory that the next step enters.
    entering: Option<OpenDir>,
    /// The root and the snapshot of its first page, if it is in one.
    snapshot: Option<(DfsPath, SnapshotId)>,
}

/// An event of a [`TreeWalk`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalkStep {
    /// A page of the current directory has arrived; see [`TreeWalk::page`]. Its entries follow.
    Page,
    /// An entry. The next step enters it if it is a directory, unless [`TreeWalk::prune`] is called.
    Entry(Box<WalkEntry>),
    /// This directory below the root has no more entries.
    Leave(DfsPath),
    /// The rest of the current directory cannot be listed, or one entry is too deep to have a path.
    /// The walk can continue.
    Failed(Box<Error>),
}

/// An entry that a [`TreeWalk`] visits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalkEntry {
    /// The absolute path.
    pub path: DfsPath,
    /// The last name of `path`.
    pub name: Name,
    /// What the listing shows.
    pub info: EntryInfo,
    /// 1 for the entries of the root.
    pub depth: usize,
    /// No entry and no page of its directory follows.
    pub is_last: bool,
}

/// A directory on the current path.
struct OpenDir {
    path: DfsPath,
    /// The names that led here from the root, each followed by a slash.
    relative: String,
    /// The entries that were listed and not yet visited.
    page: VecDeque<(Name, EntryInfo)>,
    /// The last name that was listed.
    after: Option<Name>,
    /// False once the listing has ended or failed.
    has_more: bool,
}

impl Fs<'_> {
    /// Starts a walk of everything below the directory `root`. Follows no links, and sends no
    /// request before the first step.
    pub fn walk(self, root: &DfsPath, options: WalkOptions) -> TreeWalk {
        TreeWalk {
            prefetcher: Prefetcher::new(self.client, root, options.clone()),
            options,
            current: OpenDir::new(root.clone(), String::new()),
            ancestors: Vec::new(),
            entering: None,
            snapshot: None,
        }
    }
}

impl TreeWalk {
    /// Returns the next step, or `None` at the end. Every error is a [`WalkStep::Failed`].
    pub async fn next(&mut self) -> Option<WalkStep> {
        let step = self.advance().await;
        step.unwrap_or_else(|error| Some(WalkStep::Failed(error.into())))
    }

    /// Like [`next`](Self::next), but a subdirectory that was removed or replaced counts as empty,
    /// and only one that the user may not read is a [`WalkStep::Failed`].
    ///
    /// # Errors
    /// Any other error of a listing, and every error of the root's listing.
    pub async fn try_next(&mut self) -> Result<Option<WalkStep>> {
        let step = self.advance().await;
        step.or_else(|error| self.skip_unreadable(error))
    }

    /// Returns the path of the current directory.
    pub fn dir(&self) -> &DfsPath {
        &self.current.path
    }

    /// Returns the entries of the current page that are still to be visited. The caller may remove
    /// some, to prune them.
    pub fn page(&mut self) -> &mut VecDeque<(Name, EntryInfo)> {
        &mut self.current.page
    }

    /// Skips the directory that the last step returned. No [`WalkStep::Leave`] follows for it.
    pub fn prune(&mut self) {
        self.entering = None;
    }

    /// Skips the names up to `after` in the directory that the last step returned, or before the
    /// first step in the root.
    pub(crate) fn start_after(&mut self, after: Option<Name>) {
        self.entering.as_mut().unwrap_or(&mut self.current).after = after;
    }

    /// Has the next step enter `path` in the place of the entry `name`, for example to follow a link.
    pub(crate) fn enter(&mut self, name: &Name, path: DfsPath) {
        let relative = format!("{}{name}/", self.current.relative);
        self.entering = Some(OpenDir::new(path, relative));
    }

    /// Returns whether the options exclude such an entry of the current directory.
    pub(crate) fn is_excluded(&self, name: &Name, kind: Kind) -> bool {
        if self.options.excludes.is_empty() {
            return false;
        }
        let relative = format!("{}{name}", self.current.relative);
        self.options.excludes.matches(&relative, kind == Kind::Dir)
    }

    /// Takes one step. An error ends the listing of the current directory.
    async fn advance(&mut self) -> Result<Option<WalkStep>> {
        if let Some(dir) = self.entering.take() {
            let parent = std::mem::replace(&mut self.current, dir);
            self.ancestors.push(parent);
        }
        if let Some((name, info)) = self.current.page.pop_front() {
            return Ok(Some(self.visit(name, info)));
        }
        if !self.current.has_more || !self.options.lists_depth(self.ancestors.len()) {
            return Ok(self.leave());
        }
        self.current.page = self.read_page().await?.entries.into();
        Ok(Some(WalkStep::Page))
    }

    /// Reads the next page of the current directory, without its excluded entries. A caller that
    /// schedules the subdirectories itself uses this instead of the steps.
    pub(crate) async fn read_page(&mut self) -> Result<Page> {
        let dir = &self.current;
        let page = self.prefetcher.page(&dir.path, dir.after.as_ref()).await;
        let page = page.and_then(|page| self.ensure_same_snapshot(page));
        let dir = &mut self.current;
        dir.has_more = page.as_ref().is_ok_and(|page| page.more);
        let mut page = page?;
        dir.after = page.last_name().cloned();
        page.entries
            .retain(|(name, info)| !self.is_excluded(name, info.kind()));
        Ok(page)
    }

    /// Fails if the snapshot of the root was removed, and another has taken its name.
    fn ensure_same_snapshot(&mut self, page: Page) -> Result<Page> {
        let dir = &self.current.path;
        match &self.snapshot {
            None if self.ancestors.is_empty() => {
                self.snapshot = page.snapshot().map(|id| (dir.clone(), id));
            }
            Some((root, id)) if page.snapshot() != Some(*id) && dir.is_at_or_below(root) => {
                return Err(Reason::NoSuchSnapshot.at(dir));
            }
            _ => {}
        }
        Ok(page)
    }

    fn visit(&mut self, name: Name, info: EntryInfo) -> WalkStep {
        let path = match self.current.path.join(&name) {
            Ok(path) => path,
            Err(mut error) => {
                error.hint = Some("move a directory above it closer to /".into());
                return WalkStep::Failed(error.into());
            }
        };
        if info.kind() == Kind::Dir {
            self.enter(&name, path.clone());
        }
        WalkStep::Entry(Box::new(WalkEntry {
            path,
            name,
            info,
            depth: self.ancestors.len() + 1,
            is_last: self.current.page.is_empty() && !self.current.has_more,
        }))
    }

    /// Returns to the parent of the current directory; `None` at the root.
    fn leave(&mut self) -> Option<WalkStep> {
        let parent = self.ancestors.pop()?;
        let left = std::mem::replace(&mut self.current, parent);
        Some(WalkStep::Leave(left.path))
    }

    /// Handles a failed listing as [`try_next`](Self::try_next) describes.
    fn skip_unreadable(&mut self, error: Error) -> Result<Option<WalkStep>> {
        let is_below_root = !self.ancestors.is_empty();
        if is_below_root && is_gone(&error) {
            Ok(self.leave())
        } else if is_below_root && lacks_permission(&error) {
            Ok(Some(WalkStep::Failed(error.into())))
        } else {
            Err(error)
        }
    }
}

impl OpenDir {
    fn new(path: DfsPath, relative: String) -> OpenDir {
        OpenDir {
            path,
            relative,
            page: VecDeque::new(),
            after: None,
            has_more: true,
        }
    }
}

/// Returns whether a directory was removed, or replaced by a file or a link. The rest of a removed
/// snapshot must not count as empty.
pub(crate) fn is_gone(error: &Error) -> bool {
    (error.code == Code::NotFound && !error.is(Reason::NoSuchSnapshot))
        || matches!(
            error.reason,
            Some(Reason::NotDir { .. } | Reason::AncestorNotDir { .. })
        )
}
