//! Pure: takes, renews and releases the holds on the snapshots of a home shard.
//!
//! Only a user who could remove a snapshot may hold it, so no one pins the snapshots of another.

use crate::ops::attrs::effect;
use crate::schema::reject::{StepResult, reject};
use crate::schema::snapshot_home::{Hold, HomeRecord};
use crate::state::caller::Caller;
use crate::state::snapshots::home;
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::{SNAPSHOT_HOLD_TTL_MS, SNAPSHOT_HOLDS_MAX};
use dfs_core::types::SnapshotId;
use dfs_proto::Effect;

/// Applies `SnapshotStep::Hold` to a snapshot that exists.
pub(super) fn hold(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    snapshot: SnapshotId,
    holder: u64,
) -> StepResult<Effect> {
    let (mut record, _) = without(batch, caller, snapshot, holder)?;
    let by_admin = caller.user.admin;
    let own = record.holds.iter().filter(|it| it.by_admin == by_admin);
    if own.count() >= SNAPSHOT_HOLDS_MAX {
        return reject(Reason::TooManyHolds);
    }
    record.holds.push(Hold {
        snapshot,
        holder,
        by_admin,
        expires: batch.header().time.plus_ms(SNAPSHOT_HOLD_TTL_MS),
    });
    home::put_record(batch, &record);
    Ok(Effect::Changed)
}

/// Applies `SnapshotStep::Release`.
pub(super) fn release(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    snapshot: SnapshotId,
    holder: u64,
) -> StepResult<Effect> {
    let (record, was_held) = without(batch, caller, snapshot, holder)?;
    home::put_record(batch, &record);
    Ok(effect(was_held))
}

/// Returns the record without the expired holds and this one of the caller, and whether it had that.
fn without(
    batch: &WriteBatch<'_>,
    caller: &Caller<'_>,
    snapshot: SnapshotId,
    holder: u64,
) -> Result<(HomeRecord, bool)> {
    let mut record = home::record(batch)?;
    record.holds.retain(|it| it.expires > batch.header().time);
    let count = record.holds.len();
    let own = (snapshot, holder, caller.user.admin);
    record
        .holds
        .retain(|it| (it.snapshot, it.holder, it.by_admin) != own);
    let was_held = record.holds.len() < count;
    Ok((record, was_held))
}
