//! Pure: the JSON forms of the ring, repair, scrub, garbage collection and unfinished uploads.

use crate::view::json_view;
use dfs_core::types::DfsPath;
use dfs_proto::{
    ChunkLocation, FragmentLocation, PlanInfo, RepairInfo, RingInfo, ScrubInfo, ShareInfo,
};
use serde::Serialize;

json_view! {
    /// The document of `dfs ring get`.
    pub struct RingJson(it: RingInfo) {
        "epochs": it.epochs,
        "shares": Vec::from_iter(it.shares.iter().map(ShareJson)),
        "vacancies": it.vacancies,
    }
}

json_view! {
    /// The document of `dfs ring plan`.
    pub struct RingPlanJson(it: PlanInfo) {
        "shares": Vec::from_iter(it.shares.iter().map(ShareJson)),
        "moved": it.moved,
    }
}

json_view! {
    /// A node's share of the ring.
    struct ShareJson(it: ShareInfo) {
        "node": it.node,
        "weight": it.weight,
        "share": it.share,
        "fair": it.fair,
    }
}

json_view! {
    /// A chunk, with its owners and the nodes that have it.
    pub struct LocatedChunkJson(it: ChunkLocation) {
        "hash": it.hash.to_string(),
        "len": it.len,
        "owners": it.owners(),
        "present": it.present(),
        "redundancy": it.redundancy.to_string(),
        "fragments": Vec::from_iter(it.fragments.iter().map(FragmentJson)),
    }
}

json_view! {
    /// A fragment of an erasure code, or a replica, whose index is always 0.
    struct FragmentJson(it: FragmentLocation) {
        "index": it.index,
        "owner": it.owner,
        "holders": it.holders,
    }
}

json_view! {
    /// A node's row in `dfs repair`.
    pub struct RepairJson(it: RepairInfo) {
        "node": it.node,
        "wanted": it.wanted,
        "missing": it.missing,
        "misplaced": it.misplaced,
        "lost": it.lost,
        "surplus": it.excess,
        "copied": it.copied,
        "copied_bytes": it.copied_bytes,
        "counted_ms_ago": it.counted_ms_ago,
        "running": it.running,
        "missing_bytes": it.missing_bytes,
        "bytes_per_second": it.bytes_per_second,
        "remaining_seconds": it.remaining_seconds(),
    }
}

json_view! {
    /// A node's row in `dfs scrub`.
    pub struct ScrubJson(it: ScrubInfo) {
        "node": it.node,
        "verified": it.verified,
        "chunks": it.chunks,
        "damaged": it.corrupt,
        "running": it.running,
    }
}

/// The result of `dfs gc`.
/// Sizes are as in `dfs df`, and `None` if they are unknown.
#[derive(Serialize)]
pub struct GcJson {
    /// Deletions whose records are not purged yet.
    pub left: u64,
    /// What this command has freed.
    pub freed: Option<u64>,
    pub trash: Option<u64>,
    /// The garbage that is kept for running reads.
    pub released: Option<u64>,
    /// The garbage that waits for a GC cycle.
    pub unreferenced: Option<u64>,
    /// The garbage that is deleted, and waits for the compaction of its packs.
    pub dead: Option<u64>,
    pub uploads: Option<u64>,
    pub counted_ms_ago: Option<u64>,
}

/// An unfinished upload.
#[derive(Serialize)]
pub struct UploadJson<'a> {
    pub id: String,
    pub path: &'a DfsPath,
    pub owner: String,
    /// "native" or "multipart".
    pub kind: &'static str,
    pub bytes: u64,
    /// Only a multipart upload records it.
    pub started: Option<String>,
    pub last_active: String,
    pub expires: String,
}

/// The result of `dfs upload rm`.
#[derive(Serialize)]
pub struct AbortedJson<'a> {
    pub dry_run: bool,
    pub uploads: Vec<UploadJson<'a>>,
    pub bytes: u64,
}
