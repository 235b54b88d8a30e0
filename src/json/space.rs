//! Where the space of the cluster goes.

use dfs_core::types::DfsPath;
use dfs_proto::space::{Content, SnapshotBytes, SpaceReport};
use serde::Serialize;
use utoipa::ToSchema;

/// The space of the cluster, in bytes. A figure that is unknown is `null`. An ordinary user gets
/// only `capacity`, `available` and `copies`.
///
/// `capacity`, `available` and the figures from `live` to `dedup_saved` count each byte once,
/// however many copies it has. `metadata` and the `raw_` figures are sums over all disks.
#[derive(Serialize, ToSchema)]
#[schema(as = Space)]
pub struct DfJson {
    /// The content that the disks would hold if they were empty.
    pub capacity: Option<u64>,
    /// The content that they can still take.
    pub available: Option<u64>,
    /// The copies that are stored of each chunk.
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
    /// What nothing needs, and garbage collection has not deleted yet.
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
    /// All copies of all chunks.
    pub raw_chunks: Option<u64>,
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
}

impl DfJson {
    pub fn new(report: &SpaceReport) -> DfJson {
        let count = report.count.as_ref();
        let content = count.and_then(|count| count.content.as_ref());
        let figure = |of: fn(&Content) -> u64| content.map(of);
        let of_count = count.iter().flat_map(|count| &count.problems);
        let SnapshotBytes(snapshots) = report.extensions.get().unwrap_or_default();
        let stored = content.and_then(Content::stored);
        DfJson {
            capacity: report.usable.map(|it| it.total),
            available: report.usable.map(|it| it.available),
            copies: report.copies,
            live: figure(|it| it.live),
            versions: figure(|it| it.versions),
            trash: figure(|it| it.trash),
            uploads: figure(|it| it.uploads),
            snapshots: content.map(|_| snapshots),
            garbage: content.and_then(Content::garbage),
            stored: stored.map(|bytes| bytes.saturating_add(snapshots)),
            inline: figure(|it| it.inline),
            dedup_saved: figure(|it| it.dedup_saved),
            raw_total: report.raw.map(|it| it.total),
            raw_available: report.raw.map(|it| it.available),
            raw_chunks: count.and_then(|count| Some(count.disks?.chunks)),
            metadata: count.and_then(|count| Some(count.disks?.metadata)),
            counted_ms_ago: count.map(|count| count.age_ms),
            counting: report.is_counting,
            estimated: content.is_some_and(|it| it.is_estimate),
            problems: report.problems.iter().chain(of_count).cloned().collect(),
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
