//! Encodes a new group's membership, and reads memberships from the state machine, the log and
//! openraft. Called by `node` before a group runs, and by `RaftGroup`.

use crate::format::stored;
use crate::status::Members;
use crate::storage::log::READ_BYTES_MAX;
use crate::types::{Membership, StoredMembership, position};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, LogIndex, NodeId, ReplicaId};
use dfs_store::wal::{LogPosition, Wal};
use futures::future::BoxFuture;
use openraft::EntryPayload;
use std::collections::BTreeMap;

/// The log position of a new group's bootstrap state. It counts as purged and applied, and belongs
/// to no leader.
pub(crate) const BOOTSTRAP_POSITION: LogPosition = LogPosition {
    term: 0,
    leader: 0,
    index: LogIndex(1),
};

/// The position of a membership that no entry established.
const NO_POSITION: LogPosition = LogPosition {
    term: 0,
    leader: 0,
    index: LogIndex(0),
};

/// Returns the encoded bootstrap membership of a group with these voters.
///
/// # Panics
/// If `voters` is empty, since such a group could never make progress.
pub fn bootstrap_members(voters: &[(ReplicaId, NodeId)]) -> Bytes {
    let nodes: BTreeMap<u64, NodeId> = (voters.iter())
        .map(|(replica, node)| (replica.0, *node))
        .collect();
    let config = nodes.keys().copied().collect();
    let membership = Membership::new(vec![config], nodes).expect("a group has a voter");
    stored::encode_members(Some(BOOTSTRAP_POSITION), &membership)
}

/// Decodes the membership that is stored with an applied position.
///
/// # Errors
/// `corrupt` if the bytes are malformed.
pub fn members_of(encoded: &[u8]) -> Result<Members> {
    Ok(members(&stored::decode_members(encoded)?))
}

/// Returns the memberships in the log from index `from` on, skipping unreadable entries. Used at
/// startup, which must know the possible peers before the group runs.
pub fn members_in_log(wal: &Wal, group: GroupId, from: LogIndex) -> BoxFuture<'_, Vec<Members>> {
    Box::pin(async move {
        let found = memberships_in_log(wal, group, from).await;
        found.iter().map(members).collect()
    })
}

/// Like [`members_in_log`], as openraft has them.
pub(crate) async fn memberships_in_log(
    wal: &Wal,
    group: GroupId,
    from: LogIndex,
) -> Vec<StoredMembership> {
    let mut found = Vec::new();
    let end = wal
        .state(group)
        .last
        .map_or(LogIndex(0), |last| last.index.next());
    let mut at = from;
    while at < end {
        let Ok(page) = wal.read(group, at, end, READ_BYTES_MAX).await else {
            at = at.next();
            continue;
        };
        at = page.last().map_or(end, |entry| entry.position.index.next());
        for entry in page {
            if let Ok(entry) = stored::entry_from_log(entry)
                && let EntryPayload::Membership(named) = entry.payload
            {
                found.push(StoredMembership::new(Some(entry.log_id), named));
            }
        }
    }
    found
}

/// Converts openraft's membership.
pub(crate) fn members(stored: &StoredMembership) -> Members {
    let membership = stored.membership();
    let host = |id: u64| membership.get_node(&id).map(|h| (ReplicaId(id), *h));
    Members {
        voters: membership.voter_ids().filter_map(host).collect(),
        learners: membership.non_write_voter_ids().filter_map(host).collect(),
        joint: membership.get_joint_config().len() > 1,
        at: stored.log_id().as_ref().map_or(NO_POSITION, position),
    }
}

/// Returns the replicas that vote in every configuration that may still be needed for a quorum:
/// those of the latest membership in the log and of the latest committed one.
pub(crate) fn stable_voters(
    newest: &StoredMembership,
    committed: &StoredMembership,
) -> Vec<ReplicaId> {
    let sets = [newest, committed].map(|known| known.membership().get_joint_config());
    let mut sets = sets.into_iter().flatten();
    let Some(mut everywhere) = sets.next().cloned() else {
        return Vec::new();
    };
    for set in sets {
        everywhere.retain(|voter| set.contains(voter));
    }
    everywhere.into_iter().map(ReplicaId).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(sets: &[&[u64]]) -> StoredMembership {
        let all = sets.iter().copied().flatten();
        let nodes: BTreeMap<u64, NodeId> = all.map(|id| (*id, NodeId(*id))).collect();
        let sets = sets.iter().map(|set| set.iter().copied().collect());
        StoredMembership::new(None, Membership::new(sets.collect(), nodes).unwrap())
    }

    fn stable_of(newest: &[&[u64]], committed: &[&[u64]]) -> Vec<u64> {
        let stable = stable_voters(&stored(newest), &stored(committed));
        stable.into_iter().map(|id| id.0).collect()
    }

    #[test]
    fn stable_voters_are_those_in_every_configuration() {
        let two: &[u64] = &[1, 2];
        let three: &[u64] = &[1, 2, 3];
        assert_eq!(stable_of(&[three], &[three]), [1, 2, 3]);
        assert_eq!(stable_of(&[two, three], &[two]), [1, 2]);
        assert_eq!(stable_of(&[three], &[two, three]), [1, 2], "may be lost");
        assert_eq!(stable_of(&[three, &[1, 2, 4]], &[three]), [1, 2]);
        assert_eq!(stable_of(&[&[2]], &[&[2]]), [2]);
    }
}
