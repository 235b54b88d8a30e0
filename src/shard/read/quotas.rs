//! Pure: reads the quotas on a path, and lists those below it.

use crate::quotas::DirUsage;
use crate::read::decisions::path_in;
use crate::read::metered::Metered;
use crate::read::paths::{LookupResult, UserView};
use crate::state::resolve;
use crate::state::write_batch::WriteBatch;
use dfs_access::{Action, Subject};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Inode};

/// Directories that one page looks at. With the longest paths, the page has 1 MiB.
const SCANNED_DIRS_MAX: usize = 256;

impl UserView<'_> {
    /// Returns the quotas of the directories on a path that the user may search, the nearest first.
    /// Errors as [`lookup`](Self::lookup).
    pub fn quotas(&self, path: &DfsPath) -> Result<Vec<DirUsage>> {
        let inode = match self.lookup(path)? {
            LookupResult::Dir { inode, .. } => inode,
            LookupResult::File { parent, .. } => parent,
            LookupResult::Junction { .. } => return Err(Reason::WrongShard.at(path)),
        };
        let batch = &mut WriteBatch::new(self.view)?;
        let dir = resolve::live_dir(batch, inode)?.ok_or_else(|| Reason::NoSuchEntry.at(path))?;
        if dir.depth == path.depth() {
            let any_name = path_in(path.as_str(), "*");
            let verdict = self
                .at(&any_name, &dir.ancestors)
                .verdict(Action::Lookup, Subject::Name)?;
            verdict.result().map_err(|why| why.at(path))?;
        }
        dir.quotas
            .iter()
            .rev()
            .map(|quota| DirUsage::read(batch, &dir, quota))
            .collect()
    }

    /// Returns a page of the quotas of this shard's directories that the user would list with `top`,
    /// recursively, and where the next page starts.
    ///
    /// # Errors
    /// Those of a listing of `top`.
    pub fn quotas_below(
        &self,
        top: &DfsPath,
        from: Option<Inode>,
    ) -> Result<(Vec<DirUsage>, Option<Inode>)> {
        self.readable_dir(top)?;
        let metered = Metered::new(self.view);
        let batch = &mut WriteBatch::new(&metered)?;
        let has_root = from.is_none() && batch.header().names.is_none();
        let root = has_root.then_some(batch.header().root);
        let indexed = batch.indexed_dirs(from.unwrap_or(Inode(0)), SCANNED_DIRS_MAX + 1)?;
        let mut found = Vec::new();
        for (scanned, inode) in root.into_iter().chain(indexed).enumerate() {
            if scanned == SCANNED_DIRS_MAX || metered.is_spent() || self.is_spent() {
                return Ok((found, Some(inode)));
            }
            let Some(dir) = resolve::live_dir(batch, inode)? else {
                continue;
            };
            if let Some(quota) = dir.quotas.last().filter(|quota| quota.inode == inode) {
                let usage = DirUsage::read(batch, &dir, quota)?;
                if self.may_list_from(top, &usage.path, &dir.ancestors)? {
                    found.push(usage);
                }
            }
        }
        Ok((found, None))
    }
}
