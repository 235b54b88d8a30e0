//! The client library, used by the command line and by gateways. [`Client`] turns paths and local
//! files into requests, and hides lost connections, leader changes and lost responses.
//!
//! # Connecting
//! A program needs a tokio runtime and an identity file, such as the one that `dfs login` writes.
//! Connect once, and clone the client for each task.
//!
//! ```no_run
//! use dfs_client::{Client, ClientTls, ConnectOptions, Identity, default_identity_path, real_env};
//!
//! # async fn example() -> dfs_client::Result<()> {
//! let env = real_env(tokio::runtime::Handle::current());
//! let identity = Identity::load(&default_identity_path()?)?;
//! let tls = ClientTls::new(&identity.credentials)?;
//! let client = Client::connect(env, ConnectOptions::new(identity.addresses.clone(), tls)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! A program that must outlast its certificate or a rotation of the CA also
//! spawns [`Client::keep_renewed`].
//!
//! # The API
//! | part | subject | start with |
//! |---|---|---|
//! | [`fs()`](Fs) | the namespace | [`Fs::stat`], [`Fs::list`], [`Fs::walk`], [`Fs::watch`], [`Fs::mkdir`], [`Fs::rename`], [`Fs::remove`], [`Fs::atomic_batch`] |
//! | [`files()`](Files) | content | [`Files::put`], [`Files::get_file`], [`Files::cat`], [`Files::copy`], [`Files::sync`]; [`Files::open`] for reads and writes at offsets |
//! | [`objects()`](Objects) | buckets and keys | [`Objects::put`], [`Objects::open`], [`Objects::scan`] |
//! | [`locks()`](Locks) | locks with leases | [`Locks::acquire`], [`Locks::ranges`] |
//! | [`snapshots()`](Snapshots) | snapshots | [`Snapshots::create`], [`Snapshots::list`], [`Snapshots::set_schedule`] |
//! | [`versioning()`](Versions) | versioning and Object Lock | [`Versions::set`], [`Versions::erase`], [`Versions::set_retention`] |
//! | [`ops()`](Ops) | earlier changes | [`Ops::status`] |
//! | [`admin()`](Admin) | the cluster | [`Admin::status`]; [`Admin::call`] with a call of [`admin`] |
//!
//! Reads take a [`ReadLevel`](types::ReadLevel), which is linearizable by default. Changes take
//! [`OpIds`]: use `Automatic`, unless another process may have to repeat the change.
//!
//! ```no_run
//! use dfs_client::types::DfsPath;
//! use dfs_client::{GetOptions, Input, ListOptions, LockOptions, NoProgress, OpIds};
//! use dfs_client::{Overwrite, PutOptions};
//!
//! # async fn example(client: dfs_client::Client) -> dfs_client::Result<()> {
//! let dir = DfsPath::parse("/notes")?;
//! let file = DfsPath::parse("/notes/hello.txt")?;
//! client.fs().mkdir(&dir, 0o755, true, &OpIds::Automatic).await?;
//!
//! // Create a file, and then replace it unless another writer has changed it.
//! let mut options = PutOptions::default();
//! let first = client.files().put_bytes("hello".into(), &file, &options).await?;
//! options.overwrite = Overwrite::IfMatch(first.etag);
//! client.files().put_bytes("hello again".into(), &file, &options).await?;
//!
//! // Read it, and list its directory.
//! let mut content = Vec::new();
//! client.files().cat(&file, &mut content, &GetOptions::default(), &NoProgress).await?;
//! for (name, info) in client.fs().list(&dir, ListOptions::default()).all().await?.entries {
//!     println!("{name}: {:?}", info.kind());
//! }
//!
//! // Changes through a lock's client commit only while the lock is held.
//! let lock = client.locks().acquire(&file, &LockOptions::default()).await?;
//! let more = Input::Bytes("!".into());
//! lock.client().files().append(more, &file, &PutOptions::default(), &NoProgress).await?;
//! lock.release().await?;
//!
//! // An administrative call has the type of its response.
//! for member in client.admin().call(dfs_client::admin::Nodes).await? {
//!     println!("node {} is {}", member.node, member.state);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Errors
//! Each error has a [`Code`], which the documentation names as the command
//! line prints it: `not_found`, `unavailable` and so on. A rejection also has a [`Reason`].
//! Transient failures are retried until [`ConnectOptions::timeout`], so any method that sends a
//! request can fail with `unavailable`, or with `denied` if the cluster rejects the identity.
//!
//! # Exactly once
//! Each change is identified by (session, slot, sequence number), and a session slot has one
//! request in flight. If the response is lost, the client sends the same bytes under the same id,
//! and the shard returns its stored reply. If the deadline passes without a response, the error is
//! `unavailable` with `may_have_happened`, and its hint names the operation for a later `dfs op
//! status`. That slot is never used again.
//!
//! # Node selection
//! Changes and linearizable reads go to the shard's leader. Follower and bounded reads go to its
//! nearest followers, and stale reads to any replica; all are monotonic for each client.
//! Chunks go to and come from their owners. The client abandons an
//! unresponsive node only for one that is known to be better, never on a guess, and treats the
//! requests sent to it as possibly executed.
//!
//! # Memory
//! All transfers of a client share its [`MemoryPool`]. Each also holds one page of
//! extents per file, regardless of file size. The copy of a tree holds one listing page per open
//! directory level, regardless of directory size, and about 16,000 entries that it reads ahead.
//! [`Objects::put`], [`Input::Body`] and [`Object::read`] hold up to 256 KiB for each
//! call outside the pool. A get and a put from a pipe are bounded only by their own windows.
//!
//! # Layout
//! From the top layer down:
//!
//! | module | contents |
//! |---|---|
//! | `admin/rewrite/` | [`Files::apply_policy`]: gives stored files the redundancy of their policies |
//! | `mirror/` | [`Snapshots::mirror`]: copies the changes between snapshots to another cluster |
//! | `batch/` | [`Fs::atomic_batch`]: operations that all commit or none |
//! | `snapshot/` | [`Snapshots`]: creates, lists and uses the snapshots of directories |
//! | `object/` | the tree as an object store, for gateways: [`Objects::put`], [`Object`] |
//! | `handle/` | [`FileHandle`]: positional reads and writes, with read-ahead and a cache |
//! | `delegation/` | the cache of a mount under leases on subtrees, and its write-behind queue |
//! | `lock/` | [`LockGuard`] and [`RangeLocks`]: leases that are renewed in the background |
//! | `tree/` | the one copier of trees: [`Files::put_tree`], [`Files::sync`], [`Snapshots::rollback`] and others |
//! | `upload/`, `download/` | `put_*`; `get_*` and `cat`: parallel, verified and resumable |
//! | `fs/`, `admin` | namespace reads and changes; cluster status and administration |
//! | `version/`, `local/` | an open, pinned file version; safe writes below a local directory |
//! | `client` | the `Client` type and the types of its parts |
//! | `transfer/` | what uploads and downloads share: reports, hashing, pacing, the memory pool |
//! | `rpc/` | `Rpc`: sends a request to the right shard or node, and retries it safely |
//! | `conn/` | the connection pool: dialling, leader lookup, liveness |
//! | `state/` | routes, sessions, chunk locations, read watermarks and batches |
//! | `api/` | arguments, results and error classes |
//!
//! The client may access local files directly (`std::fs` on the blocking pool); everything else
//! goes through [`dfs_env::Env`].

#![warn(missing_docs)]

pub mod admin;
mod api;
mod batch;
mod client;
mod conn;
mod delegation;
mod download;
mod fs;
mod handle;
mod local;
mod lock;
mod mirror;
mod object;
mod rpc;
mod snapshot;
mod state;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod transfer;
mod tree;
mod upload;
mod version;

pub use admin::rewrite::{ColdConverter, ConverterHost, RewriteOptions, RewriteReport};
pub use api::error::{as_conflict, ends_tree, lacks_permission, needs_walk};
pub use api::options::cancellation::Cancellation;
pub use api::options::configured::load_identity;
pub use api::options::in_flight::{InFlightChanges, PendingChange};
pub use api::options::location;
pub use api::options::{ConnectOptions, FirstRead, ListOptions, OpIds, ScanOptions};
pub use api::report::{ChangeReport, Listing, OpState, Page};
pub use batch::{BatchContent, BatchError, BatchOp};
pub use client::{Admin, Client, Files, Fs, Locks, Objects, Ops, Snapshots, Versions};
#[cfg(any(test, feature = "testing"))]
pub use conn::transport::Bind;
#[doc(hidden)]
pub use delegation::{
    DelegationOptions, DelegationStats, Delegations, LostChanges, LostFile, SavedLosses,
};
pub use download::GetOptions;
pub use download::cache::disk::{DiskCache, DiskCacheStats};
pub use download::cache::{CacheStats, ChunkCache};
pub use download::export::{ExportExtent, ExportFile, Exporter};
pub use fs::accounts::AccountNames;
pub use fs::find::{FindStep, Search};
pub use fs::list::Pages;
pub use fs::posix::Capacity;
pub use fs::walk::{SortEntries, TreeWalk, WalkEntry, WalkOptions, WalkStep};
pub use fs::watch::stream::{Watch, WatchOptions};
pub use handle::{DirtyBuffers, FileHandle, FileSlice, HandleOptions};
pub use handle::{Follow, Refreshed};
pub use local::{names, remove_part_files};
pub use lock::{HeldLock, LockGuard, LockOptions, RangeLocks};
pub use mirror::{MirrorOptions, MirrorReport, PARTIAL_SUFFIX};
pub use object::{KeyPage, ListedBucket, MultipartRef};
pub use object::{Object, ObjectAttrs, ObjectStream, ObjectTarget};
pub use rpc::mutate::op_status_hint;
pub use snapshot::by_time::{PastPath, PathHistory};
pub use snapshot::manage::SnapshotReport;
pub use snapshot::temporary::{SnapshotHold, TemporarySnapshot};
pub use transfer::exclude::Excludes;
pub use transfer::memory::{MemoryPermit, MemoryPool, MemoryShare, ShareStats};
pub use transfer::progress::{NoProgress, Progress};
pub use transfer::report::{GetReport, NotKept, PutReport, TreeChange, TreeReport};
pub use transfer::restore::{OldVersions, PartStore, RestoreHistory, RestoreOptions, RestoreTree};
pub use transfer::restore::{RestoreContent, RestoreEntry, RestoreFile, RestorePart};
pub use transfer::settings::{DirSettings, InheritedSettings, SettingKind};
pub use transfer::version_attrs::{PublicAcl, S3Attrs, VersionAttrs};
pub use tree::verbs::{ApplyOptions, Direction, RollbackReport, SyncOptions};
pub use tree::verbs::{ChangeKind, SnapshotChange, SnapshotDiff};
pub use upload::options::{Overwrite, PutOptions};
#[doc(hidden)]
pub use upload::rename::{CopyRename, MovedFile};
pub use upload::write::put::Input;
pub use version::history::RetentionEnd;

// For the takeover of a mount.
#[doc(hidden)]
pub use dfs_core::codec;
#[doc(hidden)]
pub use dfs_env::Clock;
#[doc(hidden)]
pub use handle::{HandleRestorer, HandleSaver, SavedHandle, SavedSources};
#[doc(hidden)]
pub use lock::SavedLocks;

// For `dfs-import`, which retries and paces its requests as this crate does.
#[doc(hidden)]
pub use conn::retry::{Backoff, Retry};
#[doc(hidden)]
pub use transfer::pacer::Pacer;

// What the signatures above mention, so that a program needs no other crate of the workspace.
pub use dfs_access as access;
pub use dfs_core::config::cluster::Setting;
pub use dfs_core::config::units::parse_size;
pub use dfs_core::error::AclReason;
pub use dfs_core::error::{AccessReason, Code, Error, Reason, Result, VersioningReason, WatchEnd};
pub use dfs_core::{limits, types};
pub use dfs_env::real::env as real_env;
pub use dfs_env::{Env, ScanThrottle};
#[doc(hidden)]
pub use dfs_env::{kv, metrics, real::procfs, worker};
pub use dfs_identity::{HostKey, host_key_text, parse_host_key};
pub use dfs_identity::{Identity, JoinToken, default_identity_path};
pub use dfs_net::ClientTls;
pub use dfs_proto::quota::{QuotaInfo, QuotaSubject};
pub use dfs_proto::space::{Detail, SpaceReport, UnfinishedUpload};
pub use dfs_proto::watch::{
    Cursor, EventKind, ObjectChange, ObjectOrigin, ObjectVersion, WatchEvent,
};
pub use dfs_proto::{AccessFor, AccessReport, Decision, PublicAction, PublicActions, TagsWithheld};
pub use dfs_proto::{
    Accounts, AttrChanges, Body, ByteRange, Data, DeletedInfo, DirInfo, Edit, Effect, EntryInfo,
    Held, HelloResponse, LockInfo, LockScope, LockToken, ModeChange, Op, OpOutput, OpResult,
    RangeMode, Rejection, Removal, StatTag, Target, Write, XattrChange,
};
pub use dfs_proto::{AdminStep, LifecycleInfo, LifecycleRecord, ScanPage, ScheduleSetting};
pub use dfs_proto::{BucketInfo, NewPublicAcl, key_id};
pub use dfs_proto::{CallerInfo, KeyInfo, KeyScope, NewKey};
pub use dfs_proto::{ColdDir, ConversionCounts, ConversionRecord};
pub use dfs_proto::{Completion, MultipartInfo, PartDigests, PartInfo, PartsPage};
pub use dfs_proto::{
    CopyFailure, DirSnapshots, ScheduleInfo, SnapshotAttrs, SnapshotInfo, SnapshotStep,
};
pub use dfs_proto::{EVENT_PAGE_MAX, EventPage, EventQuery};
pub use dfs_proto::{ExpiryState, NewLock, NewRetention, VersionStep};
pub use dfs_proto::{ExportedKey, OldVersionCount, SubtreeTag, snapshot_of};
pub use dfs_proto::{Filter, FindPosition, FindRequest, SizeTest};
pub use dfs_proto::{Located, PosixAttrs, PosixOptions};
pub use dfs_proto::{RequestContext, RequestedRole};
pub use dfs_proto::{ScanEntry, ScanItem, ScanRequest};
pub use dfs_proto::{notification, sign_in, volume};
