//! Pure: records the results of a directory's backups and mirrors, for monitoring.

use crate::ops::attrs::effect;
use crate::schema::reject::{StepResult, reject};
use crate::schema::snapshots::RecordedCopy;
use crate::state::caller::Caller;
use crate::state::checksum;
use crate::state::dir_delta::DirDelta;
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Code, Reason};
use dfs_core::types::{CopyKind, Inode, WallTime};
use dfs_proto::{CopyFailure, Effect};

/// Applies `SnapshotStep::RecordCopy`.
pub(super) fn record_copy(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    dir: Inode,
    kind: CopyKind,
    as_of: Option<WallTime>,
) -> StepResult<Effect> {
    // A time in the future would silence the alert until then.
    let now = caller.wall.wall_time();
    update(batch, caller, dir, kind, |old| {
        as_of.map(|time| RecordedCopy {
            as_of: Some(time.max(old.as_of.unwrap_or(time)).min(now)),
            failure: None,
            ..old
        })
    })
}

/// Applies `SnapshotStep::RecordFailure`.
pub(super) fn record_failure(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    dir: Inode,
    kind: CopyKind,
    code: Code,
) -> StepResult<Effect> {
    let at = caller.wall.wall_time();
    let failure = Some(CopyFailure { at, code });
    update(batch, caller, dir, kind, |old| {
        Some(RecordedCopy { failure, ..old })
    })
}

/// Replaces or clears the record of one kind. An administrator's does not build on the owner's.
fn update(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    dir: Inode,
    kind: CopyKind,
    change: impl FnOnce(RecordedCopy) -> Option<RecordedCopy>,
) -> StepResult<Effect> {
    let mut record = batch.dir(dir)?.clone();
    let mut copies = record.copies();
    let is_first = copies.0.is_empty();
    let old = copies.0.remove(&kind);
    let by_admin = caller.user.admin;
    let own = old.filter(|old| old.by_admin == by_admin);
    let new = change(RecordedCopy {
        by_admin,
        ..own.unwrap_or_default()
    });
    if old.is_some_and(|old| old.by_admin) && !by_admin {
        // The owner's own backup succeeds, but is not recorded.
        return new.map_or(reject(Reason::AdminsSnapshot), |_| Ok(Effect::Unchanged));
    }
    if new != old {
        copies.0.extend(new.map(|copy| (kind, copy)));
        record.attrs.extensions.set_or_remove(&copies);
        if is_first && !by_admin && record.is_monitored(dir) && !batch.may_monitor_more()? {
            return reject(Reason::TooManyMonitored);
        }
        // Clients do not see this field, so no version or validator changes.
        let hash = batch.set_dir(dir, Some(record))?;
        checksum::propagate(batch, dir, DirDelta::checksum(hash))?;
    }
    Ok(effect(new != old))
}
