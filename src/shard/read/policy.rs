//! Pure: reads the policies of directories, and the settings that result from them.

use crate::read::paths::{LookupResult, UserView};
use crate::read::records::{dir_record, header, parent_link};
use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry, decode};
use crate::schema::reject::corrupt_record;
use crate::state::resolve::{self, inherited_policy};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Inode, Policy, Redundancy, Settings};
use dfs_store::KeyspaceRead;

impl UserView<'_> {
    /// Returns the directories from `/` down to a path that set any field, each with its own policy.
    /// Errors as [`lookup`](Self::lookup).
    pub fn policies(&self, path: &DfsPath) -> Result<Vec<(DfsPath, Policy)>> {
        let view = self.view;
        let (mut dir, depth) = match self.lookup(path)? {
            LookupResult::Dir { inode, .. } => (inode, path.depth()),
            LookupResult::File { parent, .. } => (parent, path.depth() - 1),
            LookupResult::Junction { .. } => return Err(Reason::WrongShard.at(path)),
        };
        let above = parent_link(view)?.map_or(Vec::new(), |link| link.dirs);
        let mut policies: Vec<Policy> = above
            .iter()
            .map(|step| step.within.settings.policy)
            .collect();
        for _ in above.len()..=depth {
            let record = dir_record(view, dir)?;
            policies.push(record.settings.policy);
            dir = record.parent;
        }
        policies[above.len()..].reverse();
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
    let mut policy = dir_record(view, at)?.settings.policy.or(&inherited);
    let mut names = path.names();
    let mut above = link.iter().flat_map(|link| &link.dirs);
    if above.all(|step| names.next().as_ref() == Some(&step.name)) {
        for name in names {
            let entry = view.get(&keys::entry(at, &name))?;
            let Some(Entry::Dir { inode, .. }) = entry.map(|raw| decode(&raw)).transpose()? else {
                break;
            };
            at = inode;
            policy = dir_record(view, at)?.settings.policy.or(&policy);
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
        && let Ok(steps) = resolve::history_steps_to(&mut batch, dir)?
    {
        return Ok(resolve::walk_down(&mut batch, steps)?.policy.settings());
    }
    Ok(resolve::root_dir(&mut batch)?.policy.settings())
}

/// Scans up to `limit` directories from inode `from` on. Returns the distinct redundancies that
/// their own policies name, and where to resume. The scan includes the trash and the other shards of
/// the keyspace, so replicas may differ.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn policy_redundancies(
    view: &dyn KeyspaceRead,
    from: Inode,
    limit: usize,
) -> Result<(Vec<Redundancy>, Option<Inode>)> {
    let mut named = Vec::new();
    let mut next = None;
    let mut scanned = 0;
    let end = keys::after(&keys::table(keys::DIRS));
    view.scan(&keys::dir(from), end.as_deref(), &mut |key, row| {
        if scanned == limit {
            let number = key
                .last_chunk::<8>()
                .ok_or_else(|| corrupt_record("a directory has too short a key"))?;
            next = Some(Inode(u64::from_be_bytes(*number)));
            return Ok(false);
        }
        scanned += 1;
        named.extend(decode::<DirRecord>(row)?.settings.policy.redundancy);
        Ok(true)
    })?;
    named.sort_unstable();
    named.dedup();
    Ok((named, next))
}
