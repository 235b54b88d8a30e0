//! Pure: reads the policies of directories, and the settings that result from them.

use crate::read::paths::{LookupResult, UserView};
use crate::read::records::{dir_record, header, parent_link};
use crate::schema::keys;
use crate::schema::records::{Entry, decode};
use crate::state::resolve::{self, inherited_policy};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Inode, Policy, Settings};
use dfs_store::KeyspaceRead;

impl UserView<'_> {
    /// Returns the directories from `/` down to a path that set any field, each with its own policy.
    /// Errors as [`lookup`](Self::lookup).
    pub fn policies(&self, path: &DfsPath) -> Result<Vec<(DfsPath, Policy)>> {
        let view = self.view;
        let mut own = Vec::new();
        if let LookupResult::Junction { .. } = self.walk(path, |dir| own.push(dir))? {
            return Err(Reason::WrongShard.at(path));
        }
        let above = parent_link(view)?.map_or(Vec::new(), |link| link.dirs);
        let mut policies: Vec<Policy> = above.iter().map(|step| step.within.policy).collect();
        for dir in own {
            policies.push(dir_record(view, dir)?.policy);
        }
        let paths: Vec<_> = std::iter::successors(Some(path.clone()), DfsPath::parent).collect();
        let all = paths.into_iter().rev().zip(policies);
        Ok(all.filter(|(_, own)| *own != Policy::default()).collect())
    }
}

/// Returns the settings in the deepest directory on a path that this shard has, or else in its
/// root. Ignores intents: the leader only uses the result to prepare a request, which is validated
/// when it is applied.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn settings_at(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<Settings> {
    let link = parent_link(view)?;
    let mut at = header(view)?.root;
    let inherited = inherited_policy(link.as_ref());
    let mut policy = dir_record(view, at)?.policy.or(&inherited);
    let mut names = path.names();
    let mut above = link.iter().flat_map(|link| &link.dirs);
    if above.all(|step| names.next().as_ref() == Some(&step.name)) {
        for name in names {
            let entry = view.get(&keys::entry(at, &name))?;
            let Some(Entry::Dir { inode, .. }) = entry.map(|raw| decode(&raw)).transpose()? else {
                break;
            };
            at = inode;
            policy = dir_record(view, at)?.policy.or(&policy);
        }
    }
    Ok(policy.settings())
}

/// Like [`settings_at`], for a directory that is named by its inode.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn settings_in(view: &dyn KeyspaceRead, dir: Inode) -> Result<Settings> {
    let mut batch = WriteBatch::new(view)?;
    if resolve::is_own(&mut batch, dir)?
        && let Some(dir) = resolve::live_dir(&mut batch, dir)?
    {
        return Ok(dir.policy.settings());
    }
    Ok(resolve::root_dir(&mut batch)?.policy.settings())
}
