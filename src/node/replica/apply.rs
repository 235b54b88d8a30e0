//! Applies committed entries and publishes their record changes atomically with the applied
//! position. Called by the state machine, on the blocking pool.

use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{LogIndex, NodeId, Revision};
use dfs_raft::{Committed, CommittedPayload, Reply, bootstrap_members};
use dfs_shard::schema::keys;
use dfs_shard::schema::payload::SplitOff;
use dfs_store::Change;
use dfs_store::meta::{MetaStore, ReadView, ReplicaApplyState, ReplicaRecord, SplitChild};
use dfs_store::wal::LogPosition;
use std::sync::Arc;

/// The bootstrap state counts as the first log entry.
pub(crate) const BOOTSTRAP_POSITION: LogPosition = LogPosition {
    term: 0,
    leader: 0,
    index: LogIndex(1),
};

/// The result of applying entries.
pub(crate) struct AppliedEntries {
    /// One reply for each applied entry.
    pub replies: Vec<Reply>,
    /// A shard was split off.
    pub has_split: bool,
    /// The shard was remounted at another path.
    pub remounted: bool,
    /// The new rows of the changelog.
    pub rows: Vec<(Revision, Bytes)>,
}

/// Applies entries on top of `before` and publishes their changes. Stops early once `bytes_max`
/// bytes of changes are staged, to bound memory.
pub(super) fn apply_entries(
    store: &Arc<MetaStore>,
    before: ReplicaRecord,
    (kind, node): (GroupKind, NodeId),
    entries: &[Committed],
    bytes_max: usize,
) -> Result<AppliedEntries> {
    let view = store.view(before.keyspaces)?;
    let (changes, replies, (new, remounted)) = match kind {
        GroupKind::Root => {
            let (changes, replies) = apply_root(&view, entries)?;
            (changes, replies, (Vec::new(), false))
        }
        GroupKind::Shard => apply_shard(&view, entries, bytes_max)?,
    };
    // Drop the view first, so that the old values need not be retained for it.
    drop(view);
    let mut applied = before.applied;
    for entry in &entries[..replies.len()] {
        applied.position = entry.position;
        if let CommittedPayload::Members(members) = &entry.payload {
            applied.members = members.clone();
        }
    }
    let splits: Vec<SplitChild> = new
        .into_iter()
        .map(|new| child_replica(new, node))
        .collect();
    let has_split = !splits.is_empty();
    let row = |(key, value): &Change| {
        let is_row = kind == GroupKind::Shard && key.first() == Some(&keys::CHANGES);
        let revision = keys::number_at(key, 1).filter(|_| is_row)?;
        Some((Revision(revision), value.clone()?))
    };
    let rows = changes.iter().filter_map(row).collect();
    store.publish_split((before.group, before.replica), applied, changes, splits)?;
    Ok(AppliedEntries {
        replies,
        has_split,
        remounted,
        rows,
    })
}

/// Describes a newly split shard from this node's point of view.
fn child_replica(new: SplitOff, node: NodeId) -> SplitChild {
    let here = new.voters.iter().find(|(_, on)| *on == node);
    SplitChild {
        group: new.group,
        replica: here.map(|(replica, _)| *replica),
        root: new.root,
        applied: ReplicaApplyState {
            position: BOOTSTRAP_POSITION,
            members: bootstrap_members(&new.voters),
        },
        own_records: new.records,
    }
}

/// The changes, the replies, the shards that were split off, and whether this shard was remounted.
type AppliedShard = (Vec<Change>, Vec<Reply>, (Vec<SplitOff>, bool));

fn apply_shard(view: &ReadView, entries: &[Committed], bytes_max: usize) -> Result<AppliedShard> {
    let is_command = |entry: &Committed| matches!(entry.payload, CommittedPayload::Command(_));
    if !entries.iter().any(is_command) {
        return Ok((
            Vec::new(),
            entries.iter().map(|_| Box::new(()) as Reply).collect(),
            (Vec::new(), false),
        ));
    }
    let mut batch = dfs_shard::WriteBatch::new(view)?;
    let mut replies = Vec::with_capacity(entries.len());
    for entry in entries {
        if batch.bytes() >= bytes_max {
            break;
        }
        replies.push(match &entry.payload {
            CommittedPayload::Command(command) => {
                Box::new(dfs_shard::apply_bytes(&mut batch, command)?) as Reply
            }
            CommittedPayload::Blank | CommittedPayload::Members(_) => Box::new(()) as Reply,
        });
    }
    let new = (batch.take_split_off(), batch.is_remounted());
    Ok((batch.finish(), replies, new))
}

fn apply_root(view: &ReadView, entries: &[Committed]) -> Result<(Vec<Change>, Vec<Reply>)> {
    let mut staged = dfs_root::StagedRecords::new(view);
    let mut replies = Vec::with_capacity(entries.len());
    for entry in entries {
        replies.push(match &entry.payload {
            CommittedPayload::Command(command) => {
                let (changes, reply) = dfs_root::apply(&staged, command)?;
                staged.write(changes);
                Box::new(reply) as Reply
            }
            CommittedPayload::Blank | CommittedPayload::Members(_) => Box::new(()) as Reply,
        });
    }
    Ok((staged.finish(), replies))
}

/// Selects how a group's entries and records are interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupKind {
    Root,
    Shard,
}
