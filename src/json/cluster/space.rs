//! Where the space of the cluster goes.

pub(crate) mod quota;

use dfs_core::types::{DfsPath, Redundancy};
use dfs_proto::space::{Content, Growth, SpaceReport};
use dfs_proto::{StoredChunks, ToleratedFailures, UsableSpace};
use serde::Serialize;
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// The space of the cluster, in bytes. A figure that is unknown is `null`. An ordinary user gets
/// only `capacity`, `available`, `copies` and `failures_tolerated`.
///
/// `capacity`, `available` and the figures from `live` to `dedup_saved` count each byte once,
/// however many copies it has. `metadata` and the `raw_` figures are sums over all disks.
#[derive(Serialize, ToSchema)]
#[schema(as = Space)]
pub struct DfJson {
    /// The content that the disks would hold if they were empty, with the default redundancy.
    pub capacity: Option<u64>,
    /// The content that they can still take.
    pub available: Option<u64>,
    /// The copies that are stored of a chunk with the default redundancy.
    pub copies: u32,
    /// The current versions of files.
    pub live: Option<u64>,
    /// What only old versions need.
    pub versions: Option<u64>,
    /// What only removed files need, which can still be undeleted.
    pub trash: Option<u64>,
    /// What only unfinished uploads need.
    pub uploads: Option<u64>,
    /// What only snapshots need.
    pub snapshots: Option<u64>,
    /// What nothing needs, and garbage collection has not deleted yet. It includes `raw_dead`,
    /// divided by `copies`.
    pub garbage: Option<u64>,
    /// The sum of `live`, `versions`, `trash`, `uploads`, `snapshots` and `garbage`.
    pub stored: Option<u64>,
    /// The part of `stored` that is inline in the metadata, and not in chunks.
    pub inline: Option<u64>,
    /// What would be stored in addition if files and versions did not share equal content.
    pub dedup_saved: Option<u64>,
    /// The size of the file systems that hold the chunks.
    pub raw_total: Option<u64>,
    /// Their free space.
    pub raw_available: Option<u64>,
    /// All replicas and fragments of all chunks, after compression.
    pub raw_chunks: Option<u64>,
    /// Deleted chunks that use space in packs until those are compacted.
    pub raw_dead: Option<u64>,
    /// The databases and logs of all nodes.
    pub metadata: Option<u64>,
    /// The age of the count behind `live` to `dedup_saved`, `raw_chunks` and `metadata`.
    pub counted_ms_ago: Option<u64>,
    /// A newer count is running.
    pub counting: bool,
    /// The figures from `live` to `dedup_saved` are estimated from a sample of the chunks.
    pub estimated: bool,
    /// Why figures are unknown.
    pub problems: Vec<String>,
    /// What `raw_chunks` would be larger by without compression.
    pub compression_saved: Option<u64>,
    /// The redundancies that are in use or still on the disks, the default first.
    pub by_redundancy: Vec<RedundancySpaceJson>,
    /// The mean rate at which `available` has fallen in the last day, without the effects of added or
    /// removed nodes and disks. Negative if it has risen; `null` until ten minutes are measured,
    /// and while chunks have been moving for more than ten minutes.
    pub growth_per_day: Option<i64>,
    /// The time over which that rate was measured.
    pub growth_observed_ms: Option<u64>,
    /// When nothing will be available at that rate; `null` if it is unknown or not positive.
    pub full_in_ms: Option<u64>,
}

/// The space of the chunks that have one redundancy. Small chunks of a directory with an erasure code
/// are replicated, and count for their replica count.
#[derive(Serialize, ToSchema)]
#[schema(as = RedundancySpace)]
pub struct RedundancySpaceJson {
    /// A replica count such as `3x`, or an erasure code such as `4+2`.
    pub redundancy: String,
    /// Its part of `stored`. Inline content has no redundancy of its own.
    pub bytes: Option<u64>,
    /// Its part of `raw_chunks`.
    pub raw_bytes: Option<u64>,
    /// Any this many more nodes can fail now, and its completely written chunks stay readable.
    pub failures_tolerated: Option<u32>,
    /// The content that the empty disks would hold if all of it had this redundancy.
    pub capacity: Option<u64>,
    /// The content that they can still take with this redundancy.
    pub available: Option<u64>,
}

impl DfJson {
    pub fn new(report: &SpaceReport) -> DfJson {
        let count = report.count.as_ref();
        let content = count.and_then(|count| count.content.as_ref());
        let figure = |of: fn(&Content) -> u64| content.map(of);
        let of_count = count.iter().flat_map(|count| &count.problems);
        let snapshots = count.map_or(0, |count| count.snapshot_bytes);
        let raw_dead = count.and_then(|count| Some(count.disks?.dead));
        let dead = raw_dead.unwrap_or(0) / u64::from(report.copies.max(1));
        let with_dead = |bytes: u64| bytes.saturating_add(dead);
        let stored = content.and_then(Content::stored).map(with_dead);
        let growth: Option<Growth> = report.extensions.get();
        let both = growth.zip(report.usable);
        let mut df = DfJson {
            capacity: report.usable.map(|it| it.total),
            available: report.usable.map(|it| it.available),
            copies: report.copies,
            live: figure(|it| it.live),
            versions: figure(|it| it.versions),
            trash: figure(|it| it.trash),
            uploads: figure(|it| it.uploads),
            snapshots: content.map(|_| snapshots),
            garbage: content.and_then(Content::garbage).map(with_dead),
            stored: stored.map(|bytes| bytes.saturating_add(snapshots)),
            inline: figure(|it| it.inline),
            dedup_saved: figure(|it| it.dedup_saved),
            raw_total: report.raw.map(|it| it.total),
            raw_available: report.raw.map(|it| it.available),
            raw_chunks: count.and_then(|count| Some(count.disks?.chunks)),
            raw_dead,
            metadata: count.and_then(|count| Some(count.disks?.metadata)),
            counted_ms_ago: count.map(|count| count.age_ms),
            counting: report.is_counting,
            estimated: content.is_some_and(|it| it.is_estimate),
            problems: report.problems.iter().chain(of_count).cloned().collect(),
            compression_saved: None,
            by_redundancy: Vec::new(),
            growth_per_day: growth.map(|it| it.bytes_per_day),
            growth_observed_ms: growth.map(|it| it.observed_ms),
            full_in_ms: both.and_then(|(growth, usable)| growth.full_in_ms(usable.available)),
        };
        df.add_redundancies(report);
        df
    }

    /// Fills in the figures of each redundancy.
    fn add_redundancies(&mut self, report: &SpaceReport) {
        let count = report.count.as_ref();
        let on_disk = self.raw_chunks.and(count).map(|it| &it.stored_chunks);
        let content = self.stored.and(count).map(|it| &it.chunk_bytes);
        let ToleratedFailures(tolerated) = &report.tolerated_by_redundancy;
        let UsableSpace(usable) = &report.usable_by_redundancy;
        let mut listed = BTreeSet::from([Redundancy::DEFAULT]);
        listed.extend(tolerated.keys());
        listed.extend(content.iter().flat_map(|it| it.0.keys()));
        self.compression_saved = on_disk.map(StoredChunks::saved_bytes);
        for redundancy in listed {
            self.by_redundancy.push(RedundancySpaceJson {
                redundancy: redundancy.to_string(),
                bytes: content.map(|it| it.0.get(&redundancy).copied().unwrap_or(0)),
                raw_bytes: on_disk.map(|it| it.get(redundancy).disk_bytes),
                failures_tolerated: tolerated.get(&redundancy).copied(),
                capacity: usable.get(&redundancy).map(|it| it.total),
                available: usable.get(&redundancy).map(|it| it.available),
            });
        }
    }
}

/// A line of `dfs du`.
#[derive(Serialize)]
pub struct DuJson<'a> {
    pub path: &'a DfsPath,
    /// Number of files and directories in the subtree; 0 for a file.
    pub entries: u64,
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::space::{DiskUse, SpaceCount};

    #[test]
    fn dead_bytes_are_garbage_and_the_parts_still_add_up() {
        let content = Content {
            live: 100,
            released: 5,
            unreferenced: Some(7),
            ..Content::default()
        };
        let disks = DiskUse {
            dead: 90,
            ..DiskUse::default()
        };
        let df = DfJson::new(&SpaceReport {
            copies: 3,
            count: Some(SpaceCount {
                content: Some(content),
                disks: Some(disks),
                ..SpaceCount::default()
            }),
            ..SpaceReport::default()
        });
        assert_eq!(
            [df.raw_dead, df.garbage, df.stored],
            [90, 42, 142].map(Some)
        );
    }
}
