//! Wire messages between clients and nodes, and between nodes. An exchange is one request frame and
//! one response frame; chunk data follows a frame as raw bytes. Frames are encoded with `codec`,
//! and every decoder is fuzzed. This crate does no I/O.
//!
//! ```text
//!             client → node               node → client
//! control:    frame(ClientRequest)        frame(ClientResponse)
//! put chunk:  frame(PutChunk) raw bytes   frame(ClientResponse)
//! get chunk:  frame(GetChunk)             frame(Chunk) raw bytes
//! ```
//! The number of raw bytes is exactly the length that the frame announced.
//!
//! | module | contents |
//! |---|---|
//! | `client`, `admin` | the requests of users and administrators, and their responses |
//! | `client::frame`, `client::facts` | the header and the size bounds of a request; its paths, access class and cost |
//! | [`space`] | what uses the space of the cluster; unfinished uploads |
//! | [`load`] | the busiest users and directories; the history of the traffic |
//! | `admin::node_labels` | how nodes are shown to operators |
//! | [`quota`] | quotas, and the exchange of their usage |
//! | `accounts`, [`key_id`] | users, groups and access keys; the forms of a key's id |
//! | `change::op`, `change::data`, `change::reply` | the changes of the namespace, and their results |
//! | `change::facts`, `change::path_role` | the paths of each change, and what else its checks need to know |
//! | `change::lease`, `read::lock_query` | locks and their tokens; waiting for a lock, and asking who holds it |
//! | `change::multipart` | the listings of multipart uploads and their parts |
//! | `change::snapshot` | the operations on snapshots and schedules, and their listing |
//! | `read::info`, `read::ticket` | the data in those responses, and the tickets for chunk access |
//! | `read::in_snapshot` | which snapshot a response comes from |
//! | `read::access` | who may do what with a path, and what is public |
//! | `read::routes` | the queries for some of the routes |
//! | `admin::chunks` | whether chunks are stored, offline or lost |
//! | `read::lifecycle` | the rules of a bucket, and the time by which they run |
//! | `read::scan` | the keys of a bucket in S3's order |
//! | `read::find`, `read::filter`, [`glob`] | searches, their conditions, and name patterns |
//! | `read::settings` | the documents and schedules that a copy of a directory needs |
//! | `read::dir` | a directory in a response, and the tag that validates its subtree |
//! | `read::validator` | the tag with which a client validates cached attributes |
//! | [`watch`] | the requests of watchers, their cursors, and the order of their events |
//! | [`delegation`] | leases on subtrees, for the caches of clients |
//! | `peer`, `cluster::heartbeat` | the messages between nodes |
//! | `cluster::view` | the state of the cluster that every node caches |
//! | [`call`] | a typed call for each request |
//! | `change::object` | the changes of the tree as an object store sees it |
//! | [`ca`] | the rotation of the CA |
//! | `recovery` | the recovery from a lost quorum |
//! | `cluster::join` | the request of a peer that has no certificate yet |

mod accounts;
mod admin;
pub mod ca;
pub mod call;
mod change;
mod client;
mod cluster;
pub mod delegation;
pub mod key_id;
pub mod notification;
mod peer;
mod read;
mod recovery;
pub mod sign_in;
pub mod volume;
pub mod watch;

pub use accounts::{
    AccessKey, AccessKeys, AccountRequest, AccountResponse, CallerInfo, ExportedKey, GroupMembers,
    HighestRemovedGid, ImportedKey, KeyInfo, NewKey, RateLimits, UserChange,
};
pub use admin::chunks::{
    CHUNK_STATES_MAX, ChunkQuery, ChunkResponse, ChunkState, ChunkStates, LossPage, LossQuery,
    NodeDamage, UnreadableChunk,
};
pub use admin::control::{
    ControlRequest, ControlResponse, DrainProgress, Impact, Moves, NodeChange, NodeSelection,
    Receiver, Risk, SettingsInfo,
};
pub use admin::disks::{DiskAction, DiskRequest, DiskResponse};
pub use admin::doctor::{
    DirectoryFacts, EncryptionFacts, MachineFacts, NodeFacts, NodeSettings, Reach,
};
pub use admin::events::{
    ClusterEvent, EVENT_PAGE_MAX, EventPage, EventQuery, EventRecord, EventSeverity, Fact, FactKey,
};
pub use admin::load;
pub use admin::node_labels::NodeLabels;
pub use admin::quota;
pub use admin::redundancy::{
    ChunkLocation, FragmentLocation, RedundancyUsage, StoredChunks, ToleranceStatus,
    ToleratedFailures, WeakPolicies,
};
pub use admin::space::{self, ChunkBytes, UsableSpace};
pub use admin::status::{
    CheckRole, ClusterStatus, DiskStatus, Health, HealthCheck, LOST_CHUNKS_MAX, LostFile,
    LostFiles, NodeStatus, NodeUsage, REMOVED_PREFIX, Severity, Traffic, VersionState,
};
pub use admin::upgrade;
pub use admin::{
    AdminRequest, AdminResponse, MemberInfo, MemberResponses, NewUser, PlanInfo, ProofKey,
    RepairInfo, RingInfo, ScrubInfo, ShareInfo, TokenInfo, TokenRole, UserInfo,
};
pub use change::conversion::{ColdDir, ConversionCounts, ConversionRecord};
pub use change::data::{Data, Staged};
pub use change::facts::{Address, OpFacts};
pub use change::lease::{
    ByteRange, FileLocation, Held, LeaseInfo, LeaseOp, LeaseTarget, LockScope, LockToken,
    LockTokens, RangeMode,
};
pub use change::lookup::{Recollection, RequestId, Scope, StoredReply};
pub use change::multipart::{
    MultipartInfo, MultipartQuery, MultipartResponse, PartDigests, PartInfo, PartsPage, UploadsPage,
};
pub use change::object::{ObjectOp, ObjectStep, PutObject};
pub use change::op::{
    AdminStep, AttrChanges, Body, Completion, Edit, EntryRef, ModeChange, MultipartOp,
    MultipartStep, Mutation, Op, PosixOptions, Removal, SourceAttrs, Target, UploadRef, Write,
    XattrChange,
};
pub use change::path_role::PathRole;
pub use change::policy::{AllowLowerTolerance, LifecycleRecord};
pub use change::reply::{
    Effect, OpOutput, OpResult, Origin, PosixAttrs, Rejection, is_deferred, is_rejected,
    redirect_deferred, was_redirected,
};
pub use change::snapshot::{
    CopyFailure, DirSnapshots, ScheduleInfo, ShardRootsPage, SnapshotAttrs, SnapshotInfo,
    SnapshotOp, SnapshotStep,
};
pub use change::version::{
    ExpiryState, NewLock, NewPublicAcl, NewRetention, RestoredVersion, VersionPlace, VersionStep,
};
pub use client::facts::{KeyAccess, RequestCost, RequestFacts, RequestPaths};
pub use client::frame::{RequestContext, RequestHeader, RequestedRole};
pub use client::kind::CallKind;
pub use client::{ClientRequest, ClientResponse};
pub use cluster::disagreement::{Disagreement, Disagreements};
pub use cluster::heartbeat::{
    ChunkSpace, ClockReport, Fault, FaultReport, GroupLocation, HandshakeRequest,
    HandshakeResponse, HeartbeatResponse, Incarnation, LivenessDelta, LocationCursor,
    LocationDelta, NodeHeartbeat, NodeReport, PINGED_NODES_MAX, ReplicaDelta, ReplicaReport,
};
pub use cluster::join::{
    JoinKind, JoinRequest, JoinResponse, Joined, REQUEST_BYTES_MAX, Succession,
};
pub use cluster::join_secret;
pub use cluster::view::{
    AccountTable, AuditedPaths, ClusterView, GroupAccount, MaxFailures, NodeInfo, NodeName,
    NodeState, Predecessor, RedundanciesInUse, RingEpoch, RingMember, StoredSettings, UserAccount,
};
pub use dfs_access::KeyActions;
pub use peer::bulk::{
    BulkRequest, BulkResponse, GC_QUERY_CHUNKS_MAX, GC_QUERY_SHARDS_MAX, ShardReferences,
};
pub use peer::checks::{CheckedChunks, CheckedRecords};
pub use peer::fragments::{ChunkCheck, FragmentPlace, RelayReport};
pub use peer::outgoing::OutgoingRaftMessage;
pub use peer::range::RangeChange;
pub use peer::{LogEnd, PeerRequest, PeerResponse, RaftMessage, SearchStep};
pub use read::access::{
    AccessFor, AccessReport, Decision, PublicAction, PublicActions, TagsWithheld,
};
pub use read::bucket::BucketInfo;
pub use read::dir::{DirInfo, SubtreeTag};
pub use read::filter::{Filter, Matcher, SizeTest};
pub use read::find::{FindItem, FindPage, FindPosition, FindRequest, HeldBySnapshot, UncodedTest};
pub use read::glob;
pub use read::in_snapshot::{InSnapshot, OldVersionCount, snapshot_of};
pub use read::info::{
    Accounts, DeletedInfo, EntryInfo, ExtentPage, FsckCursor, FsckPart, FsckReport, GroupInfo,
    HelloResponse, Located, LocatedExtent, LostQuorum, NodeAddress, Page, Resolved, RingHealth,
    RouteInfo,
};
pub use read::lifecycle::LifecycleInfo;
pub use read::lock_query::{ListedKind, ListedLease, LockInfo, LockPage, LockQuery, LockResponse};
pub use read::routes::{ROUTE_PATHS_MAX, RouteQuery};
pub use read::scan::{
    ScanEntry, ScanItem, ScanMode, ScanPage, ScanRequest, position_after_key, position_after_prefix,
};
pub use read::settings::{
    ChangedSinceSnapshot, DocumentsInfo, FurtherSettings, HasPolicyNow, ScheduleSetting,
};
pub use read::ticket::{
    OpenFile, Proof, ReadTicket, RenewalTicket, SeenAt, Signed, VersionRef, WriteTicket,
};
pub use read::validator::StatTag;
pub use recovery::{RecoveredGroup, RecoveryInfo, RecoveryOutcome, RecoveryRequest};
pub use sign_in::KeyScope;
