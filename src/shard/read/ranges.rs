//! Pure: combines the totals, times and versions of the shards of a divided directory.

use crate::read::records::{dir_record, header, parent_link};
use crate::schema::steps::RangeState;
use crate::state::intents::{first_locked_name, has_path};
use crate::state::{junctions, snapshots};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DirTag, DirVersion, RecursiveStats, SnapshotId};
use dfs_proto::DirInfo;
use dfs_store::KeyspaceRead;

/// Returns the shard's part of its root directory, now or as of a snapshot. Returns `None` if the shard
/// was split off after that snapshot, in which its parent counts its entries.
///
/// # Errors
/// `Reason::NoSuchSnapshot`; `corrupt` for a corrupt record.
pub fn range_state(
    view: &dyn KeyspaceRead,
    snapshot: Option<SnapshotId>,
) -> Result<Option<RangeState>> {
    let header = header(view)?;
    let root = match snapshot {
        None => Some(dir_record(view, header.root)?),
        Some(id) => {
            let Some(row) = snapshots::find(view, id)? else {
                // A frozen shard may be about to get the row.
                has_path(view)?;
                return Err(Reason::NoSuchSnapshot.into());
            };
            let root = snapshots::dir_at(view, row.sequence, header.root)?;
            root.filter(|_| row.origin.shard == header.group)
        }
    };
    let Some(root) = root else {
        return Ok(None);
    };
    Ok(Some(RangeState {
        root,
        revision: header.revision,
        parent: parent_link(view)?
            .filter(|_| header.names.is_some())
            .map(|link| link.parent),
        children: junctions::child_ranges(view)?,
        has_intents: first_locked_name(view, header.root, None)?.is_some(),
    }))
}

/// Completes the attributes of a directory from the states of all its shards, its own first.
pub fn add_ranges(info: &mut DirInfo, states: &[RangeState]) {
    let Some((own, ranges)) = states.split_first() else {
        return;
    };
    let mut combined = own.root.clone();
    let mut stats = combined.shown_stats();
    for RangeState { root, .. } in ranges {
        combined.add_changes_of(root);
        let added = root.shown_stats();
        stats = RecursiveStats {
            bytes: stats.bytes.saturating_add(added.bytes),
            ..stats.zip(added, u64::wrapping_add)
        };
    }
    stats.junctions = stats.junctions.saturating_sub(ranges.len() as u64);
    if info.is_readable() {
        info.stats = stats;
    }
    info.version = combined.version;
    info.attrs.mtime = combined.attrs.mtime;
    info.attrs.ctime = combined.attrs.ctime;
    info.set_without_ranges(None);
}

/// Returns the tag of a directory from the states of all its shards, and whether it validates a listing
/// now. It does not while a name may be about to change, nor for the attributes of subdirectories.
pub fn tag_of_ranges(states: &[RangeState], with_attrs: bool) -> Option<(DirTag, bool)> {
    let id = states.first()?.root.attrs.id;
    let version = DirVersion(
        states
            .iter()
            .map(|it| it.root.version.0)
            .fold(0, u64::wrapping_add),
    );
    let has_subdirs =
        |it: &RangeState| it.root.stats.dirs + it.root.stats.junctions > it.children.len() as u64;
    let is_uncertain = states
        .iter()
        .any(|it| it.has_intents || with_attrs && has_subdirs(it));
    Some((DirTag { id, version }, !is_uncertain))
}
