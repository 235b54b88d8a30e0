//! Creates a segment: writes its header and checkpoint, then renames it into place. Called by
//! recovery and the writer.

use crate::wal::batch::{self, PendingRecord};
use crate::wal::format::{self, GroupMeta, Kind, SegmentHeader};
use crate::wal::segment;
use crate::wal::shared::Shared;
use crate::wal::state::Segment;
use bytes::Bytes;
use dfs_core::types::GroupId;
use dfs_env::DiskFile;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// A segment is at least this many times as long as its checkpoint. One that the checkpoint of many
/// groups nearly filled would take a single append, and every append would wait for a new segment.
const CHECKPOINT_FACTOR: u64 = 4;

/// The segment that receives appends.
pub(crate) struct ActiveSegment {
    pub number: u64,
    pub seed: u32,
    pub file: Arc<dyn DiskFile>,
    /// Length of the file.
    pub bytes: u64,
    /// Offset of the next batch.
    pub end: u64,
    /// End offset of the last synced batch.
    pub synced_end: u64,
}

/// The state of the log that a new segment continues from.
pub(crate) struct PreviousSegment {
    pub number: u64,
    /// End offset of its valid bytes.
    pub end: u64,
    /// Sequence of the next batch.
    pub sequence: u64,
    /// Batches up to this one are synced.
    pub synced: u64,
}

/// Creates the next segment, with space for `bytes` after its checkpoint. The header and checkpoint
/// are durable before the rename, and the rename is durable before anything else is written
/// (invariant 3). If the disk is full, the file is removed and nothing has changed.
pub(crate) async fn create_segment(
    shared: &Arc<Shared>,
    durable: &BTreeMap<GroupId, GroupMeta>,
    previous: &PreviousSegment,
    bytes: u64,
) -> io::Result<ActiveSegment> {
    let number = previous.number + 1;
    let seed = format::checksum_seed(shared.salt, number);
    let records = checkpoint(durable);
    let encode_copy = |sequence| batch::encode(seed, sequence, previous.synced, &[], &records);
    let copies = [
        encode_copy(previous.sequence),
        encode_copy(previous.sequence + 1),
    ];
    let end = copies
        .iter()
        .fold(format::RECORDS_OFFSET, |end, copy| end + copy.bytes);
    let default_bytes = shared.options.segment_bytes;
    let length = default_bytes
        .max(CHECKPOINT_FACTOR * (end - format::RECORDS_OFFSET))
        .max(format::padded(end.saturating_add(bytes)));
    if length > u64::from(u32::MAX) {
        let what = format!("a log segment of {length} bytes would be needed (limit 4 GiB)");
        return Err(io::Error::other(what));
    }
    let (preallocated, file) = shared
        .preallocator
        .take(&shared.env, &shared.dir, default_bytes)
        .await?;
    let header = SegmentHeader {
        number,
        salt: shared.salt,
        bytes: length,
        first_batch: previous.sequence,
        previous_end: previous.end,
    };
    let mut parts = vec![Bytes::from(header.encode())];
    copies.into_iter().for_each(|copy| parts.extend(copy.parts));
    let disk = &shared.env.disk;
    let path = segment::path(&shared.dir, number);
    let install = async {
        segment::zero(file.as_ref(), default_bytes, length).await?;
        file.write_sync(0, parts).await?;
        disk.rename(&preallocated, &path).await
    };
    if let Err(error) = install.await {
        segment::remove_if_disk_full(disk.as_ref(), &preallocated, &error).await;
        return Err(error);
    }
    disk.sync_dir(&shared.dir).await?;
    let segment = Segment {
        file: file.clone(),
        bytes: length,
        live: BTreeMap::new(),
    };
    shared.state.lock().segments.insert(number, segment);
    shared
        .preallocator
        .prepare(&shared.env, &shared.dir, default_bytes);
    Ok(ActiveSegment {
        number,
        seed,
        file,
        bytes: length,
        end,
        synced_end: end,
    })
}

fn checkpoint(durable: &BTreeMap<GroupId, GroupMeta>) -> Vec<PendingRecord> {
    durable
        .iter()
        .map(|(group, meta)| PendingRecord {
            kind: Kind::Checkpoint,
            group: *group,
            position: meta.last,
            payload: meta.encode().into(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::wal::tests::{append, open, run, sized_entry};
    use dfs_core::types::GroupId;
    use dfs_env::sim::SimDisk;
    use futures::future::try_join_all;

    #[test]
    fn appends_share_a_segment_when_the_checkpoint_exceeds_the_segment_size() {
        run(async {
            let (wal, _) = open(&SimDisk::new(1)).await;
            let append_to_all = |index| {
                let groups = (1..=100).map(GroupId);
                try_join_all(groups.map(|g| append(&wal, g, vec![sized_entry(g, 1, index, 10)])))
            };
            let newest = || *wal.shared.state.lock().segments.keys().last().unwrap();
            append_to_all(1).await.unwrap();
            let before = newest();
            append_to_all(2).await.unwrap();
            assert!(newest() <= before + 1, "{before}, then {}", newest());
        });
    }
}
