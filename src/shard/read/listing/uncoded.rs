//! Pure: the test of a search for files that are still to be erasure coded. It lets a conversion pass
//! a finished file for one lookup in the shard, instead of a request.

use crate::schema::records::{DirRecord, Header};
use crate::state::content::pages;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Extent, FileInfo};
use dfs_proto::{FindRequest, HeldBySnapshot};
use dfs_store::KeyspaceRead;

/// Pages of one file that are read: 256 GiB in full chunks. A file with more always matches.
const PAGES_MAX: usize = 64;
/// The work of reading a page, besides one unit for each extent.
const PAGE_WORK: usize = 8;

/// Returns whether the search leaves a directory out, because that sets a redundancy of its own.
pub(super) fn skips(request: &FindRequest, path: &DfsPath, dir: &DirRecord) -> bool {
    let test = request.uncoded;
    dir.settings.policy.redundancy.is_some()
        && test.is_some_and(|test| path.depth() > test.policy_depth as usize)
}

/// Returns whether a file passes the request's test, if it has one. Marks the file if a snapshot has one
/// of the pages that lack the code, and adds the cost to `work`.
pub(super) fn test(
    view: &dyn KeyspaceRead,
    header: &Header,
    request: &FindRequest,
    file: &mut FileInfo,
    work: &mut usize,
) -> Result<bool> {
    let Some(test) = request.uncoded else {
        return Ok(true);
    };
    let Some(all) = file.content.pages().filter(|_| file.chunks() > 0) else {
        return Ok(false);
    };
    let all = pages::list(view, all)?;
    *work += all.len();
    // Ids only grow, and the file is still visible. So this is the rule of `state::snapshots::retained`.
    let newest_snapshot = header.snapshot_summary().newest;
    let mut is_held = false;
    let mut uncoded_bytes = 0;
    for (number, page) in all.iter().enumerate() {
        let mut bytes = page.bytes.saturating_sub(page.hole_bytes);
        if number < PAGES_MAX {
            let extents = pages::get(view, page.id)?.extents;
            *work += PAGE_WORK + extents.len();
            let has_code = |it: &&Extent| {
                it.chunk()
                    .is_some_and(|it| it.chunk.redundancy == test.code)
            };
            let coded = extents.iter().map(|(extent, _)| extent).filter(has_code);
            bytes = bytes.saturating_sub(coded.map(Extent::bytes).sum());
        }
        is_held |= bytes > 0 && page.id.0 < newest_snapshot;
        uncoded_bytes = bytes.saturating_add(uncoded_bytes);
    }
    if is_held {
        file.attrs.extensions.set(&HeldBySnapshot);
    }
    Ok(uncoded_bytes >= u64::from(test.bytes_min))
}
