//! The manifest: the row that lists the runs, and the choice of the next merge.

use crate::meta::node_rows;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::Result;
use dfs_env::kv::Emit;
use dfs_env::{KvOp, KvRead};
use serde::{Deserialize, Serialize};

const MANIFEST_KEY: [u8; 1] = [6];
/// Added to a run's id in the keys of its block list, which thus has other pages than the blocks.
const BLOCK_LIST_BIT: u32 = 1 << 31;

/// A flush adds its records to the newest run while that has at most this many bytes.
const SMALL_RUN_BYTES: u64 = 64 << 10;
/// A run is merged into the next older one unless that is more than this many times as large. A
/// merge then rewrites at most as many bytes for each one that it moves, and 32 GiB make seven runs.
const SIZE_RATIO: u64 = 8;
/// From this many runs on, merges come before flushes, because a read looks into each run.
const RUNS_MAX: usize = 12;
/// A step of a merge reads and writes one in this many bytes of all runs, within the bounds below. The
/// database needs about twice a step in free pages, and a flush waits for at most one step.
const MERGE_STEP_SHARE: u64 = 32;
const MERGE_STEP_BYTES_MIN: u64 = 128 << 10;
const MERGE_STEP_BYTES_MAX: u64 = 4 << 20;

/// The runs, the newest first. An empty one is dropped by the next change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub(super) runs: Vec<Run>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    /// Starts the engine keys of its blocks. It is never 0, and is reused once the run is gone.
    pub id: u32,
    /// The total size of its blocks. Only the choice of merges relies on it.
    pub bytes: u64,
    /// The key from which the merge into the next older run goes on; `None`: none is in progress.
    pub merging_from: Option<Bytes>,
    /// What the last merge left behind. Corrupt blocks cannot be merged, so the run must grow first.
    pub left_bytes: u64,
}

/// How far the merges of runs are behind the flushes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MergeBacklog {
    Empty,
    /// A merge is due.
    Normal,
    /// A merge is due, and a further run would slow reads too much.
    Excessive,
}

impl Run {
    pub fn is_small(&self) -> bool {
        self.bytes <= SMALL_RUN_BYTES
    }

    /// Returns the engine key of a position in this run.
    pub fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.id.to_be_bytes()[..], key].concat()
    }

    /// Returns the engine key of a position in this run's block list.
    pub fn list_key(&self, key: &[u8]) -> Vec<u8> {
        [&self.list_prefix()[..], key].concat()
    }

    pub fn list_prefix(&self) -> [u8; 4] {
        (self.id | BLOCK_LIST_BIT).to_be_bytes()
    }

    pub fn put_block(&mut self, last_key: &[u8], block: Bytes, emit: &mut Emit<'_>) -> Result<()> {
        self.bytes += block.len() as u64;
        emit(KvOp::Put(self.key(last_key).into(), block))?;
        emit(KvOp::Put(self.list_key(last_key).into(), Bytes::new()))
    }

    /// Deletes a block of this size, without regard to its content.
    pub fn delete_block(
        &mut self,
        last_key: &[u8],
        bytes: usize,
        emit: &mut Emit<'_>,
    ) -> Result<()> {
        self.bytes = self.bytes.saturating_sub(bytes as u64);
        emit(KvOp::Delete(self.key(last_key).into()))?;
        emit(KvOp::Delete(self.list_key(last_key).into()))
    }
}

impl Manifest {
    /// Reads the manifest.
    ///
    /// # Errors
    /// `corrupt` if it fails its checksum.
    pub fn load(engine: &dyn KvRead) -> Result<Manifest> {
        Ok(node_rows::get(engine, &MANIFEST_KEY)?.unwrap_or_default())
    }

    /// Returns the operation that stores the manifest.
    pub(super) fn save(&self) -> KvOp {
        if self.runs.is_empty() {
            return node_rows::delete(&MANIFEST_KEY);
        }
        node_rows::put(&MANIFEST_KEY, &codec::encode(self))
    }

    /// Returns empty runs with all ids that are not in use.
    pub(super) fn unused_runs(&self) -> impl Iterator<Item = Run> {
        let is_unused = |id: &u32| self.runs.iter().all(|run| run.id != *id);
        (1..BLOCK_LIST_BIT).filter(is_unused).map(|id| Run {
            id,
            ..Run::default()
        })
    }

    /// Returns the position of the run to merge into the next. Small runs come first, so that a long
    /// merge lets none pile up.
    pub(super) fn next_merge(&self) -> Option<usize> {
        self.runs.windows(2).position(|pair| {
            let newer = &pair[0];
            let has_grown = !newer.is_small() && newer.bytes > newer.left_bytes;
            newer.merging_from.is_some()
                || (has_grown && newer.bytes.saturating_mul(SIZE_RATIO) >= pair[1].bytes)
        })
    }

    /// Returns how many bytes a step of a merge should read and write.
    pub fn merge_step_bytes(&self) -> usize {
        let share = self.runs.iter().map(|run| run.bytes / MERGE_STEP_SHARE);
        (share.sum::<u64>()).clamp(MERGE_STEP_BYTES_MIN, MERGE_STEP_BYTES_MAX) as usize
    }

    pub fn backlog(&self) -> MergeBacklog {
        match self.next_merge() {
            None => MergeBacklog::Empty,
            Some(_) if self.runs.len() < RUNS_MAX => MergeBacklog::Normal,
            Some(_) => MergeBacklog::Excessive,
        }
    }
}
