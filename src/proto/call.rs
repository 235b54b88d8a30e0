//! Typed calls between nodes. Each call is a struct that names the type of its response, so a
//! caller never matches on [`PeerResponse`]. Calls are not serialized themselves: they convert to
//! and from the wire enums, whose variants document the details.
//!
//! To add a call, append a variant to [`PeerRequest`] (and to [`PeerResponse`] if none fits), add
//! an entry to the table in this file, and handle the request in the node's `rpc::peer`.

use crate::admin::doctor::NodeFacts;
use crate::admin::events::{EventPage, EventQuery};
use crate::admin::space::{SpaceAnswer, SpaceQuery};
use crate::admin::status::LostFile;
use crate::admin::{RepairInfo, ScrubInfo, TokenInfo, UserInfo};
use crate::heartbeat::{self, HandshakeRequest, HandshakeResponse, HeartbeatResponse};
use crate::join::{JoinRequest, JoinResponse};
use crate::peer::{
    self, CheckedChunks, CheckedRecords, ChunkCheck, PeerRequest, PeerResponse, RaftMessage,
    SearchStep,
};
use crate::reply::Origin;
use crate::view::ClusterView;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{
    ChunkHash, DfsPath, Epoch, FileVersion, GroupId, Inode, LogIndex, NodeId, PinId, ReplicaId, Uid,
};

pub use crate::peer::{ReferencePage, References};

/// A request to another node, with the type of its response.
pub trait PeerCall: Sized {
    /// What a successful call returns.
    type Response;

    /// Converts the call to its wire form.
    fn into_request(self) -> PeerRequest;

    /// Extracts the result of the call from a response.
    ///
    /// # Errors
    /// The peer's error; `failed` if the response is of the wrong kind.
    fn response(response: PeerResponse) -> Result<Self::Response>;

    /// Returns the request frame.
    fn encode(self) -> Vec<u8> {
        codec::encode(&self.into_request())
    }

    /// Extracts the result of the call from a response frame.
    ///
    /// # Errors
    /// As for [`PeerCall::response`], or the frame cannot be decoded.
    fn decode_response(frame: &[u8]) -> Result<Self::Response> {
        Self::response(codec::decode(frame)?)
    }
}

/// Declares a struct and its [`PeerCall`] implementation for each entry of the form:
///
/// ```text
/// Name { field: Type, ... } -> ResponseType {
///     the request, built from the fields,
///     the pattern of the expected response => the value to return,
/// }
/// ```
macro_rules! peer_calls {
    (@struct $(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub struct $name;
    };
    (@struct $(#[$doc:meta])* $name:ident { $($field:ident: $type:ty),* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub struct $name { $(pub $field: $type),* }
    };
    ($(
        $(#[$doc:meta])*
        $name:ident $({ $($field:ident: $type:ty),* })? -> $response:ty {
            $request:expr,
            $expected:pat => $value:expr,
        }
    )*) => {$(
        peer_calls!(@struct $(#[$doc])* $name $({ $($field: $type),* })?);

        impl PeerCall for $name {
            type Response = $response;

            fn into_request(self) -> PeerRequest {
                $(let Self { $($field),* } = self;)?
                $request
            }

            fn response(response: PeerResponse) -> Result<$response> {
                match response {
                    $expected => Ok($value),
                    other => Err(response_error(stringify!($name), other)),
                }
            }
        }
    )*};
}

peer_calls! {
    // Connections and Raft.

    /// Exchanges incarnations at the start of a connection.
    Handshake { request: HandshakeRequest } -> HandshakeResponse {
        PeerRequest::Handshake(request),
        PeerResponse::Handshake(response) => response,
    }

    /// Delivers Raft messages. Returns the reply to each, if there is one.
    Raft { messages: Vec<RaftMessage> } -> Vec<Option<Bytes>> {
        PeerRequest::Raft(messages),
        PeerResponse::Raft(replies) => replies,
    }

    /// Returns, for each quiesced group, whether the receiver's follower is quiesced too.
    CoalescedHeartbeat { groups: Vec<GroupId> } -> Vec<bool> {
        PeerRequest::CoalescedHeartbeat(groups),
        PeerResponse::Quiesced(quiesced) => quiesced,
    }

    /// Has a survivor execute one step of a recovery. Returns the encoded response.
    Recovery { request: Bytes } -> Bytes {
        PeerRequest::Recovery(request),
        PeerResponse::Recovery(response) => response,
    }

    // The root group and the cluster view.

    /// Reports the sender's state to the root leader.
    NodeHeartbeat { heartbeat: Box<heartbeat::NodeHeartbeat> } -> HeartbeatResponse {
        PeerRequest::NodeHeartbeat(heartbeat),
        PeerResponse::NodeHeartbeat(response) => response,
    }

    /// Returns each node's latest heartbeat, with its age in milliseconds.
    ListHeartbeats -> Vec<(NodeId, u64, heartbeat::NodeHeartbeat)> {
        PeerRequest::ListHeartbeats,
        PeerResponse::NodeHeartbeats(heartbeats) => heartbeats,
    }

    /// Returns the locations of all groups.
    ListGroups -> Vec<heartbeat::GroupLocation> {
        PeerRequest::ListGroups,
        PeerResponse::Groups(locations) => locations,
    }

    /// Returns the receiver's state and that of its replicas.
    Probe -> heartbeat::NodeReport {
        PeerRequest::Probe,
        PeerResponse::Report(report) => *report,
    }

    /// Returns the receiver's cluster view if its version is newer than `known`.
    View { known: u64 } -> Option<Box<ClusterView>> {
        PeerRequest::View { known },
        PeerResponse::View(view) => view,
    }

    /// Proposes an encoded root command. Returns the encoded reply.
    Root { command: Bytes } -> Bytes {
        PeerRequest::Root(command),
        PeerResponse::Root(reply) => reply,
    }

    // Certificates and users.

    /// Returns the CA's key-encryption key.
    CaKek -> [u8; 32] {
        PeerRequest::CaKek,
        PeerResponse::CaKek(key) => key,
    }

    /// Forwards a join request to the root leader.
    Join { request: JoinRequest } -> JoinResponse {
        PeerRequest::Join(request),
        PeerResponse::Join(response) => response,
    }

    /// Returns a new certificate for the sender.
    Renew { request: Bytes } -> Vec<u8> {
        PeerRequest::Renew { request },
        PeerResponse::Renewed(certificate) => certificate,
    }

    /// Returns a new certificate for a user.
    RenewUser { subject: String, request: Bytes } -> Vec<u8> {
        PeerRequest::RenewUser { subject, request },
        PeerResponse::Renewed(certificate) => certificate,
    }

    /// Lists the admitted users.
    Users -> Vec<UserInfo> {
        PeerRequest::Users,
        PeerResponse::Users(users) => users,
    }

    /// Names the first file versions of a shard that contain these chunks.
    NameLostFiles { group: GroupId, hashes: Vec<ChunkHash> } -> Vec<LostFile> {
        PeerRequest::LostFiles { group, hashes },
        PeerResponse::LostFiles(files) => files,
    }

    /// Returns a page of the event log.
    Events { query: EventQuery } -> EventPage {
        PeerRequest::Events(query),
        PeerResponse::Events(page) => page,
    }

    /// Lists the join tokens.
    Tokens -> Vec<TokenInfo> {
        PeerRequest::Tokens,
        PeerResponse::Tokens(tokens) => tokens,
    }

    /// Returns the key that decrypts the secrets of access keys.
    AccessKeyCipher -> [u8; 32] {
        PeerRequest::AccessKeyCipher,
        PeerResponse::AccessKeyCipher(key) => key,
    }

    // Placement of replicas and leaders.

    /// Creates an empty replica on the receiver.
    CreateReplica {
        group: GroupId, replica: ReplicaId, replaces: Option<ReplicaId>, term: u64
    } -> () {
        PeerRequest::CreateReplica { group, replica, replaces, term },
        PeerResponse::Done => (),
    }

    /// Removes a replica that is no longer a member of its group.
    RemoveReplica { group: GroupId, replica: ReplicaId } -> () {
        PeerRequest::RemoveReplica { group, replica },
        PeerResponse::Done => (),
    }

    /// Returns whether a replica is still a member of its group.
    IsMember { group: GroupId, replica: ReplicaId } -> bool {
        PeerRequest::IsMember { group, replica },
        PeerResponse::IsMember(is_member) => is_member,
    }

    /// Returns whether the receiver has free space for new data.
    HasFreeSpace -> bool {
        PeerRequest::HasFreeSpace,
        PeerResponse::HasFreeSpace(has_space) => has_space,
    }

    /// Transfers a group's leadership to another node.
    TransferLeadership { group: GroupId, to: NodeId } -> () {
        PeerRequest::TransferLeadership { group, to },
        PeerResponse::Done => (),
    }

    /// Requests replicas on these nodes. Returns whether all of them are in place.
    MoveReplicas { group: GroupId, to: Vec<NodeId>, first: bool } -> bool {
        PeerRequest::MoveReplicas { group, to, first },
        PeerResponse::Moved(in_place) => in_place,
    }

    // Shards and cross-shard transactions.

    /// Splits a directory off. Returns the new shard.
    SplitShard { group: GroupId, path: DfsPath, user: Uid } -> GroupId {
        PeerRequest::SplitShard { group, path, user },
        PeerResponse::SplitOff(shard) => shard,
    }

    /// Merges a child shard into its parent. Returns the shard that was merged away.
    MergeShard { group: GroupId, path: DfsPath, user: Uid } -> GroupId {
        PeerRequest::MergeShard { group, path, user },
        PeerResponse::Merged(shard) => shard,
    }

    /// Serves an encoded read for a transaction. Returns its encoded response or rejection.
    TxnQuery { group: GroupId, query: Bytes } -> Bytes {
        PeerRequest::TxnQuery { group, query },
        PeerResponse::TxnQuery(response) => response,
    }

    /// Returns the shards that are mounted in a shard, and those recently moved out of it.
    ChildShards { group: GroupId } -> (Vec<GroupId>, Vec<GroupId>) {
        PeerRequest::ChildShards(group),
        PeerResponse::ChildShards { mounted, moved_out } => (mounted, moved_out),
    }

    /// Reconciles a shard's counters with what a child shard took over.
    ReconcileChild { group: GroupId, child: GroupId, contents: u64, deletions: u64 } -> () {
        PeerRequest::ReconcileChild { group, child, contents, deletions },
        PeerResponse::Done => (),
    }

    /// Executes an encoded transaction step. Returns its encoded result or rejection.
    TxnStep { group: GroupId, step: Bytes } -> Bytes {
        PeerRequest::TxnStep { group, step },
        PeerResponse::TxnStep(result) => result,
    }

    // Records that are named by id, and may have been split off.

    /// Returns a page or a page index, if the shard has it.
    FindRecord { origin: Origin, key: Bytes } -> SearchStep<Bytes> {
        PeerRequest::FindRecord { origin, key },
        PeerResponse::FoundRecord(step) => step,
    }

    /// Returns the path of a directory, if the shard has it.
    FindDir { origin: Origin, dir: Inode } -> SearchStep<DfsPath> {
        PeerRequest::FindDir { origin, dir },
        PeerResponse::FoundDir(step) => step,
    }

    /// Creates, extends or releases a pin in one shard.
    PinVersion {
        origin: Origin, inode: Inode, version: FileVersion, pin: PinId, user: Uid, release: bool
    } -> SearchStep<()> {
        PeerRequest::PinVersion { origin, inode, version, pin, user, release },
        PeerResponse::PinnedVersion(step) => step,
    }

    // Chunks: references, backfill and garbage collection.

    /// Pins chunks. Returns the length of each one that the receiver has.
    PinChunks { hashes: Vec<ChunkHash>, check: ChunkCheck } -> Vec<Option<u64>> {
        PeerRequest::PinChunks { hashes, check },
        PeerResponse::Pinned(lengths) => lengths,
    }

    /// Has the receiver connect to the sender's registered address. The code `failed` means that
    /// the sender does not answer there.
    DialBack -> () {
        PeerRequest::DialBack,
        PeerResponse::Done => (),
    }

    /// Has the receiver fetch a chunk from `source`. Returns once the copy is durable.
    CopyChunk { hash: ChunkHash, len: u32, source: NodeId } -> () {
        PeerRequest::CopyChunk { hash, len, source },
        PeerResponse::Done => (),
    }

    /// Returns which of these chunks a shard references.
    Referenced { group: GroupId, hashes: Vec<ChunkHash> } -> References {
        PeerRequest::Referenced { group, hashes },
        PeerResponse::Referenced { referenced, uploads } => References { referenced, uploads },
    }

    /// Lists the referenced chunks that belong on the sender, for a shard and its keyspace.
    ListAssigned { group: GroupId, from: ChunkHash, limit: u32, epoch: Epoch } -> ReferencePage {
        PeerRequest::ListAssigned { group, from, limit, epoch },
        PeerResponse::Assigned { chunks, next, colocated } =>
            ReferencePage { chunks, next, colocated },
    }

    /// Queues these chunks for repair on the receiver.
    Missing { hashes: Vec<ChunkHash> } -> () {
        PeerRequest::Missing { hashes },
        PeerResponse::Done => (),
    }

    /// Starts a backfill scan on the receiver.
    RepairNow -> () {
        PeerRequest::RepairNow,
        PeerResponse::Done => (),
    }

    /// Returns the receiver's repair status.
    RepairStatus -> RepairInfo {
        PeerRequest::RepairStatus,
        PeerResponse::RepairStatus(status) => status,
    }

    /// Starts a garbage collection cycle on the receiver.
    Gc -> () {
        PeerRequest::Gc,
        PeerResponse::Done => (),
    }

    // Finding and repairing corruption.

    /// Returns the receiver's scrub status. `now` also starts a scrub.
    Scrub { now: bool } -> ScrubInfo {
        PeerRequest::Scrub { now },
        PeerResponse::Scrub(status) => status,
    }

    /// Verifies one batch of the receiver's chunks.
    CheckChunks { from: ChunkHash } -> CheckedChunks {
        PeerRequest::CheckChunks { from },
        PeerResponse::CheckedChunks(checked) => checked,
    }

    /// Checks all records of the receiver's replica.
    CheckRecords { group: GroupId } -> CheckedRecords {
        PeerRequest::CheckRecords(group),
        PeerResponse::CheckedRecords(checked) => *checked,
    }

    /// Checks all records of the leader's replica.
    CheckLeaderRecords { group: GroupId } -> CheckedRecords {
        PeerRequest::CheckLeaderRecords(group),
        PeerResponse::CheckedRecords(checked) => *checked,
    }

    /// Returns one record of the receiver's replica, if it exists.
    Record { group: GroupId, key: Bytes } -> Option<Bytes> {
        PeerRequest::Record { group, key },
        PeerResponse::Record(value) => value,
    }

    /// Returns the term, leader, index and payload of each log entry that the receiver has.
    Entries { group: GroupId, from: LogIndex, to: LogIndex } -> Vec<(u64, u64, LogIndex, Bytes)> {
        PeerRequest::Entries { group, from, to },
        PeerResponse::Entries(entries) => entries,
    }

    /// Returns the end of the receiver's log, if it has a replica of the group.
    LogEnd { group: GroupId } -> Option<peer::LogEnd> {
        PeerRequest::LogEnd(group),
        PeerResponse::LogEnd(end) => end,
    }

    /// Returns the receiver's measurements for `dfs doctor`.
    Diagnose -> NodeFacts {
        PeerRequest::Diagnose,
        PeerResponse::Diagnosis(facts) => *facts,
    }

    /// Returns the receiver's faults, and those of these nodes that respond to it.
    Faults { ping: Vec<NodeId> } -> (heartbeat::FaultReport, Vec<NodeId>) {
        PeerRequest::Faults { ping },
        PeerResponse::Faults { report, reached } => (report, reached),
    }

    /// Asks about space.
    Space { query: SpaceQuery } -> SpaceAnswer {
        PeerRequest::Space(query),
        PeerResponse::Space(answer) => answer,
    }

    // Calls with raw bytes, which the caller sends and receives on a stream of its own.

    /// Writes the chunk that follows the request.
    PutChunk { hash: ChunkHash, len: u32, epoch: Epoch } -> () {
        PeerRequest::PutChunk { hash, len, epoch },
        PeerResponse::Done => (),
    }

    /// Reads a range of a chunk. Returns the number of bytes that follow the response.
    GetChunk { hash: ChunkHash, offset: u32, len: u32 } -> u32 {
        PeerRequest::GetChunk { hash, offset, len },
        PeerResponse::Chunk { len } => len,
    }

    /// Installs the Raft snapshot that follows the request. Returns the encoded reply.
    RaftSnapshot {
        group: GroupId, from: ReplicaId, to: ReplicaId, header: Bytes, len: u64
    } -> Bytes {
        PeerRequest::RaftSnapshot { group, from, to, header, len },
        PeerResponse::RaftSnapshot(reply) => reply,
    }
}

/// Returns the error for any response other than the one that `call` expects.
fn response_error(call: &str, response: PeerResponse) -> Error {
    if let PeerResponse::Failed(error) = response {
        return error;
    }
    // Only the variant's name: its contents may be large or secret.
    let text = format!("{response:?}");
    let kind: String = text.chars().take_while(|c| c.is_alphanumeric()).collect();
    Error::failed(format!(
        "unexpected response from the node ({kind} in response to {call})"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;

    #[test]
    fn a_response_of_the_wrong_kind_is_an_error_that_names_both_kinds() {
        let error = HasFreeSpace::response(PeerResponse::CaKek([7; 32])).unwrap_err();
        assert_eq!(error.code, Code::Failed);
        assert_eq!(
            error.message,
            "unexpected response from the node (CaKek in response to HasFreeSpace)"
        );
    }

    #[test]
    fn a_frame_decodes_to_the_value_or_to_the_peers_error() {
        let decode = |response| HasFreeSpace::decode_response(&codec::encode(&response));
        assert_eq!(decode(PeerResponse::HasFreeSpace(true)), Ok(true));
        let error = Error::unavailable("no quorum").unknown_outcome();
        assert_eq!(decode(PeerResponse::Failed(error.clone())), Err(error));
    }
}
