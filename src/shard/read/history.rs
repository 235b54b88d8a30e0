//! Pure: resolves the paths of history, which also lead through hidden directories.

use crate::read::paths::{Found, LookupResult, UserView, enter};
use crate::read::records::dir_record;
use crate::read::walks::Walk;
use crate::schema::records::{DirRecord, Entry};
use crate::schema::versioning::hidden_dir;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Inode};
use dfs_store::KeyspaceRead;
use std::rc::Rc;

impl UserView<'_> {
    /// Like [`walk`](Self::walk), but goes on through hidden directories, as far as they lead. With
    /// `wants_dir`, it also prefers a hidden directory at the path itself to a file.
    pub(crate) fn walk_history(&self, path: &DfsPath, wants_dir: bool) -> Result<(Walk, Found)> {
        let (mut walk, mut found) = self.walk(path)?;
        let is_dir = matches!(
            found,
            Ok(LookupResult::Dir { .. } | LookupResult::Junction { .. })
        );
        if is_dir || walk.ancestors.custodian.is_none() {
            return Ok((walk, found));
        }
        let last = path.depth();
        for name in path.names().skip(walk.ancestors.count - 1) {
            let is_last = walk.ancestors.count == last;
            if is_last && !wants_dir {
                break;
            }
            let Some(Entry::Dir { inode, .. }) = hidden_dir(self.view, walk.reached, &name)? else {
                break;
            };
            if is_last {
                let record = dir_record(self.view, inode)?;
                return Ok((walk, Ok(LookupResult::Dir { inode, record })));
            }
            enter(self.view, Rc::make_mut(&mut walk.ancestors), inode)?;
            walk.reached = inode;
            walk.parent = (walk.ancestors.count == last).then_some(inode);
            found = Err(Reason::NoSuchEntry);
        }
        Ok((walk, found))
    }
}

/// Returns whether the directory with this record is hidden.
pub(super) fn is_hidden(view: &dyn KeyspaceRead, inode: Inode, record: &DirRecord) -> Result<bool> {
    match &record.name {
        Some(name) if record.parent != inode => {
            Ok(hidden_dir(view, record.parent, name)?.is_some())
        }
        _ => Ok(false),
    }
}
