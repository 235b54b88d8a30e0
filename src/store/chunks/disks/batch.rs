//! Reads many records for the repair of another node: in the order of each disk, and neighbours at
//! once. It only leaves out what it cannot read. The read of a single chunk finds out why.

use crate::chunks::disks::set::{ChunkDisks, Working};
use crate::chunks::index::rows::Location;
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::layout::{RecordHeader, fragment_len};
use crate::chunks::options::REPAIR_BATCH_BYTES;
use crate::chunks::pack::record;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::{KIB, MIB};
use dfs_core::types::{Compression, FragmentId};
use futures::future::BoxFuture;

/// Gaps between records that are read rather than skipped. A hard disk passes the first in less time
/// than a seek takes.
const GAP_BYTES_MAX_IF_SEEKS: u64 = MIB;
const GAP_BYTES_MAX: u64 = 16 * KIB;

/// The number of a disk among the working ones, and the pack and offset if the fragment is a record.
type Place = (u32, Option<(u64, u64)>);

/// A verified fragment, with all that a copy needs.
pub struct WholeFragment {
    pub id: FragmentId,
    /// Uncompressed.
    pub bytes: Bytes,
    pub compression: Compression,
    pub trailer: Option<FragmentTrailer>,
}

impl ChunkDisks {
    /// Returns the disk of each fragment, and for a record its pack and offset. `None`: it is absent,
    /// known to be corrupt or on a hung disk. Reads only the indexes.
    pub fn places_of<'a>(
        &'a self,
        ids: &'a [FragmentId],
    ) -> BoxFuture<'a, Result<Vec<Option<Place>>>> {
        Box::pin(async move {
            let place = |(disk, location): (usize, Location)| match location {
                Location::Pack { address, .. } => {
                    (disk as u32, Some((address.pack, address.offset)))
                }
                Location::File { .. } => (disk as u32, None),
            };
            let located = find_usable(&self.working(), ids).await?;
            Ok(located.into_iter().map(|it| it.map(place)).collect())
        })
    }

    /// Adds to `found` those of these fragments that are intact records, up to [`REPAIR_BATCH_BYTES`].
    /// It yields to clients, and may be cancelled.
    ///
    /// # Errors
    /// Those of the indexes.
    pub fn read_records<'a>(
        &'a self,
        ids: &'a [FragmentId],
        found: &'a mut Vec<WholeFragment>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let disks = self.working();
            let mut records = vec![Vec::new(); disks.len()];
            let mut bytes = 0;
            for (id, located) in ids.iter().zip(find_usable(&disks, ids).await?) {
                if let Some((disk, Location::Pack { address, encoding })) = located {
                    bytes += u64::from(fragment_len(*id, encoding.chunk_len));
                    if bytes <= REPAIR_BATCH_BYTES {
                        records[disk].push(RecordHeader::at(address, *id, encoding));
                    }
                }
            }
            for (working, headers) in disks.iter().zip(records) {
                let core = &working.1.core;
                for run in runs_of(headers, core.io.seeks, core.options.run_bytes) {
                    found.extend(read_run(working, &run).await.unwrap_or_default());
                }
            }
            Ok(())
        })
    }
}

/// Returns for each fragment the position of a disk that can serve it, and its location there.
async fn find_usable(
    disks: &[Working],
    ids: &[FragmentId],
) -> Result<Vec<Option<(usize, Location)>>> {
    let mut found = vec![None; ids.len()];
    for (number, (disk, store)) in disks.iter().enumerate() {
        if disk.health.monitor.is_hung() {
            continue;
        }
        let located = store.core.index.get_many(ids.to_vec()).await?;
        for ((id, location), found) in ids.iter().zip(located).zip(&mut found) {
            let usable = location.filter(|it| !store.core.is_unusable(id, it));
            *found = usable.map(|it| (number, it)).or(*found);
        }
    }
    Ok(found)
}

/// Sorts the records of one disk, and divides them into those that are read at once.
fn runs_of(mut headers: Vec<RecordHeader>, seeks: bool, run_bytes: u64) -> Vec<Vec<RecordHeader>> {
    let gap_max = if seeks {
        GAP_BYTES_MAX_IF_SEEKS
    } else {
        GAP_BYTES_MAX
    };
    headers.sort_unstable_by_key(RecordHeader::address);
    let mut runs: Vec<Vec<RecordHeader>> = Vec::new();
    for header in headers {
        let continues = |run: &&mut Vec<RecordHeader>| {
            let last = run[run.len() - 1];
            header.pack == last.pack
                && header.offset <= last.end() + gap_max
                && header.offset < run[0].offset + run_bytes
        };
        match runs.last_mut().filter(continues) {
            Some(run) => run.push(header),
            None => runs.push(vec![header]),
        }
    }
    runs
}

/// Returns the intact records of a run; `None` if it cannot be read.
async fn read_run((disk, store): &Working, run: &[RecordHeader]) -> Option<Vec<WholeFragment>> {
    let core = &store.core;
    let start = run.first()?.offset;
    let len = run.last()?.data_range().end - start;
    let file = core.packs.file(run[0].pack).await.ok()?;
    let turn = core.io.share.turn(len).await;
    let bytes = file.read_once(start, len as usize).await.ok()?;
    drop(turn);
    let mut intact = Vec::new();
    for header in run {
        let from = ((header.offset - start) as usize).min(bytes.len());
        if let Ok(record) = record::decode(&core.env, *header, bytes.slice(from..)).await {
            intact.push(WholeFragment {
                id: header.id,
                // A slice would keep the gaps in memory.
                bytes: Bytes::copy_from_slice(&record.fragment),
                compression: header.encoding.compression(),
                trailer: record.trailer,
            });
        }
    }
    // Invariant 1.
    (!disk.health.has_failed()).then_some(intact)
}
