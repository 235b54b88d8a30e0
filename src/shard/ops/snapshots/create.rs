//! Pure: commits a snapshot in its home shard. Reads and writes no record of any file.

use crate::delegations;
use crate::schema::cross_shard::Participant;
use crate::schema::reject::{StepResult, reject};
use crate::schema::snapshot_home::{DirSnapshot, SnapshotTotals};
use crate::schema::snapshots::SnapshotRow;
use crate::schema::steps::AccessKind;
use crate::state::caller::Caller;
use crate::state::intents::ensure_no_intent_below;
use crate::state::junctions::children_under;
use crate::state::snapshots::{self, home};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::{SNAPSHOTS_MAX, TEMPORARY_SNAPSHOT_TTL_MS};
use dfs_core::types::{Extensions, GroupId, Name, SnapshotId, SnapshotOrigin};
use dfs_proto::{Origin, SnapshotAttrs};
use std::collections::BTreeSet;

/// The descendants of the home shard that its leader has frozen.
#[derive(Clone, Copy, Default)]
pub(crate) struct FrozenShards<'a> {
    pub participants: &'a [Participant],
    pub totals: SnapshotTotals,
}

/// Creates a snapshot of the shard's root. The caller must commit the frozen shards with it.
pub(super) fn create(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    name: Option<&Name>,
    origin: SnapshotOrigin,
    temporary: bool,
    frozen: FrozenShards<'_>,
) -> StepResult<SnapshotAttrs> {
    let created = caller.wall.wall_time();
    let default_name = origin.default_name(created);
    if home::find(batch, name.unwrap_or(&default_name))?.is_some() {
        // A retry in the next second gets another default name.
        return reject(name.map_or(Reason::SnapshotPending, |_| Reason::SnapshotExists));
    }
    ensure_consistent(batch, frozen.participants)?;
    let group = batch.header().group;
    let mut row = new_row(batch, group)?;
    if let Some(first) = frozen.participants.first() {
        // The commit decision carries this id to all participants.
        row.id = SnapshotId(first.txn.0);
    }
    if snapshots::find(batch, row.id)?.is_some() {
        return reject(Reason::PreparationOutdated);
    }
    let totals = own_totals(batch)?.plus(frozen.totals);
    let snapshot = DirSnapshot {
        attrs: SnapshotAttrs {
            id: row.id,
            created,
            author: caller.user.uid,
            entries: totals.entries,
            bytes: totals.bytes,
            origin,
            temporary,
        },
        sequence: row.sequence,
        by_admin: caller.user.admin,
        expires: temporary.then_some(row.time.plus_ms(TEMPORARY_SNAPSHOT_TTL_MS)),
        extensions: Extensions::default(),
    };
    snapshots::insert(batch, &row);
    home::put(batch, name.unwrap_or(&default_name), &snapshot);
    Ok(snapshot.attrs)
}

/// Rejects unless the shard has no intent and all its children are frozen. A frozen child has named
/// its own children, which cannot change, and the leader has frozen those too.
fn ensure_consistent(batch: &mut WriteBatch<'_>, frozen: &[Participant]) -> StepResult<()> {
    let root = batch.header().root;
    ensure_no_intent_below(batch, root)?;
    let frozen: BTreeSet<GroupId> = frozen.iter().map(|it| it.shard).collect();
    let children = children_under(batch, root)?;
    if !children.iter().all(|child| frozen.contains(&child.shard)) {
        return reject(Reason::PreparationOutdated);
    }
    Ok(())
}

/// Rejects if the directory has its maximum of snapshots that no schedule will remove. Those of
/// administrators count separately, or the owner could block their backups.
pub(super) fn ensure_below_limit(batch: &WriteBatch<'_>, caller: &Caller<'_>) -> StepResult<()> {
    let schedules = home::record(batch)?.schedules;
    let mut snapshots = home::by_name(batch)?;
    snapshots.retain(|(_, snapshot)| !schedules.values().any(|it| it.owns(snapshot)));
    snapshots.retain(|(_, snapshot)| snapshot.by_admin == caller.user.admin);
    if snapshots.len() >= SNAPSHOTS_MAX {
        let max = SNAPSHOTS_MAX as u64;
        return reject(Reason::TooManySnapshots { max });
    }
    Ok(())
}

/// Returns a row for the shard's present state, with its new sequence number as its id. Rejects if
/// that state may lack queued changes.
pub(crate) fn new_row(batch: &mut WriteBatch<'_>, home: GroupId) -> StepResult<SnapshotRow> {
    delegations::ensure_shard_free(batch, AccessKind::Read)?;
    let sequence = batch.next_id()?;
    let header = batch.header();
    Ok(SnapshotRow {
        id: SnapshotId(sequence),
        home,
        origin: Origin {
            shard: header.group,
            revision: header.revision,
        },
        time: header.time,
        sequence,
        extensions: Extensions::default(),
    })
}

/// Returns what this shard adds to a snapshot.
pub(crate) fn own_totals(batch: &mut WriteBatch<'_>) -> Result<SnapshotTotals> {
    let stats = batch.dir(batch.header().root)?.shown_stats();
    Ok(SnapshotTotals {
        entries: stats.entries,
        bytes: stats.bytes,
    })
}
