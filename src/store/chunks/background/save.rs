//! The tasks that save the index and the quarantine after they change.
//!
//! A corrupt copy must not count as intact after a restart, or another node might delete its own copy
//! in reliance on it.
//!
//! `DIR/damaged-chunks` is a state file whose body is the 32-byte hashes. If it is lost, the scrub
//! finds the corrupt copies again.
//!
//! `DIR/unverified` exists on an adopted disk until all its chunks are verified. Its body is the
//! position of that scrub. It is saved after the quarantine, so it never passes an unlisted corrupt copy.

use crate::chunks::check;
use crate::chunks::core::Core;
use crate::chunks::hash::next_hash;
use crate::chunks::quarantine::QUARANTINED_MAX;
use crate::scrub_checkpoint::ScrubPosition;
use crate::state_file::{BodyBytes, Contents, StateFile};
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::ChunkHash;
use dfs_env::Disk;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

const FILE: StateFile<Vec<ChunkHash>> = StateFile {
    name: "damaged-chunks",
    description: "the list of corrupt chunks",
    magic: b"",
    body_bytes: BodyBytes::AtMost(QUARANTINED_MAX * HASH_BYTES),
    encode: |hashes| encode(hashes),
    decode,
};
const UNVERIFIED: StateFile<ScrubPosition> = StateFile {
    name: "unverified",
    description: "the progress of the disk's verification",
    magic: b"dfs-unvf",
    // Nearly all of it is for the suspect packs.
    body_bytes: BodyBytes::AtMost(16 << 10),
    encode: |position| codec::encode(position),
    decode: |body| codec::decode(body).ok(),
};
const HASH_BYTES: usize = 32;
/// Delay before saving. Corruption often comes in bursts, and each save rewrites the entire file.
const SAVE_DELAY: Duration = Duration::from_millis(100);
/// Delay before retrying a failed save.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Restores the saved quarantine, for the chunks that are still in the index.
///
/// It may include a chunk that was repaired just before the previous process exited. That copy is
/// intact, and is rewritten once more from its own data.
pub(crate) async fn restore_quarantine(core: &Arc<Core>, dir: &Path) {
    let hashes = match FILE.read_if_intact(&*core.env.disk, dir).await {
        Ok(hashes) => hashes.unwrap_or_default(),
        Err(error) => {
            tracing::warn!(%error, "cannot read the list of corrupt chunks");
            return;
        }
    };
    for hash in hashes {
        // A chunk with an unreadable row counts as absent anyway.
        let stored = core
            .index
            .list(hash, next_hash(hash), 1)
            .await
            .unwrap_or_default();
        for (id, _) in &stored {
            // The file has only hashes. If several fragments share one, find the corrupt ones again.
            if stored.len() == 1 || check::verify(core, *id).await.is_err() {
                core.quarantine.add(*id);
            }
        }
    }
}

/// Durably declares all chunks in a directory unverified. Its store must not be open.
pub(crate) async fn mark_unverified(disk: &dyn Disk, dir: &Path) -> Result<()> {
    UNVERIFIED
        .write(disk, dir, &ScrubPosition::start(u64::MAX))
        .await
}

/// Takes the unverified chunks of an adopted disk out of use. Call it before the store is used.
pub(crate) async fn restore_unverified(core: &Core, dir: &Path) -> Result<()> {
    let mut from = match UNVERIFIED.read(&*core.env.disk, dir).await? {
        Contents::Missing => return Ok(()),
        Contents::Intact(from) => from,
        Contents::Corrupt | Contents::Unreadable(_) => ScrubPosition::start(u64::MAX),
    };
    // What is written from now on counts.
    from.packs.end = from.packs.end.min(core.index.packs_end());
    core.quarantine.set_unverified_from(Some(from), 0);
    Ok(())
}

/// Saves the position from which chunks are unverified. A removal that a crash undoes only repeats work.
async fn save_unverified(disk: &dyn Disk, dir: &Path, from: Option<ScrubPosition>) -> Result<()> {
    if let Some(from) = from {
        return UNVERIFIED.write(disk, dir, &from).await;
    }
    let path = UNVERIFIED.path(dir);
    match disk.remove(&path).await {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(Error::io("remove", &path, &e)),
        _ => Ok(()),
    }
}

/// Saves the quarantine after each change, until the store is dropped.
pub(crate) async fn save_quarantine(core: Arc<Core>, dir: PathBuf, mut stop: watch::Receiver<()>) {
    let mut pause = SAVE_DELAY;
    while debounce(&core.quarantine.changed, pause, &mut stop).await {
        let is_adopted = core.quarantine.is_adopted();
        let from = core.quarantine.unverified_from();
        let mut hashes = Vec::from_iter(core.quarantine.all().iter().map(|id| id.chunk.hash));
        hashes.dedup();
        pause = SAVE_DELAY;
        let mut saved = FILE.write(&*core.env.disk, &dir, &hashes).await;
        if saved.is_ok() && is_adopted {
            saved = save_unverified(&*core.env.disk, &dir, from).await;
        }
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot save the list of corrupt chunks; will retry");
            core.quarantine.changed.notify_one();
            pause = RETRY_DELAY;
        }
    }
}

/// Flushes the index a fixed delay after its first change, until the store is dropped.
pub(crate) async fn flush_index(core: Arc<Core>, mut stop: watch::Receiver<()>) {
    while debounce(&core.index.dirty, core.options.index_flush_after, &mut stop).await {
        if let Err(error) = core.index.flush().await {
            if core.guard.check().is_err() {
                return;
            }
            tracing::warn!(%error, "cannot flush the pack index; will retry");
            core.index.dirty.notify_one();
        }
    }
}

/// Waits for a change, and then for `delay`. Returns false as soon as the store is dropped.
async fn debounce(changed: &Notify, delay: Duration, stop: &mut watch::Receiver<()>) -> bool {
    let due = async {
        changed.notified().await;
        tokio::time::sleep(delay).await;
    };
    tokio::select! {
        biased;
        _ = stop.changed() => false,
        () = due => true,
    }
}

fn encode(hashes: &[ChunkHash]) -> Vec<u8> {
    hashes.iter().flat_map(|hash| hash.0).collect()
}

fn decode(body: &[u8]) -> Option<Vec<ChunkHash>> {
    let (hashes, rest) = body.as_chunks::<HASH_BYTES>();
    let hashes = hashes.iter().map(|hash| ChunkHash(*hash));
    rest.is_empty().then(|| hashes.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_round_trips_and_detects_corruption() {
        for count in 0..3 {
            FILE.assert_detects_corruption((1..=count).map(|n| ChunkHash([n; 32])).collect());
        }
        assert_eq!(decode(&[1, 2, 3]), None);
    }
}
