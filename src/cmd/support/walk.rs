//! Walks a tree depth first, in order, without holding it in memory. Keeps a stack with one page
//! for each directory on the current path. Used by `ls -R`, `tree`, `find`, `chmod -R` and others.
//!
//! A walk is not a point-in-time view: each page is read when the walk reaches it, or up to a few
//! seconds earlier by a [`TreeLister`]. A directory that is removed or replaced before that counts
//! as empty. So does one that the user may not read, after a [`Step::Denied`].

use crate::output::error::{Failure, Outcome, replace_hint, report};
use dfs_client::{Page, TreeLister, lacks_permission};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::DEPTH_MAX;
use dfs_core::types::{DfsPath, Kind, Name};
use dfs_proto::EntryInfo;
use futures::FutureExt;
use futures::future::BoxFuture;

/// Reads pages of a directory. Implemented with the client, and with a model in tests.
pub trait Lister: Send + Sync {
    fn page<'a>(
        &'a mut self,
        path: &'a DfsPath,
        after: Option<&'a Name>,
    ) -> BoxFuture<'a, Result<Page>>;
}

impl Lister for TreeLister {
    fn page<'a>(
        &'a mut self,
        path: &'a DfsPath,
        after: Option<&'a Name>,
    ) -> BoxFuture<'a, Result<Page>> {
        TreeLister::page(self, path, after).boxed()
    }
}

/// An event of a walk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// An entry. If it is a directory, its children come next.
    Entry(Box<Visit>),
    /// The innermost open directory has no more entries.
    Leave,
    /// The user may not list the innermost open directory, or the rest of it; or one of its
    /// entries is too deep for a path.
    Denied(Box<Error>),
}

/// Reports the directories that a walk may not read.
pub struct Denials {
    json: bool,
    has_any: bool,
}

impl Denials {
    pub fn new(json: bool) -> Denials {
        let has_any = false;
        Denials { json, has_any }
    }

    pub fn report(&mut self, error: &Error) {
        self.has_any = true;
        report(error, self.json);
    }

    /// Returns the result of the command: `partial` if anything was reported.
    pub fn finish(self) -> Outcome {
        match self.has_any {
            true => Err(Failure::Reported(Code::Partial)),
            false => Ok(()),
        }
    }
}

/// An entry that the walk visits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Visit {
    pub path: DfsPath,
    pub name: Name,
    pub info: EntryInfo,
    /// 1 for the direct children of the walk's root.
    pub depth: usize,
    /// This is the last entry of its directory.
    pub last: bool,
}

struct Level {
    path: DfsPath,
    after: Option<Name>,
    /// Entries that were read and not yet returned, in reverse order.
    buffered: Vec<(Name, EntryInfo)>,
    /// More entries follow those in `buffered`.
    more: bool,
}

/// A depth-first walk. Call [`next`](Walk::next) until it returns `None`.
pub struct Walk<L> {
    lister: L,
    stack: Vec<Level>,
    /// Directories at this depth are returned but not entered.
    depth_max: usize,
    /// The directory that was returned last, which the next step enters.
    pending: Option<DfsPath>,
}

impl<L: Lister> Walk<L> {
    /// Creates a walk of the tree below `root`. A `depth_max` of `None` means no depth limit.
    pub fn new(lister: L, root: DfsPath, depth_max: Option<usize>) -> Self {
        Walk {
            lister,
            stack: Vec::new(),
            depth_max: depth_max.unwrap_or(DEPTH_MAX),
            pending: Some(root),
        }
    }

    /// Returns the next step, or `None` when the walk is complete.
    ///
    /// # Errors
    /// The errors of the listing. A directory below the root that no longer exists, or that the
    /// user may not read, is not an error.
    pub async fn next(&mut self) -> Result<Option<Step>> {
        if let Some(path) = self.pending.take() {
            let enter = self.stack.len() < self.depth_max;
            self.stack.push(Level {
                path,
                after: None,
                buffered: Vec::new(),
                more: enter,
            });
        }
        if let Some(denied) = self.fill().await? {
            return Ok(Some(Step::Denied(Box::new(denied))));
        }
        let depth = self.stack.len();
        let Some(level) = self.stack.last_mut() else {
            return Ok(None);
        };
        let Some((name, info)) = level.buffered.pop() else {
            self.stack.pop();
            return Ok((!self.stack.is_empty()).then_some(Step::Leave));
        };
        let path = match level.path.join(&name) {
            Ok(path) => path,
            Err(error) => {
                let error = replace_hint(error, "move a directory above it closer to /");
                return Ok(Some(Step::Denied(Box::new(error))));
            }
        };
        let last = level.buffered.is_empty() && !level.more;
        if info.kind() == Kind::Dir {
            self.pending = Some(path.clone());
        }
        Ok(Some(Step::Entry(Box::new(Visit {
            path,
            name,
            info,
            depth,
            last,
        }))))
    }

    /// Reads the next page if the buffer of the current directory is empty. Returns the error if
    /// the user may not.
    async fn fill(&mut self) -> Result<Option<Error>> {
        let below_root = self.stack.len() > 1;
        let Some(level) = self.stack.last_mut() else {
            return Ok(None);
        };
        while level.buffered.is_empty() && level.more {
            let page = match self.lister.page(&level.path, level.after.as_ref()).await {
                Err(e) if below_root && is_gone(&e) => {
                    level.more = false;
                    return Ok(None);
                }
                Err(e) if below_root && lacks_permission(&e) => {
                    level.more = false;
                    return Ok(Some(e));
                }
                page => page?,
            };
            // Treat an empty page as the last one; otherwise it would be requested forever.
            level.more = page.more && !page.entries.is_empty();
            level.after = page.last_name().cloned();
            level.buffered = page.entries;
            level.buffered.reverse();
        }
        Ok(None)
    }
}

/// Returns whether a directory was removed, or replaced by a file or a link.
fn is_gone(error: &Error) -> bool {
    error.code == Code::NotFound
        || matches!(
            error.reason,
            Some(Reason::NotDir { .. } | Reason::AncestorNotDir { .. })
        )
}

#[cfg(test)]
mod tests;
