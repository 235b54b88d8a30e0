//! Client requests and responses. Append variants, never reorder: the position is the wire format.

mod level;

use crate::accounts::{AccountRequest, AccountResponse};
use crate::admin::space::{SpaceRequest, SpaceResponse};
use crate::admin::status::ClusterStatus;
use crate::admin::{AdminRequest, AdminResponse};
use crate::change::lease::LockScope;
use crate::change::lookup::{Recollection, RequestId, Scope};
use crate::change::multipart::{MultipartQuery, MultipartResponse};
use crate::change::op::{Mutation, UploadRef};
use crate::change::policy::compatible_policies;
use crate::change::reply::{OpResult, Origin};
use crate::change::snapshot::{DirSnapshots, ShardRootsPage};
use crate::delegation::{DelegationRequest, DelegationResponse, HolderId};
use crate::read::find::{FindPage, FindRequest};
use crate::read::info::{
    Accounts, DeletedInfo, EntryInfo, ExtentPage, FsckCursor, FsckPart, HelloResponse, Located,
    NodeAddress, Resolved,
};
use crate::read::lifecycle::LifecycleInfo;
use crate::read::lock_query::{LockInfo, LockQuery, LockResponse};
use crate::read::routes::RouteQuery;
use crate::read::scan::{ScanPage, ScanRequest};
use crate::read::ticket::{Proof, ReadTicket, RenewalTicket, WriteTicket};
use crate::read::validator::StatTag;
use crate::watch::{Position, WatchRequest, WatchResponse};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::Error;
use dfs_core::limits::{
    BATCH_ITEMS_MAX, HAVE_HASHES_MAX, MUTATE_MANY_MAX, RANGES_MAX, REQUEST_EXTENTS_MAX,
    REQUEST_LIST_BYTES_MAX, SMALL_REQUEST_BYTES_MAX, STAT_PATHS_MAX,
};
use dfs_core::types::{
    Ack, ChunkHash, ChunkId, ChunkRange, Compression, DfsPath, DirTag, FileId, FileInfo,
    FileVersion, GroupId, Inode, Name, NodeId, PinId, Policy, ReadLevel, ShardIndex, ShardTime,
    VersionId, WallTime, Xattrs,
};
use serde::{Deserialize, Serialize};

/// A request from a client to a node, on `dfs-client/3`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientRequest {
    /// The first request on each connection. Returns identities, routes and size limits.
    Hello {
        version: String,
    },
    /// A change, for the leader of the shard that owns its paths.
    Mutate {
        shard: GroupId,
        mutation: Mutation,
        /// For each range that [`Op::chunks`](crate::Op::chunks) returns, in order, a proof that
        /// contains it. Proofs never enter the log, so a retry may carry fresh ones.
        #[serde(deserialize_with = "codec::at_most::<_, _, REQUEST_EXTENTS_MAX>")]
        proofs: Vec<Proof>,
        /// How many copies of each referenced chunk must be durable before the write is proposed.
        ack: Ack,
    },
    Stat {
        path: DfsPath,
        level: ReadLevel,
    },
    /// Stats many paths against one consistent state of the shard. The paths beyond
    /// `READ_NAMES_MAX` get `busy`.
    StatMany {
        /// At most `STAT_PATHS_MAX`.
        #[serde(deserialize_with = "codec::at_most::<_, _, STAT_PATHS_MAX>")]
        paths: Vec<DfsPath>,
        level: ReadLevel,
    },
    List {
        path: DfsPath,
        /// Start after this name.
        after: Option<Name>,
        limit: u32,
        /// Include the attributes of each entry (`ls -l`).
        attrs: bool,
        /// Respond with `NotModified` if the directory still has this tag.
        known: Option<DirTag>,
        level: ReadLevel,
    },
    /// Opens file versions (`None`: the current one) for reading. The shard of the first path
    /// serves them all, and stops early once its response is large.
    Resolve {
        #[serde(deserialize_with = "codec::at_most::<_, _, BATCH_ITEMS_MAX>")]
        files: Vec<(DfsPath, Option<FileVersion>)>,
        level: ReadLevel,
    },
    /// Returns the page of a version that contains `offset`, with proofs that expire with the
    /// ticket. Any node serves it. Fails with `Reason::VersionExpired` if the page has been dropped.
    Extents {
        ticket: ReadTicket,
        offset: u64,
    },
    /// Keeps a version's content for `PIN_TTL_MS` from now, or releases that hold. Any node serves
    /// it.
    Pin {
        ticket: ReadTicket,
        pin: PinId,
        release: bool,
    },
    /// Exchanges an administrator's ticket, which may have expired, for a fresh one. Any node
    /// serves it. An ordinary user gets the same ticket back, and needs `RenewRead` instead.
    RenewTicket(ReadTicket),
    Xattrs {
        path: DfsPath,
        level: ReadLevel,
    },
    /// Returns the policies that apply to a path.
    Policy {
        path: DfsPath,
        level: ReadLevel,
    },
    /// Returns the names of users and groups. Any node serves it.
    Accounts,
    Versions {
        path: DfsPath,
        level: ReadLevel,
    },
    Deleted {
        path: DfsPath,
        level: ReadLevel,
    },
    /// Returns the shard that now owns a directory, and the directory's path. Any node serves it.
    /// Fails with `Reason::DirRemoved`, also if the user has no upload in the directory and could
    /// not find it by listing its ancestors.
    FindDir {
        origin: Origin,
        dir: Inode,
    },
    /// Returns a ticket for writing the chunks of an upload that this user has reserved.
    UploadTicket(UploadRef),
    /// Returns proofs for chunks that the user has stored in the shard, in a file or an upload. It
    /// is a hint for deduplication: it may miss a chunk, which the caller must then send.
    Known(#[serde(deserialize_with = "codec::at_most::<_, _, HAVE_HASHES_MAX>")] Vec<ChunkId>),
    /// Checks that as many owners as `ack` requires have each chunk, and keeps GC away from them
    /// for a while. Any node accepts the request and queries the owners.
    Confirm {
        #[serde(deserialize_with = "codec::at_most::<_, _, HAVE_HASHES_MAX>")]
        proofs: Vec<Proof>,
        ack: Ack,
    },
    /// Writes one chunk. The receiving node forwards it to the other owners while it arrives, so it
    /// is best sent to the first owner.
    PutChunk {
        ticket: WriteTicket,
        chunk: ChunkId,
        len: u32,
        /// How many copies must be durable before the response.
        ack: Ack,
    },
    /// Reads a valid range that `proof` contains.
    GetChunk {
        proof: Proof,
        range: ChunkRange,
    },
    /// Purges deleted data. With `now`, does not wait for the grace period.
    Gc {
        now: bool,
    },
    /// Returns what is known about earlier requests of this user. Any node serves it, by asking the
    /// shards that have had a path of `scope` within the session horizon.
    OpStatus {
        #[serde(deserialize_with = "codec::at_most::<_, _, BATCH_ITEMS_MAX>")]
        requests: Vec<RequestId>,
        scope: Scope,
    },
    /// Returns the node's metrics in Prometheus text format.
    Metrics,
    /// Returns the current owners of each chunk, in order of preference.
    Owners {
        #[serde(deserialize_with = "codec::at_most::<_, _, HAVE_HASHES_MAX>")]
        hashes: Vec<ChunkHash>,
    },
    /// A request that only administrators may send.
    Admin(AdminRequest),
    /// No supported client sends it. It keeps the positions of later variants.
    Retired,
    /// Addresses an encoded request that contains no path to a specific shard. Without this
    /// wrapper, such a request goes to the shard of `/`.
    ForShard {
        shard: GroupId,
        request: Bytes,
    },
    /// Renews the calling user's certificate. Carries a certificate signing request in DER.
    Renew {
        request: Bytes,
    },
    /// Runs one part of a consistency check, starting at the cursor of the previous response;
    /// `None`: the first part.
    FsckPart {
        path: DfsPath,
        chunks: bool,
        from: Option<FsckCursor>,
    },
    /// Returns the nodes that may have each chunk, most likely first: its owners, then the handoff
    /// nodes of owners that were full or unresponsive. The response is [`ClientResponse::Owners`].
    ReadCandidates {
        #[serde(deserialize_with = "codec::at_most::<_, _, HAVE_HASHES_MAX>")]
        hashes: Vec<ChunkHash>,
    },
    /// A request about users, groups or access keys. Any node serves it.
    Account(AccountRequest),
    /// Returns the nodes with a voter of a shard, as far as the receiver knows. Any node serves it.
    Replicas {
        shard: GroupId,
    },
    /// Like `Stat`, but the response is `NotModified` if the result has the tag `known`.
    StatUnless {
        path: DfsPath,
        known: StatTag,
        level: ReadLevel,
    },
    /// Checks that the user may still read an open file, wherever it is by now, and returns fresh
    /// tickets. Any node serves it. Fails with `Reason::ReadRevoked` or `Reason::OpenFileLost`.
    RenewRead(Box<RenewalTicket>),
    /// Waits for a lock, or asks the leader of its shard about it.
    Lock(LockQuery),
    /// Returns the locks on paths. The shard of the first serves them, and stops at one that it does
    /// not own.
    Locks {
        #[serde(deserialize_with = "codec::at_most::<_, _, BATCH_ITEMS_MAX>")]
        paths: Vec<(DfsPath, LockScope)>,
        level: ReadLevel,
    },
    /// Reads the changes of one shard, or its place in a watched tree.
    Watch(WatchRequest),
    /// Like `List`, and also returns the point from which to watch the directory.
    ListWithPosition {
        path: DfsPath,
        after: Option<Name>,
        limit: u32,
        attrs: bool,
        level: ReadLevel,
    },
    /// Lists multipart uploads, or the parts of one.
    Multipart(MultipartQuery),
    /// Returns the next keys of a bucket, in S3's order.
    Scan(Box<ScanRequest>),
    /// Executes an encoded request for the holder of an access key, whose secret the sender has
    /// checked. Only a node may send it. The response is that of the inner request.
    ForKey {
        /// See [`key_id::reference`](crate::key_id::reference).
        id: String,
        request: Bytes,
    },
    /// Finds the file or directory with this id that once had this path. Any node serves it.
    Locate {
        id: FileId,
        path: DfsPath,
    },
    /// Like a linearizable `Resolve` of one file, whose owner may read it whatever its mode.
    ResolveAsOwner {
        path: DfsPath,
        version: Option<FileVersion>,
    },
    /// Returns the status of the cluster. Any node serves it, with or without a quorum.
    ClusterStatus,
    /// Asks what uses the space of the cluster, or lists or aborts unfinished uploads.
    Space(SpaceRequest),
    /// Returns a proof for each chunk that the user has staged at the given offset of an upload.
    /// Unlike `Known`, it misses none.
    Staged {
        shard: GroupId,
        upload: UploadRef,
        #[serde(deserialize_with = "codec::at_most::<_, _, HAVE_HASHES_MAX>")]
        chunks: Vec<(u64, ChunkId)>,
    },
    /// Returns the snapshots and schedules of a directory. Linearizable.
    Snapshots {
        path: DfsPath,
    },
    /// Returns the roots of the shards whose junctions are below a directory, in its own shard.
    ShardRoots {
        path: DfsPath,
        from: Option<Bytes>,
    },
    /// Like `PutChunk`, and has the nodes compress what they store. Since version 0.25.
    PutChunkWith {
        ticket: WriteTicket,
        chunk: ChunkId,
        len: u32,
        ack: Ack,
        compression: Compression,
    },
    /// `Owners`, or with `to_read` `ReadCandidates`, for any redundancy. Since version 0.25.
    LocateChunks {
        #[serde(deserialize_with = "codec::at_most::<_, _, HAVE_HASHES_MAX>")]
        chunks: Vec<ChunkId>,
        to_read: bool,
    },
    /// Encoded `Mutate` requests of one operation each, possibly inside a `ForKey`. Each is served
    /// as if it had arrived alone, in any order. Since version 0.26.
    MutateMany(#[serde(deserialize_with = "codec::at_most::<_, _, MUTATE_MANY_MAX>")] Vec<Bytes>),
    /// Like `GetChunk`, but the node need not verify the bytes. After a mismatch, the client sends
    /// `GetChunk` to the same node, which starts the repair. Since version 0.26.
    GetChunkUnverified {
        proof: Proof,
        range: ChunkRange,
    },
    /// Returns the next matches of a search in one shard. Since version 0.27.
    Find(Box<FindRequest>),
    /// Returns a `Hello` with these routes. Since version 0.27.
    Routes(RouteQuery),
    /// Like `Scan`, with an item for each version and delete marker. If `next` of the response is the
    /// key of its last item, that key has older versions. Since version 0.29, like the next.
    ScanVersions {
        request: Box<ScanRequest>,
        /// Of the key at the request's position, list only the versions with a lower number.
        before: Option<FileVersion>,
    },
    /// Returns one version or delete marker; `None`: the latest. The response is a `Stat`, from the
    /// shard that has the name.
    StatVersion {
        path: DfsPath,
        version: Option<VersionId>,
        level: ReadLevel,
    },
    /// Returns the lifecycle rules of a bucket to its owner or an administrator, with majority time.
    Lifecycle {
        bucket: DfsPath,
    },
    /// Since version 0.30, like the next two.
    Delegation(DelegationRequest),
    /// Executes an encoded read without recalling this holder's delegations. It does not nest.
    ForHolder {
        holder: HolderId,
        request: Bytes,
    },
    /// Like `GetChunkUnverified` for each of these ranges of replicated chunks. One failure fails all.
    GetRanges(
        #[serde(deserialize_with = "codec::at_most::<_, _, RANGES_MAX>")] Vec<(Proof, ChunkRange)>,
    ),
}

/// The positions of the requests that may exceed `SMALL_REQUEST_BYTES_MAX`: `Mutate`, `StatMany`,
/// `Resolve`, `Confirm`, `OpStatus`, `Locks`, `ForKey` and `ForHolder`. All their lists use
/// [`codec::at_most`].
const LARGE_REQUESTS: [u32; 8] = [1, 3, 5, 17, 21, 35, FOR_KEY, 58];
/// The position of `ForKey`.
const FOR_KEY: u32 = 40;

impl ClientRequest {
    /// Decodes a request from the network, in bounded memory.
    ///
    /// # Errors
    /// `usage` if it is malformed, unknown or over a limit.
    pub fn decode(frame: &[u8]) -> Result<ClientRequest, Error> {
        let bytes = frame.len();
        if bytes > SMALL_REQUEST_BYTES_MAX
            && !codec::decode_start(frame).is_ok_and(|(kind, _)| LARGE_REQUESTS.contains(&kind))
        {
            return Err(Error::usage(format!(
                "a request of this kind may have at most {SMALL_REQUEST_BYTES_MAX} bytes, not {bytes}"
            )));
        }
        codec::decode_within(frame, REQUEST_LIST_BYTES_MAX).map_err(Error::undecodable_request)
    }

    /// Encodes a `ForKey` that contains this request.
    pub fn encode_for_key(&self, id: &str) -> Bytes {
        codec::encode_nested(&(FOR_KEY, id), self)
    }

    /// Returns the fields of an encoded `ForKey`, without copying the request. `None` for other frames.
    pub fn decode_for_key(frame: &Bytes) -> Option<(String, Bytes)> {
        if codec::decode_start::<u32>(frame).ok()?.0 != FOR_KEY {
            return None;
        }
        let (_, id, request): (u32, String, &[u8]) = codec::decode(frame).ok()?;
        Some((id, frame.slice_ref(request)))
    }
}

/// The response to a [`ClientRequest`]. Any request may get `Failed`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientResponse {
    Failed(Error),
    Hello(HelloResponse),
    Mutated {
        /// One result per operation.
        results: Vec<OpResult>,
        time: ShardTime,
        /// One write ticket for each upload that the request reserved, in order.
        tickets: Vec<WriteTicket>,
    },
    Stat(EntryInfo),
    StatMany(Vec<Result<EntryInfo, Error>>),
    List {
        dir: DirTag,
        entries: Vec<(Name, EntryInfo)>,
        /// More entries follow the last one returned.
        more: bool,
        /// The responding node's clock after the read, from which the age of a `ctime` follows.
        time: WallTime,
    },
    NotModified,
    /// The results for one or more of the first files of the request, in order.
    Resolved(Vec<Result<Resolved, Error>>),
    Extents(ExtentPage),
    Pinned,
    ReadTicket(ReadTicket),
    Xattrs(Xattrs),
    /// The directories from `/` down to the path that set any field, each with its own policy.
    Policy(#[serde(serialize_with = "compatible_policies")] Vec<(DfsPath, Policy)>),
    Accounts(Accounts),
    /// Newest first; the first is the current version.
    Versions(Vec<FileInfo>),
    Deleted(Vec<DeletedInfo>),
    Dir {
        shard: GroupId,
        path: DfsPath,
    },
    WriteTicket(WriteTicket),
    /// The response to `Known`, `Staged` and `Confirm`, in request order: a proof for each chunk
    /// that passed. `Confirm` returns the proofs that it was given.
    Proofs(Vec<Option<Proof>>),
    PutChunk {
        /// The number of durable copies so far; more may follow.
        copies: u32,
        /// Covers the entire chunk.
        proof: Proof,
    },
    /// Followed by exactly `len` raw bytes.
    Chunk {
        len: u32,
        /// The BLAKE3 chaining values with which the client verifies the range against the chunk's
        /// hash. Empty for an entire chunk.
        outboard: Bytes,
    },
    /// The number of deletions that remain to be purged.
    Gc {
        left: u64,
    },
    /// One item per request, in order.
    OpStatus(Vec<Recollection>),
    Metrics(String),
    /// The owners of each chunk in request order, and the addresses of those nodes.
    Owners {
        owners: Vec<Vec<NodeId>>,
        nodes: Vec<NodeAddress>,
    },
    Admin(AdminResponse),
    /// No supported node sends it. It keeps the positions of later variants.
    Retired,
    /// Response to a read with [`ReadLevel::Since`] or [`ReadLevel::BoundedSince`]. A node without
    /// a replica of the shard sends a plain `Failed` instead.
    AsOf {
        /// The applied index: at or beyond that of the records that were read.
        at: ShardIndex,
        /// The encoded inner response, which may be `Failed`.
        response: Bytes,
    },
    /// The new certificate in DER.
    Renewed(Bytes),
    FsckPart {
        found: FsckPart,
        /// Cursor for the next part; `None`: the check is complete.
        next: Option<FsckCursor>,
    },
    Account(AccountResponse),
    Replicas(Vec<NodeAddress>),
    ReadRenewed(ReadTicket, Box<RenewalTicket>),
    Lock(LockResponse),
    /// The results for one or more of the first paths of the request, in order.
    Locks(Vec<Option<LockInfo>>),
    Watch(WatchResponse),
    /// The fields of `List`, and two more.
    ListWithPosition {
        dir: DirTag,
        entries: Vec<(Name, EntryInfo)>,
        more: bool,
        time: WallTime,
        /// The shard and its position for a recursive watch, in the state that was listed. `None`:
        /// the user may not watch the directory.
        position: Option<(GroupId, Position)>,
        /// The `known` of a later `List`. Unlike `dir`, it may cover the subdirectories.
        validator: DirTag,
    },
    Multipart(MultipartResponse),
    Scan(ScanPage),
    Located(Located),
    ClusterStatus(Box<ClusterStatus>),
    Space(SpaceResponse),
    Snapshots(DirSnapshots),
    ShardRoots(ShardRootsPage),
    /// The encoded response to each request of a `MutateMany`, in order.
    MutatedMany(#[serde(deserialize_with = "codec::at_most::<_, _, MUTATE_MANY_MAX>")] Vec<Bytes>),
    Find(FindPage),
    Lifecycle(LifecycleInfo),
    Delegation(DelegationResponse),
    /// The outboard of each range of a `GetRanges`. The raw bytes of all ranges follow, in order.
    Outboards(#[serde(deserialize_with = "codec::at_most::<_, _, RANGES_MAX>")] Vec<Bytes>),
}
