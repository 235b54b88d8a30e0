//! Pure: remembers which session slots were evicted early.
//!
//! A shard keeps `SESSION_ROWS_MAX` slot rows. If more slots are used within the horizon, it evicts
//! the oldest row and marks that slot here. A slot with neither a row nor a mark was never used, so
//! its requests are executed however many other slots were evicted.
//!
//! The marks form one 4 MiB Bloom filter per hour of shard time, split into blocks that are
//! separate records. After a million evictions in one hour, 2 of 10,000 unused slots are false
//! positives and get rejected.
//!
//! 1. An evicted slot stays marked for the horizon after its last use. After that it counts as
//!    expired by age ([`horizon`]).

use crate::schema::keys;
use crate::schema::records::Header;
use crate::schema::reject::corrupt_record;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::SESSION_HORIZON_MS;
use dfs_core::types::ShardTime;
use dfs_store::KeyspaceRead;
use xxhash_rust::xxh3::xxh3_64;

/// Blocks per hourly filter.
const BLOCKS: u64 = 1 << 14;
const BLOCK_BYTES: usize = 256;
/// Bits set per slot, all in one block.
const BITS_PER_SLOT: u32 = 4;

type Block = [u8; BLOCK_BYTES];

/// Returns the block number and the bits for a session slot's key.
fn bloom_bits(slot_key: &[u8]) -> (u16, Block) {
    let hash = xxh3_64(slot_key);
    let mut marks = [0; BLOCK_BYTES];
    for mark in 0..BITS_PER_SLOT {
        // Each bit position uses 11 hash bits, above the 14 that select the block.
        let bit = (hash >> (14 + 11 * mark)) as usize % (8 * BLOCK_BYTES);
        marks[bit / 8] |= 1 << (bit % 8);
    }
    ((hash % BLOCKS) as u16, marks)
}

/// Returns the hour of a filter. The current and the previous hour together cover the horizon.
fn hour(time: ShardTime) -> u64 {
    time.0 / SESSION_HORIZON_MS
}

/// Reads a block. A missing record means that no bit is set.
fn block(batch: &WriteBatch<'_>, key: &[u8]) -> Result<Block> {
    match batch.get(key)? {
        Some(block) => Block::try_from(&block[..])
            .map_err(|_| corrupt_record("a block of the evicted slot filter has the wrong length")),
        None => Ok([0; BLOCK_BYTES]),
    }
}

/// Marks an evicted slot that was last `used` within the horizon.
pub(crate) fn mark(batch: &mut WriteBatch<'_>, slot_key: &[u8], used: ShardTime) -> Result<()> {
    let (number, marks) = bloom_bits(slot_key);
    let key = keys::evicted(hour(used), number);
    let mut block = block(batch, &key)?;
    for (byte, mark) in block.iter_mut().zip(marks) {
        *byte |= mark;
    }
    batch.put(key, Bytes::copy_from_slice(&block));
    Ok(())
}

/// Returns whether a slot without a row may have been evicted within the horizon.
pub(crate) fn is_marked(batch: &WriteBatch<'_>, slot_key: &[u8]) -> Result<bool> {
    let (number, marks) = bloom_bits(slot_key);
    let now = hour(batch.header().time);
    for hour in now.saturating_sub(1)..=now {
        let block = block(batch, &keys::evicted(hour, number))?;
        let has = |(mark, byte): (&u8, u8)| byte & mark == *mark;
        if marks.iter().zip(block).all(has) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the time before which slots may have been dropped without a mark.
pub(crate) fn horizon(batch: &WriteBatch<'_>) -> Result<ShardTime> {
    let table = keys::table(keys::EVICTED);
    let oldest = batch.collect(&table, &table, 1)?;
    let oldest = oldest.first().map(|(key, _)| &key[..]);
    horizon_with(batch.header(), oldest)
}

/// Like [`horizon`], on a read view.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub(crate) fn horizon_of(view: &dyn KeyspaceRead, header: &Header) -> Result<ShardTime> {
    let table = keys::table(keys::EVICTED);
    let mut oldest = None;
    view.scan(&table, keys::after(&table).as_deref(), &mut |key, _| {
        oldest = Some(key.to_vec());
        Ok(false)
    })?;
    horizon_with(header, oldest.as_deref())
}

/// Computes the horizon from `oldest`, the key of the first block. If that block has expired, the
/// horizon advances to the start of the oldest hour that is still valid.
fn horizon_with(header: &Header, oldest: Option<&[u8]>) -> Result<ShardTime> {
    let now = hour(header.time);
    match oldest {
        Some(key) if !is_current(key, now)? => {
            let since = now.saturating_sub(1) * SESSION_HORIZON_MS;
            Ok(header.session_horizon.max(ShardTime(since)))
        }
        _ => Ok(header.session_horizon),
    }
}

/// Drops at most `blocks` blocks of expired filters.
pub(crate) fn drop_expired(batch: &mut WriteBatch<'_>, blocks: usize) -> Result<()> {
    let table = keys::table(keys::EVICTED);
    let now = hour(batch.header().time);
    let horizon = horizon(batch)?;
    batch.header_mut().session_horizon = horizon;
    for (key, _) in batch.collect(&table, &table, blocks)? {
        if is_current(&key, now)? {
            break;
        }
        batch.delete(key);
    }
    Ok(())
}

fn is_current(key: &[u8], now: u64) -> Result<bool> {
    let hour = keys::number_at(key, 1);
    let hour =
        hour.ok_or_else(|| corrupt_record("a key of the evicted slot filter is too short"))?;
    Ok(hour.saturating_add(1) >= now)
}

/// Returns whether a shard has unexpired marks. No other shard could tell which slots it has
/// evicted.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub(crate) fn has_marks(view: &dyn KeyspaceRead, time: ShardTime) -> Result<bool> {
    let table = keys::table(keys::EVICTED);
    let mut any = false;
    // Blocks of older hours sort first.
    let from = keys::evicted(hour(time).saturating_sub(1), 0);
    view.scan(&from, keys::after(&table).as_deref(), &mut |_, _| {
        any = true;
        Ok(false)
    })?;
    Ok(any)
}
