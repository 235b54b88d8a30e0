//! Applies entries in two steps: stages their record changes on the blocking pool, and publishes them
//! atomically with the applied position. Called by the state machine.

use crate::replica::state_machine::context::MachineContext;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, LogIndex, NodeId, Revision};
use dfs_proto::delegation::DelegationMode;
use dfs_raft::{Committed, CommittedPayload, Reply, bootstrap_members};
use dfs_shard::schema::delegations::DelegationEvent;
use dfs_shard::schema::keys;
use dfs_shard::schema::payload::SplitOff;
use dfs_store::meta::{MetaStore, ReadView, ReplicaApplyState, ReplicaRecord, SplitChild};
use dfs_store::wal::LogPosition;
use dfs_store::{KeyspaceRead, RecordChange};

/// The bootstrap state counts as the first log entry.
pub(crate) const BOOTSTRAP_POSITION: LogPosition = LogPosition {
    term: 0,
    leader: 0,
    index: LogIndex(1),
};

/// The changes of a few operations with inline content. Publishing them takes about 0.1 ms.
const SMALL_RECORDS_MAX: usize = 128;
const SMALL_BYTES_MAX: usize = 128 << 10;

/// The result of applying entries.
#[derive(Default)]
pub(crate) struct AppliedEntries {
    /// One reply for each applied entry.
    pub replies: Vec<Reply>,
    /// A shard was split off.
    pub has_split: bool,
    /// The shard was reattached at another path.
    pub reattached: bool,
    /// A directory was created, removed or renamed, or has other settings.
    pub has_changed_dirs: bool,
    /// The new rows of the changelog.
    pub rows: Vec<(Revision, Bytes)>,
    /// What has happened to delegations, with their fences.
    pub delegations: Vec<(u64, DelegationMode, DelegationEvent)>,
    /// The shards whose records in the root group have changed.
    pub changed_shards: Vec<GroupId>,
}

/// The effects of entries, which no reader sees yet.
pub(super) struct StagedEntries {
    done: AppliedEntries,
    changes: Vec<RecordChange>,
    splits: Vec<SplitChild>,
}

/// Computes the effects of entries on top of `before`, and changes nothing. Stops early once
/// [`MachineContext::applied_bytes_max`] bytes of changes are staged, to bound memory.
pub(super) fn stage_entries(
    context: &MachineContext,
    before: &ReplicaRecord,
    entries: &[&CommittedPayload],
) -> Result<StagedEntries> {
    let view = context.store.view(before.keyspaces)?;
    let mut done = AppliedEntries::default();
    let mut changes = Vec::new();
    let mut splits = Vec::new();
    let is_command = |entry: &&CommittedPayload| matches!(entry, CommittedPayload::Command(_));
    if !entries.iter().any(is_command) {
        done.replies = entries.iter().map(|_| Box::new(()) as Reply).collect();
    } else if before.group == GroupId::ROOT {
        (changes, done.replies) = apply_root(&view, entries)?;
        let shards = changes
            .iter()
            .filter_map(|(key, _)| dfs_root::shard_of_key(key));
        done.changed_shards = shards.collect();
    } else {
        let view = dfs_shard::ShardView::new(&view as &dyn KeyspaceRead)?;
        let mut batch = dfs_shard::WriteBatch::new(&view)?;
        done.replies = apply_shard(&mut batch, entries, context.applied_bytes_max)?;
        for child in batch.take_split_off() {
            splits.push(child_replica(child, context.node));
        }
        done.has_split = !splits.is_empty();
        done.reattached = batch.is_reattached();
        done.has_changed_dirs = batch.has_changed_dirs();
        done.delegations = std::mem::take(&mut batch.delegation_log.events);
        changes = view.to_stored(batch.finish()?)?;
        done.rows = changes.iter().filter_map(changelog_row).collect();
    }
    Ok(StagedEntries {
        done,
        changes,
        splits,
    })
}

impl StagedEntries {
    /// Returns whether the Raft thread can publish them without delaying its timers.
    pub(super) fn is_small(&self) -> bool {
        let values = self.changes.iter().flat_map(|(_, value)| value);
        self.splits.is_empty()
            && self.changes.len() <= SMALL_RECORDS_MAX
            && values.map(Bytes::len).sum::<usize>() <= SMALL_BYTES_MAX
    }

    /// Publishes the changes with the position of the last of the `entries` that was staged.
    pub(super) fn publish(
        self,
        store: &MetaStore,
        before: ReplicaRecord,
        entries: &[Committed],
    ) -> Result<AppliedEntries> {
        let mut applied = before.applied;
        for entry in &entries[..self.done.replies.len()] {
            debug_assert!(
                entry.position.index > applied.position.index,
                "system invariant 9: an entry is applied twice"
            );
            applied.position = entry.position;
            if let CommittedPayload::Members(members) = &entry.payload {
                applied.members = members.clone();
            }
        }
        store.publish_split(
            (before.group, before.replica),
            applied,
            self.changes,
            self.splits,
        )?;
        Ok(self.done)
    }
}

/// Returns the row that a change of a shard's records adds to the changelog, if any.
fn changelog_row(change: &RecordChange) -> Option<(Revision, Bytes)> {
    let (key, value) = change;
    if key.first() != Some(&keys::CHANGES) {
        return None;
    }
    Some((Revision(keys::number_at(key, 1)?), value.clone()?))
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

fn apply_shard(
    batch: &mut dfs_shard::WriteBatch<'_>,
    entries: &[&CommittedPayload],
    bytes_max: usize,
) -> Result<Vec<Reply>> {
    let mut replies = Vec::with_capacity(entries.len());
    for entry in entries {
        if batch.memory_bytes() >= bytes_max || batch.has_new_layout() {
            break;
        }
        replies.push(match entry {
            CommittedPayload::Command(command) => {
                Box::new(dfs_shard::apply_bytes(batch, command)?) as Reply
            }
            CommittedPayload::Blank
            | CommittedPayload::HashMarker
            | CommittedPayload::Members(_) => Box::new(()) as Reply,
        });
    }
    Ok(replies)
}

fn apply_root(
    view: &ReadView,
    entries: &[&CommittedPayload],
) -> Result<(Vec<RecordChange>, Vec<Reply>)> {
    let mut staged = dfs_root::StagedRecords::new(view);
    let mut replies = Vec::with_capacity(entries.len());
    for entry in entries {
        replies.push(match entry {
            CommittedPayload::Command(command) => {
                let (changes, reply) = dfs_root::apply(&staged, command)?;
                staged.write(changes);
                Box::new(reply) as Reply
            }
            CommittedPayload::Blank
            | CommittedPayload::HashMarker
            | CommittedPayload::Members(_) => Box::new(()) as Reply,
        });
    }
    Ok((staged.finish(), replies))
}
