//! Pure: the formats that `raft` stores in the log and with the state machine.
//!
//! | where | encoding (after the version byte of `codec`) |
//! |---|---|
//! | payload of a log entry | [`Payload`] |
//! | vote of a group | [`StoredVote`] |
//! | commit position of a group | [`LogPosition`] |
//! | membership stored with the applied position | [`VersionedMembers`] |
//!
//! Used by the log, state machine and message adapters, and by `node` for a replica that may
//! have lost its vote. The golden tests below pin the formats.

use crate::types::{self, Command, Entry, Membership, StoredMembership, Vote};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{NodeId, ReplicaId};
use dfs_store::wal::{LogEntry, LogPosition};
use openraft::EntryPayload;
use serde::{Deserialize, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};

/// The payload of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Payload<'a> {
    /// A new leader's no-op entry.
    Blank,
    /// A command of the state machine. An empty one is a hash marker.
    Command(#[serde(serialize_with = "as_bytes")] &'a [u8]),
    /// A new membership.
    Members(MembersRecord),
}

/// serde would write a slice byte by byte. The encoding is the same.
fn as_bytes<S: Serializer>(bytes: &[u8], to: S) -> std::result::Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

impl Command {
    /// Returns the command `codec::encode(value)`, without a buffer in between.
    pub fn encode<T: Serialize>(value: &T) -> Command {
        /// The position of [`Payload::Command`].
        const VARIANT: u32 = 1;
        Command {
            payload: codec::encode_nested(&VARIANT, value),
            len: codec::encoded_len(value),
        }
    }
}

impl From<Bytes> for Command {
    fn from(command: Bytes) -> Command {
        Command {
            payload: codec::encode_exact(&Payload::Command(&command)),
            len: command.len(),
        }
    }
}

/// Members of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembersRecord {
    /// The voter sets (replica ids). There are two during joint consensus, and both must agree.
    configs: Vec<Vec<u64>>,
    /// The replica id and node of every member. A member in no voter set is a learner.
    nodes: Vec<(u64, NodeId)>,
}

/// A membership with the position of the entry that established it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum VersionedMembers {
    V1 {
        /// Position of the entry; the bootstrap position for the initial membership.
        at: Option<LogPosition>,
        members: MembersRecord,
    },
}

/// A vote for a candidate, or a known leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredVote {
    term: u64,
    /// Replica id of the candidate or leader.
    replica: u64,
    /// A quorum has granted the vote, so the replica is the leader.
    committed: bool,
}

impl From<&Vote> for StoredVote {
    fn from(vote: &Vote) -> Self {
        StoredVote {
            term: vote.leader_id.term,
            replica: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}

impl From<StoredVote> for Vote {
    fn from(vote: StoredVote) -> Self {
        types::vote(vote.term, vote.replica, vote.committed)
    }
}

impl From<&Membership> for MembersRecord {
    fn from(membership: &Membership) -> Self {
        MembersRecord {
            configs: (membership.get_joint_config().iter())
                .map(|config| config.iter().copied().collect())
                .collect(),
            nodes: (membership.nodes().map(|(id, host)| (*id, *host))).collect(),
        }
    }
}

impl TryFrom<MembersRecord> for Membership {
    type Error = Error;

    fn try_from(members: MembersRecord) -> Result<Self> {
        if members.configs.iter().any(Vec::is_empty) {
            return Err(Error::corrupt(
                "the stored membership is invalid (a set of voters is empty)",
            ));
        }
        let configs = (members.configs.into_iter())
            .map(|config| config.into_iter().collect::<BTreeSet<u64>>())
            .collect();
        let nodes: BTreeMap<u64, NodeId> = members.nodes.into_iter().collect();
        Membership::new(configs, nodes)
            .map_err(|e| Error::corrupt(format!("the stored membership is invalid ({e})")))
    }
}

/// Encodes an entry for the log.
pub(crate) fn entry_to_log(entry: Entry) -> LogEntry {
    let position = types::position(&entry.log_id);
    let payload = match entry.payload {
        EntryPayload::Blank => codec::encode_exact(&Payload::Blank),
        EntryPayload::Normal(command) => command.payload,
        EntryPayload::Membership(membership) => {
            codec::encode_exact(&Payload::Members(MembersRecord::from(&membership)))
        }
    };
    LogEntry { position, payload }
}

/// Decodes an entry from the log.
///
/// # Errors
/// `corrupt`, naming the position, if the payload is malformed.
pub(crate) fn entry_from_log(entry: LogEntry) -> Result<Entry> {
    let LogEntry { position, payload } = entry;
    let named = |e: Error| Error {
        message: format!("log entry {}: {}", position.index, e.message),
        ..e
    };
    let payload = match codec::decode(&payload).map_err(named)? {
        Payload::Blank => EntryPayload::Blank,
        Payload::Command(command) => EntryPayload::Normal(Command {
            payload: payload.clone(),
            len: command.len(),
        }),
        Payload::Members(members) => EntryPayload::Membership(members.try_into().map_err(named)?),
    };
    Ok(Entry {
        log_id: types::log_id(position),
        payload,
    })
}

/// Encodes a membership for storing with the applied position.
pub(crate) fn encode_members(at: Option<LogPosition>, membership: &Membership) -> Bytes {
    let members = MembersRecord::from(membership);
    codec::encode(&VersionedMembers::V1 { at, members }).into()
}

/// Decodes the output of [`encode_members`]. Empty input means that the replica knows no members
/// yet.
pub(crate) fn decode_members(bytes: &[u8]) -> Result<StoredMembership> {
    if bytes.is_empty() {
        return Ok(StoredMembership::default());
    }
    let VersionedMembers::V1 { at, members } = codec::decode(bytes)?;
    Ok(StoredMembership::new(
        at.map(types::log_id),
        members.try_into()?,
    ))
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    codec::encode(&StoredVote::from(vote)).into()
}

pub(crate) fn decode_vote(bytes: &[u8]) -> Result<Vote> {
    codec::decode::<StoredVote>(bytes).map(Vote::from)
}

/// Returns the term of a stored vote, or 0 if there is none.
///
/// # Errors
/// `corrupt` if the bytes are not a vote.
pub fn term_of_vote(vote: Option<&Bytes>) -> Result<u64> {
    let decoded = vote.map(|bytes| decode_vote(bytes)).transpose()?;
    Ok(decoded.map_or(0, |vote| vote.leader_id.term))
}

/// Returns the encoded vote of a replica for itself in `term`. With it, the replica grants no vote
/// up to that term, so it cannot contradict a vote that it has lost.
pub fn self_vote(term: u64, replica: ReplicaId) -> Bytes {
    encode_vote(&types::vote(term, replica.0, false))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::LogIndex;
    use proptest::prelude::*;

    fn at(index: u64) -> LogPosition {
        LogPosition {
            term: 3,
            leader: 2,
            index: LogIndex(index),
        }
    }

    fn three() -> Membership {
        let nodes: BTreeMap<u64, NodeId> = (1..=3).map(|id| (id, NodeId(10 + id))).collect();
        Membership::new(vec![[1, 2].into(), [1, 3].into()], nodes).unwrap()
    }

    #[test]
    fn golden_bytes_of_every_stored_form() {
        let command = Payload::Command(b"ab");
        assert_eq!(codec::encode(&Payload::Blank), [2, 0]);
        assert_eq!(codec::encode(&command), [2, 1, 2, b'a', b'b']);
        assert_eq!(Command::encode(&7u8).payload[..], [2, 1, 2, 2, 7]);
        let members = [2, 2, 1, 2, 2, 1, 3, 3, 1, 11, 2, 12, 3, 13];
        let entry = codec::encode(&Payload::Members((&three()).into()));
        assert_eq!(entry, [&[2, 2], &members[..]].concat());
        let with_position = encode_members(Some(at(7)), &three());
        assert_eq!(with_position, [&[2, 0, 1, 3, 2, 7], &members[..]].concat());
        assert_eq!(&encode_vote(&types::vote(3, 2, true))[..], [2, 3, 2, 1]);
        assert_eq!(codec::encode(&at(7)), [2, 3, 2, 7]);
    }

    #[test]
    fn a_command_is_not_copied_between_the_log_and_its_readers() {
        let payload = codec::encode_exact(&Payload::Command(b"ab"));
        let stored = payload.as_ptr_range();
        let position = at(1);
        let entry = entry_from_log(LogEntry { position, payload }).unwrap();
        let EntryPayload::Normal(command) = &entry.payload else {
            panic!("{entry:?} is not a command");
        };
        assert_eq!(command.bytes(), "ab");
        assert!(stored.contains(&command.bytes().as_ptr()));
        assert_eq!(entry_to_log(entry).payload.as_ptr_range(), stored);
    }

    #[test]
    fn members_and_votes_round_trip() {
        let stored = decode_members(&encode_members(Some(at(7)), &three())).unwrap();
        assert_eq!(stored.membership(), &three());
        assert_eq!(stored.log_id(), &Some(types::log_id(at(7))));
        assert_eq!(decode_members(b"").unwrap(), StoredMembership::default());
        let vote = types::vote(9, 1, false);
        assert_eq!(decode_vote(&encode_vote(&vote)).unwrap(), vote);
    }

    #[test]
    fn voters_without_a_node_are_rejected() {
        let members = MembersRecord {
            configs: vec![vec![1, 2]],
            nodes: vec![(1, NodeId(1))],
        };
        let bytes = codec::encode(&VersionedMembers::V1 { at: None, members });
        assert_eq!(
            decode_members(&bytes).unwrap_err().code,
            dfs_core::error::Code::Corrupt
        );
    }

    #[test]
    fn empty_set_of_voters_is_rejected() {
        let members = MembersRecord {
            configs: vec![vec![1], vec![]],
            nodes: vec![(1, NodeId(1))],
        };
        let bytes = codec::encode(&VersionedMembers::V1 { at: None, members });
        assert_eq!(
            decode_members(&bytes).unwrap_err().code,
            dfs_core::error::Code::Corrupt
        );
    }

    #[test]
    fn error_for_a_corrupt_entry_names_its_index() {
        let entry = LogEntry {
            position: at(42),
            payload: Bytes::from_static(&[2, 77]),
        };
        let error = entry_from_log(entry).unwrap_err();
        assert!(error.message.contains("log entry 42"), "{error}");
    }

    proptest! {
        #[test]
        fn commands_round_trip(bytes: Vec<u8>, index in 1u64..) {
            let entry = Entry {
                log_id: types::log_id(at(index)),
                payload: EntryPayload::Normal(Bytes::from(bytes).into()),
            };
            prop_assert_eq!(entry_from_log(entry_to_log(entry.clone())).unwrap(), entry);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = decode_members(&bytes);
            let _ = decode_vote(&bytes);
            let _ = entry_from_log(LogEntry { position: at(1), payload: bytes.into() });
        }
    }

    #[test]
    fn self_vote_has_its_term_and_is_not_committed() {
        let vote = self_vote(7, ReplicaId(3));
        assert_eq!(term_of_vote(Some(&vote)).unwrap(), 7);
        assert!(!decode_vote(&vote).unwrap().committed);
        assert_eq!(term_of_vote(None).unwrap(), 0);
        assert!(term_of_vote(Some(&Bytes::from_static(b"no vote"))).is_err());
    }
}
