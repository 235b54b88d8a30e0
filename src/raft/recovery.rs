//! Inspects and rewrites the log of a replica whose group has lost its quorum for good. Called by
//! `node` during `dfs recover`, and only then: it breaks Raft's guarantees.

use crate::format::stored::{self, self_vote};
use crate::membership::memberships_in_log;
use crate::traits::AppliedMark;
use crate::types::{Command, Entry, Membership, log_id};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, LogIndex, NodeId, ReplicaId};
use dfs_store::wal::{CorruptEntry, LogPosition, Wal};
use futures::future::BoxFuture;
use openraft::EntryPayload;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot;

/// The only voter of a recovered group.
#[derive(Clone, Debug)]
pub struct SoleVoter {
    /// Must never have been used in the group.
    pub replica: ReplicaId,
    pub node: NodeId,
    /// Must be above every term that the group has had.
    pub term: u64,
    /// The state machine command that precedes all new ones.
    pub command: Bytes,
}

/// The voters of one configuration, with their nodes.
type VoterSet = Vec<(ReplicaId, NodeId)>;

/// Returns the voters of the latest membership in a replica's log or state: one set, or two during
/// joint consensus. Empty for an uninitialized replica.
///
/// # Errors
/// `corrupt` if the stored membership is malformed.
pub fn voter_sets<'a>(
    wal: &'a Wal,
    group: GroupId,
    applied: &'a AppliedMark,
) -> BoxFuture<'a, Result<Vec<VoterSet>>> {
    Box::pin(async move {
        let mut logged = memberships_in_log(wal, group, applied.position.index.next()).await;
        let latest = match logged.pop() {
            Some(latest) => latest,
            None => stored::decode_members(&applied.members)?,
        };
        let membership = latest.membership();
        let host = |id: &u64| membership.get_node(id).map(|on| (ReplicaId(*id), *on));
        let sets = membership.get_joint_config().iter();
        Ok(sets
            .map(|set| set.iter().filter_map(host).collect())
            .collect())
    })
}

/// Returns the last position that a replica can reach from its applied state: the end of its log,
/// or the entry before the first corrupt one. `corrupt` is what [`Wal::corrupt_entries`] returns.
pub fn intact_end(
    wal: &Wal,
    group: GroupId,
    applied: LogPosition,
    corrupt: &[CorruptEntry],
) -> LogPosition {
    let log = wal.state(group);
    let last = log.last.unwrap_or_default();
    let logged = wal.position(group, applied.index);
    let continues_state = applied.index > LogIndex(0)
        && log.purged.unwrap_or_default().index <= applied.index
        && last.index > applied.index
        && logged.is_none_or(|logged| logged == applied);
    if !continues_state {
        return applied;
    }
    let own = corrupt.iter().filter(|entry| entry.group == group);
    let indexes = own.map(|entry| entry.index);
    match indexes.filter(|index| *index > applied.index).min() {
        Some(first) => (wal.position(group, LogIndex(first.0 - 1))).unwrap_or(applied),
        None => last,
    }
}

/// Cuts the log of a stopped replica at its [`intact_end`], and appends a membership with only
/// `voter` and then its command. Started under the new id, the replica elects itself, and commits
/// and applies its entire log. `applied` must be flushed. Durable on return, and safe to repeat.
///
/// # Errors
/// The errors of the log.
pub fn force_sole_voter(
    wal: &Wal,
    group: GroupId,
    applied: LogPosition,
    voter: SoleVoter,
) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let end = intact_end(wal, group, applied, &wal.corrupt_entries());
        match wal.state(group).purged {
            None => {}
            Some(purged) if purged.index > applied.index => wal.remove_group(group).await?,
            Some(_) if end == applied => wal.truncate_after(group, None).await?,
            Some(_) => wal.truncate_after(group, Some(end)).await?,
        }
        // Also drops the corrupt entries that the state covers.
        wal.purge(group, applied).await?;
        wal.clear_torn_tail(group).await?;
        wal.save_committed(group, codec::encode(&applied).into());
        let vote = self_vote(voter.term, voter.replica);
        wal.save_vote(group, vote).await?;

        let id = voter.replica.0;
        let nodes = BTreeMap::from([(id, voter.node)]);
        let alone = Membership::new(vec![BTreeSet::from([id])], nodes).expect("it has a voter");
        let payloads = [
            EntryPayload::Membership(alone),
            EntryPayload::Normal(Command::from(voter.command)),
        ];
        let entries = payloads.into_iter().zip(1..).map(|(payload, nth)| {
            let log_id = log_id(LogPosition {
                term: voter.term,
                leader: id,
                index: LogIndex(end.index.0 + nth),
            });
            stored::entry_to_log(Entry { log_id, payload })
        });
        let (send, durable) = oneshot::channel();
        // The result is awaited below.
        let done = Box::new(move |done: std::io::Result<()>| drop(send.send(done)));
        wal.append(group, entries.collect(), done)?;
        match durable.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Error::unavailable("the write-ahead log has stopped")),
        }
    })
}
