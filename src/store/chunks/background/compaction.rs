//! Pack compaction: copies the live records of a half-dead pack to the active pack, marks the old
//! pack as retired, and removes it. Run by `ChunkStore`.
//!
//! Every step is crash-safe. A copied record counts only once it is durable, and the later of two
//! records of a chunk wins. The retirement marker is written only when the pack has no live record.
//! Recovery removes retired packs.

use crate::chunks::background::ops::{Op, Put};
use crate::chunks::core::Core;
use crate::chunks::corruption::ReadFailure;
use crate::chunks::index::rows::{Location, RecordAddress};
use crate::chunks::layout::data_start;
use crate::chunks::pack::scan::{Scan, Step};
use dfs_core::error::{Code, Error, Result};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

/// Maximum number of record copies in flight.
const MOVES_MAX: usize = 32;

/// Pause before a compaction that failed, as for lack of space, is tried again.
const RETRY_PAUSE: std::time::Duration = std::time::Duration::from_secs(30);

/// Compacts packs one at a time.
pub(crate) struct Compactor {
    core: Arc<Core>,
    ops: mpsc::Sender<Op>,
}

/// Packs that could not be emptied, with their dead record count at the time. A pack is retried
/// only after more of its records die.
pub(crate) type StuckPacks = HashMap<u64, u32>;

impl Compactor {
    pub fn new(core: Arc<Core>, ops: mpsc::Sender<Op>) -> Self {
        Compactor { core, ops }
    }

    /// Compacts every eligible pack and returns the number removed.
    pub async fn run(&self, stuck: &mut StuckPacks) -> Result<u64> {
        let mut removed = 0;
        let mut packs: Vec<(u64, u32, u32)> = self
            .core
            .index
            .rows()
            .into_iter()
            .map(|(pack, row)| (pack, row.records, row.dead_records))
            .collect();
        // Fewest live records first: a fully dead pack frees space without needing any.
        packs.sort_by_key(|(pack, records, dead)| (records.saturating_sub(*dead), *pack));
        for (pack, _, dead) in packs {
            if !self.core.is_compactable(pack) || stuck.get(&pack) == Some(&dead) {
                continue;
            }
            let emptied = match self.compact(pack).await {
                // An unopenable pack must not block the others.
                Err(_) if self.core.packs.is_unopenable(pack) => false,
                other => other?,
            };
            if emptied {
                stuck.remove(&pack);
                removed += 1;
            } else {
                let dead = self.core.index.row(pack).map_or(0, |row| row.dead_records);
                stuck.insert(pack, dead);
            }
        }
        Ok(removed)
    }

    /// Compacts one pack. Returns false if a live record could not be copied.
    async fn compact(&self, pack: u64) -> Result<bool> {
        let core = &self.core;
        let Some(row) = core.index.row(pack) else {
            return Ok(true);
        };
        if row.dead_records < row.records {
            self.copy_live(pack, data_start(row.slots)..row.end).await?;
        }
        match self.submit(|reply| Op::Retire { pack, reply }).await? {
            Err(error) if error.code == Code::Conflict => return Ok(false),
            other => other?,
        }
        // Recovery tolerates a stale index, so continue if the flush finds no space.
        match core.index.flush().await {
            Err(error) if error.code != Code::NoSpace => return Err(error),
            _ => {}
        }
        core.packs.remove(pack).await?;
        Ok(true)
    }

    async fn copy_live(&self, pack: u64, range: std::ops::Range<u64>) -> Result<()> {
        let core = &self.core;
        let path = core.packs.path(pack);
        let file = core.packs.file(pack).await;
        let file = file.map_err(|e| Error::io("open pack", &path, &e))?;
        let len_max = core.options.chunk_bytes_max;
        let mut scan = Scan::new(core.env.clone(), file, pack, range, false, len_max);
        let mut moves = Vec::new();
        while let Some(step) = scan.next().await {
            // A record with a corrupt header stays live, so the pack is kept.
            let Step::Record(header) = step else { continue };
            let address = RecordAddress {
                pack,
                offset: header.offset,
            };
            let location = Location::Pack {
                address,
                len: header.len,
            };
            if core.index.get(header.hash).await? != Some(location) {
                continue;
            }
            let permit = core
                .queued_bytes
                .clone()
                .acquire_many_owned(header.len)
                .await;
            let permit = permit.expect("the semaphores of a chunk store are never closed");
            let data = match core.read_record(address, header.len, header.hash).await {
                Ok(data) => data,
                Err(ReadFailure::Corrupt(corruption)) => {
                    core.report_corruption(header.hash, corruption);
                    continue;
                }
                Err(ReadFailure::Missing) => continue,
                Err(ReadFailure::Other(error)) => return Err(error),
            };
            let (reply, done) = oneshot::channel();
            let op = Op::Put(Put {
                hash: header.hash,
                data: vec![data],
                len: header.len,
                moved_from: Some(address),
                _permit: Some(permit),
                reply,
            });
            self.ops.send(op).await.map_err(|_| stopped())?;
            moves.push(done);
            if moves.len() >= MOVES_MAX {
                wait_for_moves(&mut moves).await?;
            }
        }
        wait_for_moves(&mut moves).await
    }

    async fn submit(
        &self,
        op: impl FnOnce(crate::chunks::background::ops::Reply) -> Op,
    ) -> Result<Result<()>> {
        let (reply, response) = oneshot::channel();
        self.ops.send(op(reply)).await.map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())
    }
}

async fn wait_for_moves(moves: &mut Vec<oneshot::Receiver<Result<bool>>>) -> Result<()> {
    for done in moves.drain(..) {
        done.await.map_err(|_| stopped())??;
    }
    Ok(())
}

pub(crate) fn stopped() -> Error {
    Error::unavailable("the chunk store has stopped").hint("restart the node")
}

/// Runs compaction whenever a pack may have become eligible, until the store is dropped.
pub(crate) async fn compact_packs(
    core: Arc<Core>,
    ops: mpsc::WeakSender<Op>,
    compacting: Arc<tokio::sync::Mutex<StuckPacks>>,
    mut stop: watch::Receiver<()>,
) {
    let mut has_failed = false;
    loop {
        tokio::select! {
            biased;
            _ = stop.changed() => return,
            () = core.compaction.notified() => {}
            () = tokio::time::sleep(RETRY_PAUSE), if has_failed => {}
        }
        let mut stuck = compacting.lock().await;
        let Some(ops) = ops.upgrade() else { return };
        let done = Compactor::new(core.clone(), ops).run(&mut stuck).await;
        has_failed = done.is_err();
        if let Err(error) = done {
            tracing::warn!(%error, "cannot compact a pack; will retry later");
        }
    }
}
