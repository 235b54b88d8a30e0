//! Persists the schedule and progress of all scrubs of a node. Used by the scrubber in `node`.
//!
//! `DATA/scrubbed` is a state file with a codec body. It is in the data directory, so it can be saved
//! while a chunk disk is full. Durations are the accumulated uptime of the processes on this directory,
//! by their monotonic clocks. No wall clock is compared.

use crate::state_file::{BodyBytes, Contents, StateFile};
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ChunkHash, WallTime};
use dfs_env::Disk;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

const FILE: StateFile<ScrubCheckpoints> = StateFile {
    name: "scrubbed",
    description: "the scrub progress file",
    magic: b"dfs-scrb",
    // A checkpoint takes at most a few KiB, nearly all for its suspect packs.
    body_bytes: BodyBytes::AtMost(4 << 20),
    encode: |checkpoints| codec::encode(checkpoints),
    decode: |body| codec::decode(body).ok(),
};

/// The contents of the file.
pub type ScrubCheckpoints = BTreeMap<ScrubTarget, ScrubCheckpoint>;

/// What one scrubber verifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScrubTarget {
    /// The records of all metadata replicas.
    Records,
    /// The chunks in the data directory.
    DataDir,
    /// The chunks of the disk with this id in its marker, wherever it is mounted.
    Disk(u64),
}

/// The state of one scrubber.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubCheckpoint {
    /// Uptime since the last complete run began, or since the node has had the target. Nothing there
    /// has been unverified for longer.
    pub age_ms: u64,
    /// When the last complete run ended; `None`: never.
    pub completed: Option<WallTime>,
    /// Chunks that the current or last run has read.
    pub verified: u64,
    /// Those of them that were corrupt or unreadable.
    pub corrupt: u64,
    /// `None` between runs.
    pub run: Option<ScrubRun>,
}

/// An unfinished run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubRun {
    /// An operator has asked for it.
    pub is_requested: bool,
    /// Uptime since it began.
    pub elapsed_ms: u64,
    pub read_bytes: u64,
    /// `None` before the first step, and for records.
    pub position: Option<ScrubPosition>,
}

/// What a run has yet to verify on a disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubPosition {
    /// The numbers of the packs that it has not read. Later packs were written during the run.
    pub packs: Range<u64>,
    /// Packs in which it has not found all records that the index has.
    pub suspect_packs: BTreeSet<u64>,
    /// Where the pass over the index continues, which follows that over the packs.
    pub next_chunk: ChunkHash,
}

impl ScrubPosition {
    /// Returns the start of a run over all files, and the packs with numbers below `packs_end`.
    pub(crate) fn start(packs_end: u64) -> ScrubPosition {
        ScrubPosition {
            packs: 0..packs_end,
            suspect_packs: BTreeSet::new(),
            next_chunk: ChunkHash([0; 32]),
        }
    }

    /// Returns whether the first pass has not accounted for the records of a pack.
    pub(crate) fn has_pack(&self, pack: u64) -> bool {
        self.packs.contains(&pack) || self.suspect_packs.contains(&pack)
    }

    /// Returns whether the run has yet to verify a chunk in this pack, or with `None` in a file.
    pub(crate) fn has_chunk(&self, hash: ChunkHash, pack: Option<u64>) -> bool {
        hash >= self.next_chunk && pack.is_none_or(|pack| self.has_pack(pack))
    }
}

/// Reads the saved checkpoints. There are none if the file is missing.
///
/// # Errors
/// `corrupt`; any I/O error.
pub async fn read(disk: &dyn Disk, dir: &Path) -> Result<ScrubCheckpoints> {
    match FILE.read(disk, dir).await? {
        Contents::Intact(checkpoints) => Ok(checkpoints),
        Contents::Missing => Ok(ScrubCheckpoints::new()),
        Contents::Corrupt => {
            let why = format!("{} is corrupt", FILE.description);
            Err(Error::corrupt(why).at(FILE.path(dir).display()))
        }
        Contents::Unreadable(error) => Err(error),
    }
}

/// Saves the checkpoints. Durable on return.
pub async fn write(disk: &dyn Disk, dir: &Path, checkpoints: &ScrubCheckpoints) -> Result<()> {
    FILE.write(disk, dir, checkpoints).await
}
