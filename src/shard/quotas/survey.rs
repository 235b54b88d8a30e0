//! Pure: reads the usage of a shard's quotas, and counts that of its owners.

use crate::schema::quotas::{ALLOWANCES, DirQuota, OwnerCounts, QuotaRow, QuotaTask};
use crate::state::intents::is_removed;
use crate::state::resolve;
use crate::state::write_batch::{ResolvedDir, WriteBatch};
use dfs_core::error::Result;
use dfs_core::types::{ClusterIncarnation, DfsPath, Inode, Quota, QuotaId, Uid, Usage};
use dfs_proto::quota::{QuotaInfo, QuotaSubject};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Owners in one log entry or response: as many as a cluster has users. An administrator can give
/// files to any number of further uids.
const OWNERS_MAX: usize = 20_000;

/// All that one state of a shard says about quotas.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub incarnation: ClusterIncarnation,
    pub owner_counts: Option<OwnerCounts>,
    /// The shard's part of each quota that may span shards. Empty if it is removed.
    pub usage: BTreeMap<QuotaId, Usage>,
    pub rows: BTreeMap<QuotaId, QuotaRow>,
    /// The quotas that are set on its own directories.
    pub dirs: Vec<DirUsage>,
    /// A directory's quota applies in it, or has left rows that `review_history` drops.
    pub needs_review: bool,
}

/// The quota of a directory, as one shard sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirUsage {
    pub id: QuotaId,
    pub path: DfsPath,
    pub limits: Quota,
    pub local: Usage,
    /// As the shard has stored it. `None`: it has the entire tree.
    pub elsewhere: Option<Usage>,
}

impl DirUsage {
    /// Reads one of the quotas that apply in `dir`.
    pub(crate) fn read(
        batch: &mut WriteBatch<'_>,
        dir: &ResolvedDir,
        quota: &DirQuota,
    ) -> Result<DirUsage> {
        let (mut local, elsewhere) = batch.dir_usage(quota)?;
        local.history_bytes = batch.quota_row(quota.id())?.history_bytes;
        let path = DfsPath::parse(&format!("{}/{}", batch.prefix()?, dir.path))?;
        Ok(DirUsage {
            id: quota.id(),
            path: path.ancestor(quota.depth.into()).unwrap_or(path),
            limits: quota.limits,
            local,
            elsewhere,
        })
    }

    /// Returns what clients are shown. `newer` replaces the stored usage elsewhere.
    pub fn info(&self, newer: Option<Usage>) -> QuotaInfo {
        QuotaInfo {
            subject: QuotaSubject::Dir(self.path.clone()),
            limits: self.limits,
            usage: self.local
                + self
                    .elsewhere
                    .map_or(Usage::ZERO, |stored| newer.unwrap_or(stored)),
            is_exact: self.elsewhere.is_none(),
        }
    }
}

/// Reads the quota table, and the directories that have a quota.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn survey(view: &dyn KeyspaceRead) -> Result<Survey> {
    let batch = &mut WriteBatch::new(view)?;
    let mut survey = Survey {
        incarnation: batch.header().incarnation,
        owner_counts: batch.header().owner_counts(),
        rows: batch.quota_rows()?,
        ..Survey::default()
    };
    // A merged or purged shard may stay for a long time, for its readers and snapshots.
    if is_removed(view)? {
        return Ok(survey);
    }
    survey.needs_review = !batch.collect(&ALLOWANCES, &[], 1)?.is_empty();
    for (id, row) in &survey.rows {
        survey.needs_review |= row.history_bytes != 0;
        let usage = Usage {
            history_bytes: row.history_bytes,
            ..row.local
        };
        if matches!(id, QuotaId::User(_)) && usage != Usage::ZERO {
            survey.usage.insert(*id, usage);
        }
    }
    let mut dirs = batch.indexed_dirs(Inode(0), usize::MAX)?;
    dirs.push(batch.header().root);
    for inode in dirs {
        let Some(dir) = resolve::live_dir(batch, inode)? else {
            continue;
        };
        for quota in dir.quotas.iter().filter(|quota| quota.local == inode) {
            survey.needs_review = true;
            let found = DirUsage::read(batch, &dir, quota)?;
            if found.elsewhere.is_some() {
                survey.usage.insert(found.id, found.local);
            }
            if quota.inode == inode && !batch.header().is_range_of(inode) {
                survey.dirs.push(found);
            }
        }
    }
    Ok(survey)
}

/// Returns the task that corrects the counters of owners; `None` if they are exact or absent.
/// Otherwise it reads all entries of the shard.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn correction(view: &dyn KeyspaceRead) -> Result<Option<QuotaTask>> {
    let batch = &mut WriteBatch::new(view)?;
    let Some(seen) = batch
        .header()
        .owner_counts()
        .filter(|counts| !counts.is_exact())
    else {
        return Ok(None);
    };
    let differences = differences(batch)?;
    Ok(Some(QuotaTask::Correct {
        seen,
        is_complete: differences.len() <= OWNERS_MAX,
        differences: differences.into_iter().take(OWNERS_MAX).collect(),
    }))
}

/// Reads all entries, and returns what each wrong counter lacks.
pub(crate) fn differences(batch: &mut WriteBatch<'_>) -> Result<BTreeMap<Uid, Usage>> {
    let root = batch.header().root;
    let mut owners = batch.read_owners_below(root, u64::MAX)?.usage;
    if let Some((owner, usage)) = batch.root_charge()? {
        *owners.entry(owner).or_default() += usage;
    }
    for (id, row) in batch.quota_rows()? {
        if let QuotaId::User(owner) = id {
            *owners.entry(owner).or_default() += -row.local;
        }
    }
    owners.retain(|_, difference| *difference != Usage::ZERO);
    Ok(owners)
}

/// What a shard takes along when it is moved or undeleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardTotals {
    /// The usage of its root and all below it.
    pub usage: Usage,
    pub owners: Vec<(Uid, Usage)>,
}

/// Serves `Query::Usage`.
pub(crate) fn shard_totals(batch: &mut WriteBatch<'_>) -> Result<ShardTotals> {
    let owners = batch
        .quota_rows()?
        .into_iter()
        .filter_map(|(id, row)| match id {
            QuotaId::User(owner) => Some((owner, row.local)),
            QuotaId::Dir(_) => None,
        });
    Ok(ShardTotals {
        usage: batch.shard_usage()?,
        owners: owners.take(OWNERS_MAX).collect(),
    })
}

/// Serves `Query::QuotaUsage`.
pub(crate) fn total_of(batch: &mut WriteBatch<'_>, inode: Inode) -> Result<Option<Usage>> {
    let start = if resolve::is_own(batch, inode)? {
        inode
    } else {
        batch.header().root
    };
    let dir = resolve::live_dir(batch, start)?;
    let Some(quota) = dir
        .iter()
        .flat_map(|dir| &dir.quotas)
        .find(|it| it.inode == inode)
    else {
        return Ok(None);
    };
    let (local, elsewhere) = batch.dir_usage(quota)?;
    Ok(Some(local + elsewhere.unwrap_or_default()))
}
