//! Persists scrub progress across restarts. Used by the scrubber in `node`.
//!
//! `DIR/scrubbed` is a state file whose body is milliseconds (u64, little-endian), flags (u8;
//! 1: in progress, 2: requested) and a hash (32 bytes).
//!
//! The time is the accumulated uptime of the processes on this directory, by their monotonic
//! clocks. No wall clock is compared.

use crate::state_file::{BodyBytes, Contents, StateFile};
use dfs_core::error::Result;
use dfs_core::types::ChunkHash;
use dfs_env::Disk;
use std::path::Path;

const FILE: StateFile<ScrubCheckpoint> = StateFile {
    name: "scrubbed",
    description: "the scrub progress file",
    magic: b"",
    body_bytes: BodyBytes::Fixed(8 + 1 + 32),
    encode,
    decode,
};

const IN_PROGRESS: u8 = 1;
const REQUESTED: u8 = 2;

/// The saved progress of the scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubCheckpoint {
    /// Uptime in milliseconds since the last complete scrub was due, or since it ended if it was
    /// requested early.
    pub since_ms: u64,
    /// The first chunk that the running scrub has not verified; `None` if no scrub is running.
    pub next_chunk: Option<ChunkHash>,
    /// An operator has requested the running scrub or, if none is running, the next one.
    pub is_requested: bool,
}

/// Reads the saved progress. Returns the default if the file is missing or corrupt.
///
/// # Errors
/// Any I/O error.
pub async fn read(disk: &dyn Disk, dir: &Path) -> Result<ScrubCheckpoint> {
    match FILE.read(disk, dir).await? {
        Contents::Intact(checkpoint) => Ok(checkpoint),
        Contents::Missing => Ok(ScrubCheckpoint::default()),
        Contents::Corrupt => {
            let path = FILE.path(dir);
            let what = FILE.description;
            tracing::warn!(path = %path.display(), "{what} is corrupt; the scrub starts over");
            Ok(ScrubCheckpoint::default())
        }
        Contents::Unreadable(error) => Err(error),
    }
}

/// Saves the progress. Durable on return.
pub async fn write(disk: &dyn Disk, dir: &Path, checkpoint: ScrubCheckpoint) -> Result<()> {
    FILE.write(disk, dir, &checkpoint).await
}

fn encode(checkpoint: &ScrubCheckpoint) -> Vec<u8> {
    let mut bytes = checkpoint.since_ms.to_le_bytes().to_vec();
    let mut flags = 0;
    if checkpoint.next_chunk.is_some() {
        flags |= IN_PROGRESS;
    }
    if checkpoint.is_requested {
        flags |= REQUESTED;
    }
    bytes.push(flags);
    bytes.extend_from_slice(&checkpoint.next_chunk.map_or([0; 32], |hash| hash.0));
    bytes
}

fn decode(body: &[u8]) -> Option<ScrubCheckpoint> {
    let (since, rest) = body.split_first_chunk::<8>()?;
    let (flags, hash) = rest.split_first()?;
    let hash = ChunkHash(hash.try_into().ok()?);
    Some(ScrubCheckpoint {
        since_ms: u64::from_le_bytes(*since),
        next_chunk: (flags & IN_PROGRESS != 0).then_some(hash),
        is_requested: flags & REQUESTED != 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_round_trips_and_detects_corruption() {
        let at = Some(ChunkHash([7; 32]));
        for checkpoint in [
            ScrubCheckpoint::default(),
            ScrubCheckpoint {
                since_ms: 1 << 40,
                next_chunk: at,
                is_requested: true,
            },
        ] {
            FILE.assert_detects_corruption(checkpoint);
        }
    }
}
