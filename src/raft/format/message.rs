//! Pure: the wire format of requests and responses between the replicas of a group. `ReplicaClient`
//! sends requests; `RaftGroup::receive` and `RaftGroup::receive_raft_snapshot` respond.
//!
//! Entries are sent in their log encoding. Every message starts with the version byte of `codec`.
//! New kinds must be added at the end of their enum.

use crate::format::stored::{self, StoredVote};
use crate::types::{LogId, Types, Vote, log_id, position};
use bytes::Bytes;
#[cfg(any(test, feature = "testing"))]
use dfs_core::codec;
use dfs_core::codec::segments::Segments;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, ReplicaId};
use dfs_store::wal::{LogEntry, LogPosition};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

/// A request with its addresses. The receiver checks the destination, so that a message for a
/// removed replica is not handled by its replacement.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub(crate) group: GroupId,
    pub(crate) from: ReplicaId,
    pub(crate) to: ReplicaId,
    pub(crate) request: Request,
    /// The round-trip time to the receiver's node, as the sender measured it; 0 within a rack.
    pub(crate) round_trip_ms: u16,
}

impl Envelope {
    /// Encodes the message. It shares large entries with the log, and so with the other followers.
    pub(crate) fn encode(self) -> Segments {
        let mut payloads = Vec::new();
        if let Request::Append(append) = &self.request {
            payloads.extend(append.entries.iter().map(|(_, payload)| payload.clone()));
        }
        Segments::encode(&self, &payloads)
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Request {
    Append(AppendRequest),
    Vote(RequestVote),
    PreVote(RequestVote),
    Transfer(TransferRequest),
    /// Asks whether the replica would accept a snapshot from this leader.
    SnapshotOffer(StoredVote),
    /// The header of a snapshot. The file follows it.
    Snapshot(SnapshotHeader),
    /// Asks the replica to quiesce until there is activity.
    Quiesce(QuiesceRequest),
    /// Asks the leader for a read index.
    ReadIndex,
}

/// The state that the leader and all members must share in order to quiesce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuiesceRequest {
    pub(crate) term: u64,
    /// Index of the last entry, which must be applied.
    pub(crate) last: u64,
}

/// Describes a snapshot and its sender.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    /// The leader's vote.
    pub(crate) vote: StoredVote,
    /// The last entry that the snapshot includes.
    pub(crate) position: LogPosition,
    /// The encoded membership at that entry.
    pub(crate) members: Bytes,
}

/// Raft's AppendEntries. Without entries it is a heartbeat.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    vote: StoredVote,
    /// The entry before the first of `entries`.
    previous: Option<LogPosition>,
    entries: Vec<(LogPosition, Bytes)>,
    /// The leader's commit position.
    committed: Option<LogPosition>,
}

impl AppendRequest {
    /// Returns whether this is only a heartbeat.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the leader's vote.
    pub(crate) fn vote(&self) -> Vote {
        self.vote.into()
    }
}

/// Raft's RequestVote, also used for pre-votes.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RequestVote {
    vote: StoredVote,
    last: Option<LogPosition>,
    /// The previous leader requested this election, so its lease does not apply.
    pub(crate) transfer: bool,
}

/// Tells replica `to` to take over leadership as soon as its log reaches `last`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    from: StoredVote,
    to: u64,
    last: Option<LogPosition>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Response {
    Append(AppendResponse),
    Vote(RequestVoteResponse),
    Transfer(TransferResponse),
    SnapshotOffer(OfferResponse),
    /// The receiver's vote. Unless it is higher than the sender's, the snapshot was installed or
    /// not needed.
    Snapshot(StoredVote),
    /// Whether the replica is now quiesced.
    Quiesce(bool),
    /// A committed entry at or after every one that was acknowledged before the request arrived.
    ReadIndex(LogPosition),
}

impl Response {
    /// Returns the kind of request that this responds to, for error messages.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Response::Append(_) => "append",
            Response::Vote(_) => "vote",
            Response::Transfer(_) => "leadership transfer",
            Response::SnapshotOffer(_) => "Raft snapshot offer",
            Response::Snapshot(_) => "Raft snapshot",
            Response::Quiesce(_) => "quiesce",
            Response::ReadIndex(_) => "read index",
        }
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct OfferResponse {
    /// The responder's vote. It rejects a snapshot from a leader with a lower one.
    pub(crate) vote: StoredVote,
    /// The responder's last flushed position; index 0 if it has no state.
    pub(crate) flushed: LogPosition,
    /// The responder is receiving another snapshot.
    pub(crate) busy: bool,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    /// All entries are durable on the responder.
    Success,
    /// The entries up to this position are durable.
    Partial(Option<LogPosition>),
    /// The responder's log does not contain `previous`.
    Conflict,
    /// There is a newer leader or candidate.
    HigherVote(StoredVote),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RequestVoteResponse {
    /// The responder's vote after handling the request.
    vote: StoredVote,
    granted: bool,
    last: Option<LogPosition>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum TransferResponse {
    Accepted,
    VoteChanged {
        expected: StoredVote,
        actual: StoredVote,
    },
    NotSynced {
        expected: Option<LogPosition>,
        actual: Option<LogPosition>,
    },
}

fn positions(id: &Option<LogId>) -> Option<LogPosition> {
    id.as_ref().map(position)
}

fn log_ids(position: Option<LogPosition>) -> Option<LogId> {
    position.map(log_id)
}

impl From<AppendEntriesRequest<Types>> for AppendRequest {
    fn from(request: AppendEntriesRequest<Types>) -> Self {
        AppendRequest {
            vote: (&request.vote).into(),
            previous: positions(&request.prev_log_id),
            entries: (request.entries.into_iter())
                .map(stored::entry_to_log)
                .map(|entry| (entry.position, entry.payload))
                .collect(),
            committed: positions(&request.leader_commit),
        }
    }
}

impl TryFrom<AppendRequest> for AppendEntriesRequest<Types> {
    type Error = Error;

    /// Rejects non-consecutive entries, because openraft assumes that they are consecutive.
    fn try_from(append: AppendRequest) -> Result<Self> {
        let mut index = append.previous.map_or(0, |p| p.index.0);
        let mut first = append.previous.is_none();
        for (position, _) in &append.entries {
            let follows = index.checked_add(1) == Some(position.index.0) || first;
            if !follows {
                return Err(Error::corrupt(format!(
                    "entry {} of an append message follows {index}",
                    position.index
                )));
            }
            index = position.index.0;
            first = false;
        }
        Ok(AppendEntriesRequest {
            vote: append.vote.into(),
            prev_log_id: log_ids(append.previous),
            entries: (append.entries.into_iter())
                .map(|(position, payload)| LogEntry { position, payload })
                .map(stored::entry_from_log)
                .collect::<Result<_>>()?,
            leader_commit: log_ids(append.committed),
        })
    }
}

impl From<AppendResult<Types>> for AppendResponse {
    /// A replica accepts all entries of an append or none. The format has no conflict hint.
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => AppendResponse::Success,
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote((&vote).into()),
        }
    }
}

impl AppendResponse {
    /// Converts the response to an append of the entries after `previous`, up to `last`. Returns
    /// `None` if no such append can have this response.
    pub(crate) fn to_result(
        &self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<Types>> {
        match *self {
            AppendResponse::Success => Some(Ok(last)),
            AppendResponse::Partial(upto) => {
                let upto = log_ids(upto);
                (previous..=last).contains(&upto).then_some(Ok(upto))
            }
            AppendResponse::Conflict => {
                previous.map(|log_id| Err(AppendError::Conflict { log_id, hint: None }))
            }
            AppendResponse::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote.into()))),
        }
    }
}

impl From<VoteRequest<Types>> for RequestVote {
    fn from(request: VoteRequest<Types>) -> Self {
        RequestVote {
            vote: (&request.vote).into(),
            last: positions(&request.last_log_id),
            transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl From<RequestVote> for VoteRequest<Types> {
    /// Leaves out `transfer`, which `RaftGroup::handle_vote` evaluates in openraft's place.
    fn from(request: RequestVote) -> Self {
        VoteRequest::new(request.vote.into(), log_ids(request.last))
    }
}

impl From<VoteResponse<Types>> for RequestVoteResponse {
    fn from(response: VoteResponse<Types>) -> Self {
        RequestVoteResponse {
            vote: (&response.vote).into(),
            granted: response.vote_granted,
            last: positions(&response.last_log_id),
        }
    }
}

impl From<RequestVoteResponse> for VoteResponse<Types> {
    fn from(response: RequestVoteResponse) -> Self {
        VoteResponse {
            vote: response.vote.into(),
            vote_granted: response.granted,
            last_log_id: log_ids(response.last),
        }
    }
}

impl From<TransferLeaderRequest<Types>> for TransferRequest {
    fn from(request: TransferLeaderRequest<Types>) -> Self {
        TransferRequest {
            from: request.from_leader().into(),
            to: *request.to_node_id(),
            last: request.last_log_id().map(position),
        }
    }
}

impl From<TransferRequest> for TransferLeaderRequest<Types> {
    fn from(transfer: TransferRequest) -> Self {
        let from: Vote = transfer.from.into();
        TransferLeaderRequest::new(from, transfer.to, log_ids(transfer.last))
    }
}

impl From<TransferLeaderResponse<Types>> for TransferResponse {
    fn from(response: TransferLeaderResponse<Types>) -> Self {
        use TransferLeaderError as E;
        match response {
            Ok(()) => TransferResponse::Accepted,
            Err(E::VoteChanged { expected, actual }) => TransferResponse::VoteChanged {
                expected: (&expected).into(),
                actual: (&actual).into(),
            },
            Err(E::LogNotFlushed { expected, actual }) => TransferResponse::NotSynced {
                expected: positions(&expected),
                actual: positions(&actual),
            },
        }
    }
}

impl From<TransferResponse> for TransferLeaderResponse<Types> {
    fn from(response: TransferResponse) -> Self {
        use TransferLeaderError as E;
        match response {
            TransferResponse::Accepted => Ok(()),
            TransferResponse::VoteChanged { expected, actual } => Err(E::VoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            }),
            TransferResponse::NotSynced { expected, actual } => Err(E::LogNotFlushed {
                expected: log_ids(expected),
                actual: log_ids(actual),
            }),
        }
    }
}

/// Fuzzing entry point: decodes arbitrary bytes as every type that a peer or the log can pass to
/// this crate. It exists because `fuzzing` cannot name these private types.
///
/// # Panics
/// If a decoded message does not round-trip.
#[cfg(feature = "testing")]
pub fn fuzz_message(bytes: &[u8]) {
    if let Ok(envelope) = codec::decode::<Envelope>(bytes) {
        let again: Envelope =
            codec::decode(&codec::encode(&envelope)).expect("it was just encoded");
        assert_eq!(again.request, envelope.request);
        match envelope.request {
            Request::Append(append) => drop(AppendEntriesRequest::<Types>::try_from(append)),
            Request::Vote(request) | Request::PreVote(request) => {
                drop(VoteRequest::<Types>::from(request));
            }
            Request::Transfer(transfer) => drop(TransferLeaderRequest::<Types>::from(transfer)),
            Request::SnapshotOffer(vote) => _ = Vote::from(vote),
            Request::Snapshot(header) => drop(stored::decode_members(&header.members)),
            Request::Quiesce(_) | Request::ReadIndex => {}
        }
    }
    match codec::decode::<Response>(bytes) {
        Ok(Response::Append(response)) => drop(response.to_result(None, None)),
        Ok(Response::Vote(response)) => drop(VoteResponse::<Types>::from(response)),
        Ok(Response::Transfer(response)) => drop(TransferLeaderResponse::<Types>::from(response)),
        Ok(Response::SnapshotOffer(OfferResponse { vote, .. }) | Response::Snapshot(vote)) => {
            _ = Vote::from(vote)
        }
        Ok(Response::Quiesce(_) | Response::ReadIndex(_)) | Err(_) => {}
    }
    let _ = (stored::decode_members(bytes), stored::decode_vote(bytes));
    let payload = Bytes::copy_from_slice(bytes);
    let _ = stored::entry_from_log(LogEntry {
        position: LogPosition::default(),
        payload,
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{self, Command, Entry};
    use dfs_core::types::LogIndex;
    use openraft::EntryPayload;
    use proptest::prelude::*;

    fn at(index: u64) -> LogId {
        log_id(LogPosition {
            term: 2,
            leader: 1,
            index: LogIndex(index),
        })
    }

    fn entry(index: u64) -> Entry {
        Entry {
            log_id: at(index),
            payload: EntryPayload::Normal(Command::from(Bytes::from_static(b"x"))),
        }
    }

    fn append(previous: u64, entries: &[u64]) -> AppendEntriesRequest<Types> {
        AppendEntriesRequest {
            vote: types::vote(2, 1, true),
            prev_log_id: Some(at(previous)),
            entries: entries.iter().copied().map(entry).collect(),
            leader_commit: Some(at(previous)),
        }
    }

    #[test]
    fn golden_bytes_of_an_append() {
        let bytes = codec::encode(&Envelope {
            group: GroupId(9),
            from: ReplicaId(1),
            to: ReplicaId(3),
            request: Request::Append(append(4, &[5]).into()),
            round_trip_ms: 80,
        });
        let expected = [
            2, 9, 1, 3, 0, // format, group, from, to, kind
            2, 1, 1, // vote
            1, 2, 1, 4, // previous
            1, 2, 1, 5, 4, 2, 1, 1, b'x', // one entry
            1, 2, 1, 4,  // committed
            80, // round trip
        ];
        assert_eq!(bytes, expected);
    }

    #[test]
    fn golden_bytes_of_a_read_index() {
        assert_eq!(codec::encode(&Request::ReadIndex), [2, 7]);
        let response = Response::ReadIndex(position(&at(5)));
        assert_eq!(codec::encode(&response), [2, 6, 2, 1, 5]);
    }

    #[test]
    fn golden_bytes_of_a_snapshot_offer_and_header() {
        let vote: StoredVote = (&types::vote(2, 1, true)).into();
        let encode = |request| {
            codec::encode(&Envelope {
                group: GroupId(9),
                from: ReplicaId(1),
                to: ReplicaId(3),
                request,
                round_trip_ms: 0,
            })
        };
        // Format, group, from, to, kind; the vote; the round trip.
        assert_eq!(
            encode(Request::SnapshotOffer(vote)),
            [2, 9, 1, 3, 4, 2, 1, 1, 0]
        );
        let header = SnapshotHeader {
            vote,
            position: position(&at(7)),
            members: Bytes::from_static(b"m"),
        };
        let expected = [
            2, 9, 1, 3, 5, // format, group, from, to, kind
            2, 1, 1, // vote
            2, 1, 7, // position
            1, b'm', // members
            0,    // round trip
        ];
        assert_eq!(encode(Request::Snapshot(header)), expected);
        let offer = OfferResponse {
            vote,
            flushed: position(&at(5)),
            busy: true,
        };
        let bytes = codec::encode(&Response::SnapshotOffer(offer));
        assert_eq!(bytes, [2, 3, 2, 1, 1, 2, 1, 5, 1]);
        assert_eq!(codec::encode(&Response::Snapshot(vote)), [2, 4, 2, 1, 1]);
    }

    #[test]
    fn append_round_trips() {
        let sent = append(4, &[5, 6, 7]);
        let received: AppendEntriesRequest<Types> =
            AppendRequest::from(sent.clone()).try_into().unwrap();
        assert_eq!(format!("{received:?}"), format!("{sent:?}"));
        assert_eq!(received.entries, sent.entries);
    }

    #[test]
    fn response_that_does_not_fit_its_append_is_rejected() {
        let [previous, last] = [Some(at(4)), Some(at(7))];
        let partial = |index| AppendResponse::Partial(Some(position(&at(index))));
        assert_eq!(partial(5).to_result(previous, last), Some(Ok(Some(at(5)))));
        assert_eq!(partial(3).to_result(previous, last), None);
        assert_eq!(partial(8).to_result(previous, last), None);
        assert_eq!(AppendResponse::Conflict.to_result(None, last), None);
    }

    #[test]
    fn gap_between_entries_is_rejected() {
        for broken in [append(4, &[6]), append(4, &[5, 7]), append(4, &[5, 5])] {
            let outcome: Result<AppendEntriesRequest<Types>> =
                AppendRequest::from(broken).try_into();
            assert!(outcome.unwrap_err().message.contains("follows"));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            if let Ok(Envelope { request: Request::Append(append), .. }) = codec::decode(&bytes) {
                let _ = AppendEntriesRequest::<Types>::try_from(append);
            }
            let _ = codec::decode::<Response>(&bytes);
        }
    }
}
