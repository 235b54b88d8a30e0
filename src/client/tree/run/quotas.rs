//! Checks before a rollback or a mirror that its result fits in the quotas of the target. So what a
//! quota rejects during the run needs only the room that the removals free.

use crate::tree::remote::RemoteTree;
use crate::tree::run::copier::Base;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, Quota, QuotaHolder, Uid, Usage};
use dfs_proto::EntryInfo;
use dfs_proto::quota::{QuotaInfo, QuotaSubject};
use futures::future::try_join3;
use std::collections::BTreeMap;

/// The totals and the own quota of a directory.
#[derive(Clone, Copy, Default)]
struct DirUsage {
    usage: Usage,
    quota: Quota,
}

/// Returns the directories below the top whose source does not fit, by relative path. `user` is the
/// caller, unless that is an administrator.
///
/// # Errors
/// `no_space` if the tree does not fit in a quota that covers all of it.
pub(super) async fn check_quotas(
    source: &RemoteTree,
    target: &RemoteTree,
    base: Option<&Base>,
    user: Option<Uid>,
) -> Result<BTreeMap<DfsPath, Error>> {
    let fs = target.client.fs();
    let root = &target.root;
    let (above, mut below) = tokio::try_join!(fs.quotas(root), fs.quotas_below(root))?;
    below.retain(|it| it.subject != QuotaSubject::Dir(root.clone()));
    let mut quotas = Vec::new();
    let mut paths = Vec::new();
    for quota in above.into_iter().chain(below) {
        let (holder, path) = match (&quota.subject, user) {
            (QuotaSubject::Dir(dir), _) => {
                let depth = dir.depth() as u16;
                let names = dir.names().skip(root.depth());
                let path = names
                    .into_iter()
                    .try_fold(DfsPath::root(), |it, name| it.join(&name))?;
                (QuotaHolder::Dir { depth }, path)
            }
            (QuotaSubject::User(_), Some(uid)) => (QuotaHolder::User(uid), DfsPath::root()),
            // The copies go to their owners.
            (QuotaSubject::User(_), None) => continue,
        };
        quotas.push((quota, holder));
        paths.push(path);
    }
    let (wanted, present, former) = try_join3(
        usage_of(source, &paths),
        usage_of(target, &paths),
        usage_of(base.map_or(source, |it| &it.source), &paths),
    )
    .await?;
    // The base of a rollback is the target itself.
    let is_mirror = base
        .is_none_or(|it| it.source.root != it.target.root || !source.shares_cluster_with(target));
    let mut refused = BTreeMap::new();
    for (
        index,
        (
            QuotaInfo {
                subject,
                limits,
                usage,
                ..
            },
            holder,
        ),
    ) in quotas.into_iter().enumerate()
    {
        let path = target.path(&paths[index])?;
        let wanted = wanted[index];
        let is_copied = wanted.quota.is_set() || is_mirror && former[index].quota.is_set();
        if user.is_none()
            && subject == QuotaSubject::Dir(path.clone())
            && is_copied
            && wanted.quota != limits
        {
            // The run changes this quota.
            continue;
        }
        let Some(excess) = limits.excess(holder, usage, wanted.usage - present[index].usage) else {
            continue;
        };
        let hint = "nothing in it was changed; raise the quota, and run the command again";
        let error = Reason::QuotaExceeded(excess).at(path).hint(hint);
        if paths[index].is_root() {
            return Err(error);
        }
        refused.insert(paths[index].clone(), error);
    }
    Ok(refused)
}

/// Returns nothing for an entry that is missing, unreadable or not a directory.
async fn usage_of(tree: &RemoteTree, paths: &[DfsPath]) -> Result<Vec<DirUsage>> {
    let mut all = Vec::with_capacity(paths.len());
    for (path, found) in paths.iter().zip(tree.find_all(paths).await?) {
        let fs = tree.client.fs();
        let info = match found {
            Ok(Some(info)) => Some(
                fs.with_child_shards(&tree.path(path)?, info, tree.level)
                    .await?,
            ),
            Ok(None) | Err(_) => None,
        };
        all.push(match info {
            Some(EntryInfo::Dir(dir)) => DirUsage {
                usage: Usage {
                    bytes: dir.stats.bytes.into(),
                    entries: dir.stats.entries.saturating_sub(dir.stats.implicit_dirs) as i64,
                    ..Usage::ZERO
                },
                quota: dir.quota(),
            },
            _ => DirUsage::default(),
        });
    }
    Ok(all)
}
