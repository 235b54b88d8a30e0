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
//! | [`space`] | what uses the space of the cluster; unfinished uploads |
//! | `accounts` | users, groups and access keys |
//! | `op`, `data`, `reply` | the changes of the namespace, and their results |
//! | `lease`, `lock_query` | locks and their tokens; waiting for a lock, and asking who holds it |
//! | `multipart` | the listings of multipart uploads and their parts |
//! | `info`, `ticket` | the data in those responses, and the tickets for chunk access |
//! | `scan` | the keys of a bucket in S3's order |
//! | `validator` | the tag with which a client validates cached attributes |
//! | [`watch`] | the requests of watchers, their cursors, and the order of their events |
//! | `peer`, `heartbeat` | the messages between nodes |
//! | `view` | the state of the cluster that every node caches |
//! | [`call`] | a typed call for each request |
//! | `object` | the changes of the tree as an object store sees it |
//! | `recovery` | the recovery from a lost quorum |
//! | `join` | the request of a peer that has no certificate yet |

mod accounts;
mod admin;
pub mod call;
mod client;
mod data;
mod heartbeat;
mod info;
mod join;
mod lease;
mod lock_query;
mod lookup;
mod multipart;
mod object;
mod op;
mod peer;
mod recovery;
mod reply;
mod scan;
mod ticket;
mod validator;
mod view;
pub mod watch;

pub use accounts::{
    AccessKey, AccessKeys, AccountRequest, AccountResponse, CallerInfo, GroupMembers, KeyInfo,
    KeyScope, NewKey, RateLimits, UserChange,
};
pub use admin::control::{
    ControlRequest, ControlResponse, DrainProgress, Impact, Moves, NodeChange, NodeSelection,
    Receiver, Risk, SettingsInfo,
};
pub use admin::doctor::{DirectoryFacts, MachineFacts, NodeFacts, Reach};
pub use admin::events::{
    ClusterEvent, EVENT_PAGE_MAX, EventPage, EventQuery, EventRecord, EventSeverity, Fact, FactKey,
};
pub use admin::space;
pub use admin::status::{
    CheckRole, ClusterStatus, DiskStatus, Health, HealthCheck, LOST_CHUNKS_MAX, LostFile,
    LostFiles, NodeStatus, NodeUsage, REMOVED_PREFIX, ReportedChecks, ReportedDisks, Severity,
    Traffic, UnavailableChunks, VersionState,
};
pub use admin::{
    AdminRequest, AdminResponse, LocatedChunk, MemberInfo, MemberResponses, NewUser, PlanInfo,
    RepairInfo, RingInfo, ScrubInfo, ShareInfo, TokenInfo, TokenRole, UserInfo,
};
pub use client::{ClientRequest, ClientResponse};
pub use data::{Data, Staged};
pub use heartbeat::{
    ChunkSpace, ClockReport, Fault, FaultReport, GroupLocation, HandshakeRequest,
    HandshakeResponse, HeartbeatResponse, Incarnation, LocationCursor, LocationDelta,
    NodeHeartbeat, NodeReport, PINGED_NODES_MAX, ReplicaReport,
};
pub use info::{
    Accounts, DeletedInfo, DirInfo, EntryInfo, ExtentPage, FsckCursor, FsckPart, FsckReport,
    GroupInfo, HelloResponse, Located, LocatedExtent, LostQuorum, NodeAddress, Page, Resolved,
    RingHealth, RouteInfo,
};
pub use join::{JoinKind, JoinRequest, JoinResponse, Joined, REQUEST_BYTES_MAX};
pub use lease::{
    ByteRange, FileLocation, Held, LeaseInfo, LeaseOp, LeaseTarget, LockScope, LockToken,
    LockTokens, RangeMode,
};
pub use lock_query::{LockInfo, LockQuery, LockResponse};
pub use lookup::{Recollection, RequestId, Scope, StoredReply};
pub use multipart::{
    MultipartInfo, MultipartQuery, MultipartResponse, PartDigests, PartInfo, PartsPage, UploadsPage,
};
pub use object::{ObjectOp, ObjectStep, PutObject};
pub use op::{
    AttrChanges, Body, Completion, Edit, EntryRef, ModeChange, MultipartOp, MultipartStep,
    Mutation, Op, PosixOptions, Removal, Target, UploadRef, Write, XattrChange,
};
pub use peer::{
    CheckedChunks, CheckedRecords, ChunkCheck, LogEnd, OutgoingRaftMessage, PeerRequest,
    PeerResponse, RaftMessage, SearchStep,
};
pub use recovery::{RecoveredGroup, RecoveryInfo, RecoveryOutcome, RecoveryRequest};
pub use reply::{
    Effect, OpOutput, OpResult, Origin, PosixAttrs, Rejection, is_deferred, is_rejected,
    redirect_deferred, was_redirected,
};
pub use scan::{
    ScanEntry, ScanItem, ScanPage, ScanRequest, position_after_key, position_after_prefix,
};
pub use ticket::{
    OpenFile, Proof, ReadTicket, RenewalTicket, SeenAt, Signed, VersionRef, WriteTicket,
};
pub use validator::StatTag;
pub use view::{
    AccountTable, ClusterView, GroupAccount, MaxFailures, NodeInfo, NodeName, NodeState, RingEpoch,
    RingMember, StoredSettings, UserAccount,
};
