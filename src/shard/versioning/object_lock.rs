//! Pure: sets retentions and legal holds, and rejects what would erase or move a locked version.
//!
//! The latest version of a name tells whether any may be locked, and directories count those names.
//! Where the count is not 0, the versions themselves decide. So a lock ends without a log entry.

use crate::schema::cross_shard::Blocker;
use crate::schema::keys;
use crate::schema::records::Entry;
use crate::schema::reject::{StepResult, reject};
use crate::schema::versioning::VersionStats;
use crate::state::caller::Caller;
use crate::state::junctions;
use crate::state::permission::require;
use crate::state::resolve::EntryLocation;
use crate::state::settings;
use crate::state::subtree::DirRow;
use crate::state::write_batch::WriteBatch;
use crate::versioning::chain::VersionChain;
use crate::versioning::tree;
use dfs_access::policy::{Fact, Values};
use dfs_access::{Action, Details, HeldByAdmin, Subject};
use dfs_core::error::{Result, VersioningReason};
use dfs_core::limits::RETENTION_MS_MAX;
use dfs_core::types::{FileInfo, Inode, LegalHold, Retention, RetentionMode, ShardTime, Timestamp};
use dfs_proto::{NewLock, NewRetention, RestoredVersion};
use dfs_store::KeyspaceRead;

/// Rows and versions that one search below a directory reads: about an eighth of the work budget.
const SEARCH_RECORDS_MAX: u64 = 20_000;
/// The year 9000 in seconds since 1970. Every interface can show an earlier date.
const UNTIL_SECONDS_MAX: i64 = 221_845_392_000;
/// The time that may pass between a client's choice of a date and its request, clock errors included.
/// A signature of S3 is valid for as long.
const REQUEST_AGE_MS_MAX: u64 = 900_000;

/// Returns why a version cannot be erased at this time, if it is locked.
fn lock_of(file: &FileInfo, wall: Timestamp, time: ShardTime) -> Option<VersioningReason> {
    if file.has_legal_hold() {
        return Some(VersioningReason::LegalHold);
    }
    active_retention(file, wall, time)
}

fn active_retention(file: &FileInfo, wall: Timestamp, time: ShardTime) -> Option<VersioningReason> {
    let Retention {
        mode,
        until,
        elapses,
    } = file.retention().filter(|it| it.is_active(wall, time))?;
    Some(if wall < until {
        VersioningReason::Retained {
            version: file.version,
            mode,
            until,
        }
    } else {
        VersioningReason::NotElapsed {
            remaining_ms: elapses.since(time),
        }
    })
}

/// Returns the lock of the newest locked version of a name.
pub(crate) fn find_lock(
    view: &dyn KeyspaceRead,
    chain: &VersionChain,
    wall: Timestamp,
    time: ShardTime,
) -> Result<Option<VersioningReason>> {
    if chain.latest.history().may_be_locked {
        for number in chain.numbers() {
            if let Some(lock) = lock_of(&chain.read(view, number)?, wall, time) {
                return Ok(Some(lock));
            }
        }
    }
    Ok(None)
}

/// Rejects a version that is locked.
pub(crate) fn ensure_unlocked(
    batch: &WriteBatch<'_>,
    wall: Timestamp,
    file: &FileInfo,
) -> StepResult<()> {
    lock_of(file, wall, batch.header().time).map_or(Ok(()), reject)
}

/// Like [`ensure_unlocked`], for a caller who may ask to bypass governance mode.
pub(crate) fn ensure_erasable(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &FileInfo,
    bypass_governance: bool,
) -> StepResult<()> {
    if file.has_legal_hold() {
        return reject(VersioningReason::LegalHold);
    }
    ensure_retention_can_end(batch, caller, location, file, bypass_governance)
}

fn ensure_retention_can_end(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &FileInfo,
    bypass_governance: bool,
) -> StepResult<()> {
    let is_governance = file
        .retention()
        .is_some_and(|it| it.mode == RetentionMode::Governance);
    match active_retention(file, caller.wall, batch.header().time) {
        None => Ok(()),
        Some(_) if bypass_governance && is_governance => {
            let action = Action::BypassGovernance;
            require(
                batch,
                caller,
                action,
                location,
                Subject::File(file),
                Details::default(),
            )
        }
        Some(why) => reject(why),
    }
}

/// Rejects an entry that has a locked version, or one below it. A child shard checks its own when it
/// is frozen, and the leader passes its rejection on.
pub(crate) fn ensure_none_in(
    batch: &mut WriteBatch<'_>,
    wall: Timestamp,
    entry: &Entry,
) -> StepResult<()> {
    if let Entry::Dir { inode, .. } = *entry {
        ensure_none_below(batch, wall, inode)?;
    } else if let Some(chain) = chain_with_locks(entry)
        && let Some(lock) = find_lock(batch, &chain, wall, batch.header().time)?
    {
        return reject(lock);
    }
    if junctions::has_refused(batch, entry, Blocker::LockedVersions)? {
        return reject(VersioningReason::RetainedBelow);
    }
    Ok(())
}

/// Returns the versions of an entry if any may be locked.
pub(crate) fn chain_with_locks(entry: &Entry) -> Option<VersionChain> {
    (VersionStats::of(entry).locked > 0)
        .then(|| entry.clone())
        .and_then(VersionChain::of)
}

/// Rejects a directory with a locked version below it in this shard. Also rejects if the search
/// exceeds its bound, until maintenance has cleared the retentions that have ended.
pub(crate) fn ensure_none_below(
    batch: &mut WriteBatch<'_>,
    wall: Timestamp,
    top: Inode,
) -> StepResult<()> {
    if tree::stats(batch, top)?.locked == 0 {
        return Ok(());
    }
    let batch = &*batch;
    let mut dirs = vec![top];
    let mut records = 0;
    let mut is_clear = true;
    while let Some(dir) = dirs.pop() {
        for table in [keys::ENTRIES, keys::DELETED] {
            let rows = keys::rows_of(table, dir);
            batch.scan(&rows, keys::after(&rows).as_deref(), &mut |key, raw| {
                records += 1;
                match DirRow::decode(key, raw)?.into_live_entry() {
                    Some(Entry::Dir { inode, .. })
                        if batch.peek_dir(inode)?.version_stats().locked > 0 =>
                    {
                        dirs.push(inode);
                    }
                    entry => {
                        if let Some(chain) = entry.as_ref().and_then(chain_with_locks) {
                            records += u64::from(chain.old_versions);
                            is_clear =
                                find_lock(batch, &chain, wall, batch.header().time)?.is_none();
                        }
                    }
                }
                is_clear &= records <= SEARCH_RECORDS_MAX;
                Ok(is_clear)
            })?;
            if !is_clear {
                return reject(VersioningReason::RetainedBelow);
            }
        }
    }
    Ok(())
}

/// Gives a new version the lock that its writer asks for, or else the default retention.
pub(crate) fn lock_new_version(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &mut FileInfo,
    lock: NewLock,
) -> StepResult<()> {
    if lock != NewLock::default() {
        ensure_enabled(location)?;
    }
    let default = tree::default_retention(location).map(|default| NewRetention {
        mode: default.mode,
        until: caller.wall.plus_ms(default.duration_ms),
        duration_ms: default.duration_ms,
    });
    let mut retention = lock.retention;
    let mut is_weaker = false;
    if let Some((own, default)) = retention.as_mut().zip(default) {
        // A client that asks for the default's duration has counted it from an earlier moment.
        let slack_ms = REQUEST_AGE_MS_MAX.min(default.duration_ms / 10);
        if (default.duration_ms - slack_ms..default.duration_ms).contains(&own.duration_ms) {
            own.duration_ms = default.duration_ms;
            own.until = own.until.max(default.until);
        }
        is_weaker = own.mode < default.mode || own.duration_ms < default.duration_ms;
    }
    let details = requesting(caller, lock.retention, lock.legal_hold.then_some(true));
    let actions = [
        retention.map(|_| Action::SetRetention),
        lock.legal_hold.then_some(Action::SetLegalHold),
        is_weaker.then_some(Action::BypassGovernance),
    ];
    for action in actions.into_iter().flatten() {
        require(batch, caller, action, location, Subject::Name, details)?;
    }
    if let Some(new) = retention.or(default) {
        settings::ensure_retention_within(caller, location, new)?;
        file.attrs.extensions.set(&start(batch, new)?);
    }
    if lock.legal_hold {
        set_legal_hold(caller, file, true);
    }
    Ok(())
}

/// Gives a restored version the lock that it had. Only the ceilings limit that.
pub(crate) fn restore_lock(
    batch: &WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &mut FileInfo,
    version: &RestoredVersion,
) -> StepResult<()> {
    if version.lock != NewLock::default() {
        ensure_enabled(location)?;
    }
    let fields = &mut file.attrs.extensions;
    if let Some(retention) = version.lock.retention {
        if retention.duration_ms > 0 || retention.until > caller.wall {
            settings::ensure_retention_within(caller, location, retention)?;
        }
        fields.set(&start(batch, retention)?);
    }
    if version.lock.legal_hold {
        fields.set(&LegalHold);
        if version.is_held_by_admin {
            fields.set(&HeldByAdmin);
        }
    }
    Ok(())
}

/// Returns what the conditions of a policy see of a request for a lock.
pub(crate) fn requesting(
    caller: &Caller<'_>,
    retention: Option<NewRetention>,
    legal_hold: Option<bool>,
) -> Details<'static> {
    let retention = retention.map(|new| {
        // A client could otherwise hide a long duration behind an early date.
        let duration_ms = new
            .duration_ms
            .min(RETENTION_MS_MAX)
            .checked_sub(REQUEST_AGE_MS_MAX);
        let until = duration_ms.map_or(new.until, |ms| new.until.max(caller.wall.plus_ms(ms)));
        (new.mode, until)
    });
    let values = Values {
        retention: retention.map_or(Fact::Absent, Fact::Known),
        legal_hold: legal_hold.map_or(Fact::Absent, Fact::Known),
        ..Values::default()
    };
    values.into()
}

/// Applies `VersionStep::SetRetention` to a version.
pub(crate) fn set_retention(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &mut FileInfo,
    new: Option<NewRetention>,
    bypass_governance: bool,
) -> StepResult<()> {
    if new.is_some_and(|new| new.duration_ms == 0) {
        return reject(VersioningReason::InvalidRetention);
    }
    if let Some(new) = new {
        settings::ensure_retention_within(caller, location, new)?;
    }
    let mut new = new.map(|new| start(batch, new)).transpose()?;
    match (file.retention(), &mut new) {
        (Some(old), Some(new)) if new.mode == old.mode && new.until >= old.until => {
            new.elapses = new.elapses.max(old.elapses);
        }
        _ => ensure_retention_can_end(batch, caller, location, file, bypass_governance)?,
    }
    match new {
        Some(new) => file.attrs.extensions.set(&new),
        None => drop(file.attrs.extensions.take::<Retention>()),
    }
    Ok(())
}

/// Sets or releases the legal hold of a version, for a caller who may.
pub(crate) fn set_legal_hold(caller: &Caller<'_>, file: &mut FileInfo, is_held: bool) {
    let fields = &mut file.attrs.extensions;
    if !is_held {
        fields.take::<LegalHold>();
        fields.take::<HeldByAdmin>();
        return;
    }
    fields.set(&LegalHold);
    if caller.actor().admin {
        fields.set(&HeldByAdmin);
    }
}

/// Rejects a location without Object Lock.
pub(crate) fn ensure_enabled(location: &EntryLocation) -> StepResult<()> {
    match location.versioned_tree() {
        Some(tree) if tree.state.has_object_lock() => Ok(()),
        _ => reject(VersioningReason::NoObjectLock),
    }
}

/// Returns the retention that starts at the shard's present time.
fn start(batch: &WriteBatch<'_>, new: NewRetention) -> StepResult<Retention> {
    if new.duration_ms > RETENTION_MS_MAX || !(0..UNTIL_SECONDS_MAX).contains(&new.until.seconds())
    {
        return reject(VersioningReason::InvalidRetention);
    }
    Ok(Retention {
        mode: new.mode,
        until: new.until,
        elapses: batch.header().time.plus_ms(new.duration_ms),
    })
}
