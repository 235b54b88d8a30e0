//! Pure: creates, renews and drops the pins of readers.
//!
//! A pin only delays the drop of released rows. So it names no path, blocks nothing, and is accepted
//! in any state of the shard. The node has checked the reader's ticket.

use crate::schema::command::MaintenanceProgress;
use crate::schema::keys;
use crate::schema::records::{Pin, decode, encode};
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::{PIN_TTL_MS, PINS_MAX};
use dfs_core::types::{FileVersion, Inode, PinId, Uid};

/// Pins that one user may hold in a shard.
pub(crate) const USER_PINS_MAX: u64 = PINS_MAX / 4;

/// Applies `MaintenanceTask::Pin`. `more` in the result means that the user does not hold the pin
/// although it was requested.
pub(crate) fn pin(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    version: FileVersion,
    id: PinId,
    user: Uid,
    release: bool,
) -> Result<MaintenanceProgress> {
    let key = keys::pin(inode, version, id);
    let holder = find(batch, &key)?.map(|pin| pin.user);
    let mut progress = MaintenanceProgress::default();
    if release {
        if holder == Some(user) {
            remove(batch, key, user)?;
            progress.dropped = 1;
        }
        return Ok(progress);
    }
    if holder.is_none() {
        let held = count(batch, user)?;
        if held >= USER_PINS_MAX || batch.header().pins >= PINS_MAX {
            progress.more = true;
            return Ok(progress);
        }
        batch.header_mut().pins += 1;
        batch.put(keys::pin_count(user), encode(&(held + 1)));
    }
    if holder.is_none_or(|holder| holder == user) {
        let expires = batch.header().time.plus_ms(PIN_TTL_MS);
        batch.put(key, encode(&Pin { user, expires }));
    } else {
        progress.more = true;
    }
    Ok(progress)
}

/// Applies `MaintenanceTask::DropPins`.
pub(crate) fn drop_pins(batch: &mut WriteBatch<'_>, rows: &[Bytes]) -> Result<MaintenanceProgress> {
    let mut progress = MaintenanceProgress::default();
    for key in rows {
        if key.starts_with(&[keys::PINS])
            && *key >= keys::first_pin()
            && let Some(pin) = find(batch, key)?
            && pin.expires <= batch.header().time
        {
            remove(batch, key.clone(), pin.user)?;
            progress.dropped += 1;
        }
    }
    Ok(progress)
}

fn find(batch: &WriteBatch<'_>, key: &[u8]) -> Result<Option<Pin>> {
    batch.get(key)?.map(|row| decode(&row)).transpose()
}

fn count(batch: &WriteBatch<'_>, user: Uid) -> Result<u64> {
    let row = batch.get(&keys::pin_count(user))?;
    row.map_or(Ok(0), |row| decode(&row))
}

fn remove(batch: &mut WriteBatch<'_>, key: Bytes, user: Uid) -> Result<()> {
    batch.delete(key);
    let header = batch.header_mut();
    header.pins = header.pins.saturating_sub(1);
    match count(batch, user)?.saturating_sub(1) {
        0 => batch.delete(keys::pin_count(user)),
        left => batch.put(keys::pin_count(user), encode(&left)),
    }
    Ok(())
}
