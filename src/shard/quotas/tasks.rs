//! Pure: applies `MaintenanceTask::Quotas`.

use crate::schema::command::MaintenanceProgress;
use crate::schema::quotas::{OwnerCounts, QuotaTask, QuotaUpdate};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Direction;
use dfs_core::error::Result;
use dfs_core::types::{QuotaId, ShardTime, Uid, Usage};

/// Applies a task, also while the shard is frozen or removed.
pub(crate) fn apply(batch: &mut WriteBatch<'_>, task: &QuotaTask) -> Result<MaintenanceProgress> {
    match task {
        QuotaTask::CountOwners => start_counting(batch)?,
        QuotaTask::Update(updates) => updates.iter().try_for_each(|it| update(batch, it))?,
        QuotaTask::Correct {
            seen,
            differences,
            is_complete,
        } => correct(batch, seen, differences, *is_complete)?,
        QuotaTask::NoteHistory { bytes, ended } => {
            for (id, bytes) in bytes {
                let mut row = batch.quota_row(*id)?;
                row.history_bytes = *bytes;
                batch.put_quota_row(*id, &row);
            }
            ended.iter().for_each(|id| batch.delete(id.key()));
        }
    }
    Ok(MaintenanceProgress::default())
}

fn start_counting(batch: &mut WriteBatch<'_>) -> Result<()> {
    if batch.counts_owners() {
        return Ok(());
    }
    batch.header_mut().extensions.set(&OwnerCounts::default());
    let root = batch.header().root;
    batch.count_root(Direction::In)?;
    let tree = batch.owners_below(root)?;
    batch.count_tree(&tree, Direction::In)
}

fn update(batch: &mut WriteBatch<'_>, update: &QuotaUpdate) -> Result<()> {
    if update.limits.is_set() {
        start_counting(batch)?;
    }
    let mut row = batch.quota_row(update.id)?;
    let mut elsewhere = update.elsewhere.unwrap_or(row.elsewhere);
    let now = batch.header().time;
    if now < row.floor_until {
        elsewhere = elsewhere.at_least(row.elsewhere);
    } else {
        row.floor_until = ShardTime(0);
    }
    if now < row.ceiling_until {
        elsewhere = elsewhere.at_most(row.elsewhere);
    } else {
        row.ceiling_until = ShardTime(0);
    }
    row.elsewhere = elsewhere;
    row.limits = update.limits;
    batch.put_quota_row(update.id, &row);
    Ok(())
}

fn correct(
    batch: &mut WriteBatch<'_>,
    seen: &OwnerCounts,
    differences: &[(Uid, Usage)],
    is_complete: bool,
) -> Result<()> {
    let counts = batch.header().owner_counts();
    if counts.is_none_or(|counts| counts.corrections != seen.corrections) {
        return Ok(());
    }
    for (owner, difference) in differences {
        let mut row = batch.quota_row(QuotaId::User(*owner))?;
        row.local += *difference;
        if seen.is_shifted && row.limits.is_set() {
            row.elsewhere = (row.elsewhere - *difference).at_least(Usage::ZERO);
        }
        batch.put_quota_row(QuotaId::User(*owner), &row);
    }
    batch.edit_owner_counts(|counts| {
        counts.corrections += 1;
        if is_complete {
            counts.corrected = seen.estimates;
        }
        counts.is_shifted &= !counts.is_exact();
    });
    Ok(())
}
