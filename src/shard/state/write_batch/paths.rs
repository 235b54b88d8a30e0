//! Pure: caches the shard's own path and the directory paths that a write batch has resolved.

use crate::schema::keys;
use crate::schema::records::{ParentLink, decode};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::cached::{CachedLink, ResolvedDir};
use crate::state::write_batch::meter::ITEM_COST;
use dfs_core::error::Result;
use std::cell::Cell;
use std::sync::Arc;

impl WriteBatch<'_> {
    /// Returns where the shard is attached; `None` for the shard of `/`. A budget pays for its size once.
    pub(crate) fn parent_link(&self) -> Result<Option<ParentLink>> {
        let cached = self.cached_link()?;
        let meter = &self.meter;
        let is_paid = meter.is_paused || cached.charged_to.replace(meter.budget) == meter.budget;
        let steps = cached.link.as_ref().map_or(0, |link| link.dirs.len());
        meter.charge(ITEM_COST * steps as u64);
        meter.charge_read(if is_paid { 0 } else { cached.bytes })?;
        Ok(cached.link.clone())
    }

    fn cached_link(&self) -> Result<&CachedLink> {
        if let Some(cached) = self.link.get() {
            return Ok(cached);
        }
        let key = keys::parent_link();
        let raw = match self.staged.get(&key) {
            Some(staged) => staged.clone(),
            None => self.view.get(&key)?,
        };
        let read = CachedLink {
            link: raw.as_deref().map(decode).transpose()?,
            bytes: raw.map_or(0, |raw| raw.len()),
            charged_to: Cell::new(0),
        };
        Ok(self.link.get_or_init(|| read))
    }

    /// Records that the shard's path has changed or that it was removed.
    pub(crate) fn set_reattached(&mut self) {
        self.prefix = None;
        self.reattached = true;
        self.clear_path_cache();
    }

    /// Returns whether a command of the batch has changed the shard's path.
    pub fn is_reattached(&self) -> bool {
        self.reattached
    }

    /// Returns the path of the shard's root; empty for `/`.
    pub(crate) fn prefix(&mut self) -> Result<Arc<str>> {
        if let Some(known) = &self.prefix {
            return Ok(Arc::clone(known));
        }
        let link = self.parent_link()?;
        let prefix: Arc<str> = link.map_or(String::new(), |link| link.prefix()).into();
        self.prefix = Some(Arc::clone(&prefix));
        Ok(prefix)
    }

    /// Returns the directory at an absolute path, if it is cached.
    pub(crate) fn cached_path(&self, path: &str) -> Option<Arc<ResolvedDir>> {
        self.paths.get(path).cloned()
    }

    /// Caches the directory at an absolute path.
    pub(crate) fn cache_path(&mut self, path: &str, dir: &Arc<ResolvedDir>) {
        self.paths.insert(path.into(), Arc::clone(dir));
    }

    /// Clears the path cache. Must be called when a directory is removed or moved, or its owner, mode
    /// or policy changes.
    pub(crate) fn clear_path_cache(&mut self) {
        self.changed_dirs = true;
        self.paths.clear();
    }
}
