//! Pure: changes the delegation table, and keeps its index, counters, backoffs and penalties.

use crate::schema::delegations::{
    BACKOFFS, Backoff, Delegation, DelegationCounts, DelegationEvent, ROWS, USERS, UserRecord,
    ancestry, backoff_key, dir_key, fence_key, revoked_key, user_key,
};
use crate::schema::keys;
use crate::schema::records::{decode, encode};
use crate::schema::reject::corrupt_record;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::delegation_log::Contention;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, ShardTime, Uid};
use dfs_proto::delegation::{DelegationMode, DelegationToken, RECALL_BACKOFF_MS};
use dfs_store::KeyspaceRead;
use serde::de::DeserializeOwned;

/// For this long after a recall, nothing is granted that would block the same request again.
const RETRY_WINDOW_MS: u64 = 2_000;
/// A directory with this many backoffs below it counts as contended, even if they have just ended.
const BACKOFFS_READ_MAX: usize = 256;
/// An expired write delegation that no one needs is kept this long, for a holder that was cut off.
const ABANDONED_AFTER_MS: u64 = 3_600_000;
/// So much of each recall is not the holder's fault: a round trip, and a commit under load.
const FREE_DELAY_MS: u64 = 250;
/// The same for a writer that commits its queue first. It ends within `RETRY_WINDOW_MS`, or a user could
/// starve a request with one delegation after another.
const FREE_DRAIN_MS: u64 = 1_750;
/// A user whose delays add up to more than this gets no delegation for `PENALTY_MS`.
const DELAY_MS_MAX: u64 = 750;
const PENALTY_MS: u64 = 600_000;
/// A delay is forgotten after this many times its length.
const DELAY_MEMORY_FACTOR: u64 = 60;

/// Returns the delegation with this fence, even an expired one.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn find(view: &dyn KeyspaceRead, fence: u64) -> Result<Option<Delegation>> {
    let Some(key) = view.get(&fence_key(fence))? else {
        return Ok(None);
    };
    let row = view.get(&key)?;
    decode(&row.ok_or_else(|| corrupt_record("an indexed delegation has no row"))?).map(Some)
}

/// Returns the revoked write delegation that a user's token names, if the shard still has it.
pub(super) fn find_revoked(
    batch: &WriteBatch<'_>,
    user: Uid,
    token: &DelegationToken,
) -> Result<Option<Delegation>> {
    let row = batch.get(&revoked_key(token.fence))?;
    let row: Option<Delegation> = row.map(|row| decode(&row)).transpose()?;
    Ok(row.filter(|it| it.lease.fence == token.fence && it.lease.belongs_to(user, token.id)))
}

/// Stores a revoked write delegation. It keeps no client out, but its holder may still use its file ids.
pub(super) fn keep_revoked(batch: &mut WriteBatch<'_>, row: &Delegation) {
    batch.put(revoked_key(row.lease.fence), encode(row));
}

fn get_or_default<T: DeserializeOwned + Default>(batch: &WriteBatch<'_>, key: &[u8]) -> Result<T> {
    batch.get(key)?.map_or(Ok(T::default()), |row| decode(&row))
}

pub(super) fn user_record(batch: &WriteBatch<'_>, user: Uid) -> Result<UserRecord> {
    get_or_default(batch, &user_key(user))
}

/// Stores a new delegation.
pub(super) fn insert(batch: &mut WriteBatch<'_>, row: &Delegation) -> Result<()> {
    update(batch, row);
    batch.put(fence_key(row.lease.fence), row.key());
    note(batch, row, DelegationEvent::Granted);
    count(batch, row, 1)
}

/// Stores a changed delegation.
pub(super) fn update(batch: &mut WriteBatch<'_>, row: &Delegation) {
    batch.put(row.key(), encode(row));
}

/// Ends a delegation.
pub(super) fn remove(
    batch: &mut WriteBatch<'_>,
    row: &Delegation,
    why: DelegationEvent,
) -> Result<()> {
    batch.delete(row.key());
    batch.delete(fence_key(row.lease.fence));
    note(batch, row, why);
    if row.mode == DelegationMode::Write && why == DelegationEvent::Revoked {
        keep_revoked(batch, row);
    }
    let has_drained = row.mode == DelegationMode::Write && why == DelegationEvent::Returned;
    charge_delay(
        batch,
        row,
        if has_drained {
            FREE_DRAIN_MS
        } else {
            FREE_DELAY_MS
        },
    )?;
    count(batch, row, -1)
}

fn note(batch: &mut WriteBatch<'_>, row: &Delegation, event: DelegationEvent) {
    batch
        .delegation_log
        .events
        .push((row.lease.fence, row.mode, event));
}

fn count(batch: &mut WriteBatch<'_>, row: &Delegation, change: i32) -> Result<()> {
    let mut counts = batch.header().delegation_counts();
    let count = counts.of_mut(row.mode);
    *count = count.saturating_add_signed(change);
    batch.header_mut().extensions.set_or_remove(&counts);
    let mut user = user_record(batch, row.lease.user)?;
    user.delegations = user.delegations.saturating_add_signed(change);
    batch.put(user_key(row.lease.user), encode(&user));
    Ok(())
}

/// Counts the time for which a delegation that ends now has kept others waiting beyond `free_ms`.
fn charge_delay(batch: &mut WriteBatch<'_>, row: &Delegation, free_ms: u64) -> Result<()> {
    let Some((recalled, revocable)) = row.recalled.zip(row.revocable_at()) else {
        return Ok(());
    };
    let now = batch.header().time;
    let mut user = user_record(batch, row.lease.user)?;
    let end = now.min(revocable);
    let delay = end.since(recalled.plus_ms(free_ms).max(user.counted_until));
    if delay == 0 {
        return Ok(());
    }
    user.counted_until = end;
    user.delays_forgotten = user
        .delays_forgotten
        .max(now)
        .plus_ms(delay * DELAY_MEMORY_FACTOR);
    if user.delays_forgotten.since(now) > DELAY_MS_MAX * DELAY_MEMORY_FACTOR {
        user.penalty_until = now.plus_ms(PENALTY_MS);
    }
    batch.put(user_key(row.lease.user), encode(&user));
    Ok(())
}

/// Stores the recalls of the command that has just been applied.
pub(crate) fn store_recalls(batch: &mut WriteBatch<'_>) -> Result<()> {
    for (fence, cause) in std::mem::take(&mut batch.delegation_log.recalls) {
        let Some(mut row) = find(batch, fence)?.filter(|row| row.recalled.is_none()) else {
            continue;
        };
        row.recalled = Some(batch.header().time);
        update(batch, &row);
        note(batch, &row, DelegationEvent::Recalled);
        if let Some(cause) = cause {
            back_off(batch, &row, &cause)?;
        }
    }
    Ok(())
}

fn back_off(batch: &mut WriteBatch<'_>, row: &Delegation, cause: &Contention) -> Result<()> {
    let now = batch.header().time;
    let mut extend = |path: &str, ms: u64| {
        let key = backoff_key(cause.mode, path);
        let backoff = Backoff {
            until: now
                .plus_ms(ms)
                .max(get_or_default::<Backoff>(batch, &key)?.until),
            below_until: now.plus_ms(RETRY_WINDOW_MS),
        };
        batch.put(key, encode(&backoff));
        Ok(())
    };
    if cause.may_recur {
        let deeper = std::cmp::max_by_key(cause.path.as_str(), row.path.as_str(), |it| it.len());
        extend(deeper, RECALL_BACKOFF_MS)?;
    }
    extend(&cause.path, RETRY_WINDOW_MS)
}

/// Returns whether a recent recall forbids this delegation.
pub(super) fn is_contended(
    batch: &WriteBatch<'_>,
    path: &DfsPath,
    wanted: DelegationMode,
) -> Result<bool> {
    let now = batch.header().time;
    let modes = [DelegationMode::Read, DelegationMode::Write];
    for mode in modes.into_iter().filter(|mode| *mode <= wanted) {
        for dir in ancestry(path.as_str()) {
            if now < get_or_default::<Backoff>(batch, &backoff_key(mode, dir))?.below_until {
                return Ok(true);
            }
        }
        let prefix = dir_key(BACKOFFS, mode, path.as_str());
        let below = batch.collect(&prefix, &prefix, BACKOFFS_READ_MAX)?;
        for (_, row) in &below {
            if now < decode::<Backoff>(row)?.until || below.len() == BACKOFFS_READ_MAX {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns when maintenance drops a record of the table; `None`: it goes with a delegation.
pub(crate) fn due_time(key: &[u8], value: &[u8]) -> Result<Option<ShardTime>> {
    Ok(match key.first_chunk() {
        Some(&ROWS) => {
            let row: Delegation = decode(value)?;
            Some(match row.mode {
                DelegationMode::Read => row.lease.expires,
                DelegationMode::Write => row.lease.expires.plus_ms(ABANDONED_AFTER_MS),
            })
        }
        Some(&BACKOFFS) => Some(decode::<Backoff>(value)?.until),
        Some(&USERS) => {
            let user: UserRecord = decode(value)?;
            (user.delegations == 0).then(|| user.delays_forgotten.max(user.penalty_until))
        }
        _ => None,
    })
}

/// Drops a record of the table if it is due, and returns whether it was.
pub(crate) fn drop_if_due(batch: &mut WriteBatch<'_>, key: &Bytes) -> Result<bool> {
    let Some(value) = batch.get(key)? else {
        return Ok(false);
    };
    if due_time(key, &value)?.is_none_or(|due| due > batch.header().time) {
        return Ok(false);
    }
    if key.starts_with(&ROWS) {
        remove(batch, &decode(&value)?, DelegationEvent::Revoked)?;
    } else {
        batch.delete(key.clone());
    }
    Ok(true)
}

/// Empties the table, for a recovery.
pub(crate) fn clear(batch: &mut WriteBatch<'_>) -> Result<()> {
    let table = keys::table(keys::DELEGATIONS);
    for (key, value) in batch.collect(&table, &table, usize::MAX)? {
        if key.starts_with(&ROWS) {
            note(batch, &decode(&value)?, DelegationEvent::Revoked);
        }
        batch.delete(key);
    }
    batch.header_mut().extensions.take::<DelegationCounts>();
    Ok(())
}
