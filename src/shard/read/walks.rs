//! Pure: the walk of a read along a path, and a cache from which later reads continue it.

use dfs_access::Ancestors;
use dfs_core::types::{DfsPath, Inode};
use std::cell::RefCell;
use std::rc::Rc;

/// The nearest ancestors of a path that are cached. Each costs a copy of its [`Ancestors`].
const CACHED_LEVELS: usize = 2;

/// What a walk has passed.
#[derive(Clone)]
pub(crate) struct Walk {
    pub ancestors: Rc<Ancestors>,
    /// The directory for the path's last name; `None`: it is missing, or the path is the shard's root.
    pub parent: Option<Inode>,
    /// The last directory that it has entered, or the shard's root.
    pub reached: Inode,
    pub has_intents: bool,
    /// It has passed an intent on a name that the user may not look up.
    pub is_locked: bool,
}

/// The latest walks in one state of a shard, each with the path of its directory up to the final `/`.
/// Nothing in it depends on the user, so a view can offer it to all reads as its `KeyspaceRead::cache`.
#[derive(Default)]
pub struct WalkCache(RefCell<[Option<(String, Walk)>; CACHED_LEVELS]>);

impl WalkCache {
    /// Returns a walk that has entered an ancestor of a path, and that ancestor.
    pub(super) fn nearest(&self, path: &DfsPath) -> Option<(Walk, Inode)> {
        let path = path.as_str();
        let levels = self.0.borrow();
        let is_above = |dir: &str| path.len() > dir.len() && path.starts_with(dir);
        let above = levels.iter().flatten().filter(|(dir, _)| is_above(dir));
        let (_, walk) = above.max_by_key(|(dir, _)| dir.len())?;
        Some((walk.clone(), walk.parent?))
    }

    /// Takes note of a walk that has entered the ancestor of a path `level` directories above its parent.
    pub(super) fn note(&self, path: &DfsPath, level: usize, walk: &Walk) {
        let path = path.as_str();
        // Another user may have to wait for that intent.
        if !walk.is_locked
            && let Some(slot) = self.0.borrow_mut().get_mut(level)
            && let Some((end, _)) = path.rmatch_indices('/').nth(level)
        {
            *slot = Some((path[..=end].to_owned(), walk.clone()));
        }
    }
}
