//! Pure: sets, removes and runs the snapshot schedules of a home shard.
//!
//! A schedule removes only its own snapshots, by count, in the log entry that creates a new one. So
//! neither a wrong clock nor a long outage leaves a directory without snapshots.

use crate::ops::snapshots::create::{self, FrozenShards};
use crate::schema::command::{CHUNK_PIN_MS, Principal};
use crate::schema::reject::{StepResult, reject};
use crate::schema::snapshot_home::{HomeRecord, Schedule, ScheduledRun};
use crate::state::caller::Caller;
use crate::state::intents::ensure_attached;
use crate::state::snapshots::home;
use crate::state::write_batch::WriteBatch;
use crate::state::{resolve, transactions};
use dfs_access::User;
use dfs_core::error::{AccessReason, Reason};
use dfs_core::limits::SCHEDULES_MAX;
use dfs_core::types::{Extensions, SnapshotOrigin, Timestamp, Uid, WallTime};
use dfs_proto::ScheduleInfo;

/// Applies `SnapshotStep::SetSchedule`, or with a `user` `SetScheduleFor`. A new schedule is due at once.
pub(super) fn set(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    every_ms: u64,
    keep: u32,
    user: Option<Uid>,
) -> StepResult<()> {
    let mut record = home::record(batch)?;
    let mut info = ScheduleInfo {
        every_ms,
        keep,
        author: user.unwrap_or(caller.user.uid),
        last: None,
        next: caller.wall.wall_time(),
        error: None,
    };
    if let Some(old) = record.schedules.remove(&every_ms) {
        ensure_may_change(caller, &old)?;
        info.last = old.info.last;
        info.next = old.info.next;
        info.error = old.info.error;
    } else if record.schedules.len() >= SCHEDULES_MAX {
        let max = SCHEDULES_MAX as u64;
        return reject(Reason::TooManySchedules { max });
    } else {
        // Removed schedules leave their snapshots behind, which must not add up without a bound.
        create::ensure_below_limit(batch, caller)?;
    }
    let schedule = Schedule {
        info,
        by_admin: caller.user.admin && user.is_none(),
        extensions: Extensions::default(),
    };
    record.schedules.insert(every_ms, schedule);
    home::put_record(batch, &record);
    Ok(())
}

/// Applies `SnapshotStep::RemoveSchedule`.
pub(super) fn remove(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    every_ms: Option<u64>,
) -> StepResult<()> {
    let mut record = home::record(batch)?;
    let removed = match every_ms {
        Some(every_ms) => Vec::from_iter(record.schedules.remove(&every_ms)),
        None => std::mem::take(&mut record.schedules)
            .into_values()
            .collect(),
    };
    if removed.is_empty() {
        return reject(Reason::NoSuchSchedule);
    }
    for schedule in &removed {
        ensure_may_change(caller, schedule)?;
    }
    home::put_record(batch, &record);
    Ok(())
}

fn ensure_may_change(caller: &Caller<'_>, schedule: &Schedule) -> StepResult<()> {
    if schedule.by_admin && !caller.user.admin {
        return reject(Reason::AdminsSnapshot);
    }
    Ok(())
}

/// Applies `SnapshotTask::RunSchedule`.
pub(crate) fn run(
    batch: &mut WriteBatch<'_>,
    run: &ScheduledRun,
    wall: Timestamp,
) -> StepResult<()> {
    ensure_attached(batch)?;
    // As for a request: a participant may have given up, and the record of its abort be gone.
    if batch.header().time.since(run.frozen_since) > CHUNK_PIN_MS {
        return reject(Reason::PreparationOutdated);
    }
    let every_ms = run.every_ms;
    let mut record = home::record(batch)?;
    let schedule = due_schedule(&mut record, every_ms, run.due)?;
    if !schedule.by_admin && resolve::root_dir(batch)?.policy.ceilings.forbids_snapshots {
        return reject(AccessReason::SnapshotsForbidden);
    }
    let author = Principal::from(User {
        uid: schedule.info.author,
        admin: schedule.by_admin,
        ..User::default()
    });
    let caller = Caller::new(&author, wall);
    let origin = SnapshotOrigin::Schedule { every_ms };
    let frozen = FrozenShards {
        participants: &run.frozen,
        totals: run.totals,
    };
    let created = create::create(batch, &caller, None, origin, false, frozen)?.created;
    transactions::commit(batch, &run.frozen, None)?;

    let info = &mut schedule.info;
    info.last = Some(created);
    // Names count seconds, so the next snapshot must be in a later one.
    info.next = next_multiple(created, every_ms).max(next_multiple(created, 1_000));
    info.error = None;

    let schedule = &record.schedules[&every_ms];
    let mut own = home::by_age(batch)?;
    own.retain(|(_, snapshot)| schedule.owns(snapshot));
    let excess = own.len().saturating_sub(schedule.info.keep as usize);
    for (name, snapshot) in &own[..excess] {
        // A later run removes it.
        if !record.is_held(snapshot.attrs.id, batch.header().time) {
            home::remove(batch, name, snapshot)?;
        }
    }
    home::put_record(batch, &record);
    Ok(())
}

/// Applies `SnapshotTask::ScheduleFailed`.
pub(crate) fn record_failure(
    batch: &mut WriteBatch<'_>,
    every_ms: u64,
    due: WallTime,
    error: &str,
) -> StepResult<()> {
    let mut record = home::record(batch)?;
    due_schedule(&mut record, every_ms, due)?.info.error = Some(error.to_owned());
    home::put_record(batch, &record);
    Ok(())
}

/// Returns a schedule, unless it was removed or has made the run that was due at `due`.
fn due_schedule(
    record: &mut HomeRecord,
    every_ms: u64,
    due: WallTime,
) -> StepResult<&mut Schedule> {
    let schedule = record.schedules.get_mut(&every_ms);
    Ok(schedule
        .filter(|it| it.info.next == due)
        .ok_or(Reason::NoSuchSchedule)?)
}

/// Returns the first multiple of an interval after `time`, counted from the Unix epoch.
fn next_multiple(time: WallTime, every_ms: u64) -> WallTime {
    let every_ms = i64::try_from(every_ms.max(1)).unwrap_or(i64::MAX);
    WallTime(
        time.0
            .saturating_add(every_ms - time.0.rem_euclid(every_ms)),
    )
}
