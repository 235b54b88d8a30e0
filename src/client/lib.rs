//! The client library, used by the command line and by gateways. [`Client`] turns paths and local
//! files into requests, and hides lost connections, leader changes and lost responses.
//!
//! # Example
//! ```no_run
//! use bytes::Bytes;
//! use dfs_client::types::DfsPath;
//! use dfs_client::{Client, ClientTls, ConnectOptions, GetOptions, NoProgress, OpIds, PutOptions};
//! use dfs_client::{Identity, default_identity_path, real_env};
//!
//! # async fn example() -> dfs_client::Result<()> {
//! let env = real_env(tokio::runtime::Handle::current());
//! let identity = Identity::load(&default_identity_path()?)?;
//! let tls = ClientTls::new(&identity.credentials)?;
//! let client = Client::connect(env, ConnectOptions::new(identity.addresses.clone(), tls)).await?;
//!
//! let dir = DfsPath::parse("/notes")?;
//! client.fs().mkdir(&dir, 0o755, true, &OpIds::Automatic).await?;
//!
//! let file = DfsPath::parse("/notes/hello.txt")?;
//! let put = client.files().put_bytes(Bytes::from("hello"), &file, &PutOptions::default()).await?;
//! println!("stored as {}", put.etag);
//!
//! let mut content = Vec::new();
//! client.files().cat(&file, &mut content, &GetOptions::default(), &NoProgress).await?;
//! assert_eq!(content, b"hello");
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
//! # Layout
//! From the top layer down:
//!
//! | module | contents |
//! |---|---|
//! | `object/` | the tree as an object store, for gateways: [`Objects::put`], [`Object`] |
//! | `handle/` | [`FileHandle`]: positional reads and writes, with read-ahead and a cache |
//! | `lock/` | [`LockGuard`] and [`RangeLocks`]: leases that are renewed in the background |
//! | `sync/` | [`Files::sync`]: compares two trees, and copies only what differs |
//! | `upload/`, `download/` | `put_*`; `get_*` and `cat`: parallel, verified and resumable |
//! | `watch/` | [`Fs::watch`]: the changes of a tree, in order, from a cursor |
//! | `fs/`, `admin` | namespace reads and changes; cluster status and administration |
//! | `version/`, `local/` | an open, pinned file version; safe writes below a local directory |
//! | `transfer/` | what uploads and downloads share: reports, hashing, pacing |
//! | `rpc/` | sends a request to the right shard or node, and retries it safely |
//! | `client` | the `Client` type and the state that its clones share |
//! | `conn/` | the connection pool: dialling, leader lookup, liveness |
//! | `state/` | routes, sessions, chunk locations, read watermarks, batches and the memory pool |
//! | `options`, `report`, `in_flight`, `error` | arguments, results and error classes |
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
//! extents per file, regardless of file size. A tree download holds one listing page per open
//! directory level, regardless of directory size, and its [`TreeWalk`] at most 128 more.
//! [`Objects::put`], [`Files::put_stream`] and [`Object::read`] hold up to 256 KiB for each
//! call outside the pool.
//!
//! The client may access local files directly (`std::fs` on the blocking pool); everything else
//! goes through [`dfs_env::Env`].

#![warn(missing_docs)]

pub mod admin;
mod client;
mod conn;
mod download;
mod error;
mod fs;
mod handle;
mod in_flight;
mod local;
mod lock;
mod object;
mod options;
mod report;
mod rpc;
mod state;
mod sync;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod transfer;
mod upload;
mod version;
mod watch;

pub use client::{Admin, Client, Files, Fs, Locks, Objects, Ops};
#[cfg(any(test, feature = "testing"))]
pub use conn::transport::Bind;
pub use download::GetOptions;
pub use download::cache::{CacheStats, ChunkCache};
pub use error::lacks_permission;
pub use fs::accounts::AccountNames;
pub use fs::batch::{BatchContent, BatchError, BatchOp};
pub use fs::list::Pages;
pub use fs::posix::Capacity;
pub use fs::walk::{SortEntries, TreeWalk, WalkEntry, WalkOptions, WalkStep};
pub use handle::{DirtyBuffers, FileHandle, FileSlice, HandleOptions};
pub use handle::{Follow, Refreshed};
pub use in_flight::{InFlightChanges, PendingChange};
pub use local::remove_part_files;
pub use lock::{HeldLock, LockGuard, LockOptions, RangeLocks};
pub use object::{KeyPage, MultipartRef, ScanOptions};
pub use object::{Object, ObjectAttrs, ObjectStream, ObjectTarget};
pub use options::{ConnectOptions, FirstRead, ListOptions, OpIds};
pub use report::{ChangeReport, Listing, OpState, Page};
pub use rpc::mutate::op_status_hint;
pub use sync::{Direction, SyncChange, SyncOptions, SyncProgress, SyncReport};
pub use transfer::exclude::Excludes;
pub use transfer::memory::{MemoryPermit, MemoryPool, MemoryShare, ShareStats};
pub use transfer::progress::{NoProgress, Progress};
pub use transfer::report::{GetReport, NotKept, PutReport, TreeReport};
pub use upload::options::{Overwrite, PutOptions};
pub use watch::stream::{Watch, WatchOptions};

// What the signatures above mention, so that a program needs no other crate of the workspace.
pub use dfs_core::error::{Code, Error, Reason, Result, WatchEnd};
pub use dfs_core::{limits, types};
pub use dfs_env::Env;
pub use dfs_env::real::env as real_env;
#[doc(hidden)]
pub use dfs_env::real::procfs;
pub use dfs_identity::{Identity, default_identity_path};
pub use dfs_net::ClientTls;
pub use dfs_proto::space::{Detail, SpaceReport, UnfinishedUpload};
pub use dfs_proto::watch::{Cursor, EventKind, WatchEvent};
pub use dfs_proto::{
    Accounts, AttrChanges, Body, ByteRange, Data, DeletedInfo, DirInfo, Edit, Effect, EntryInfo,
    Held, HelloResponse, LockInfo, LockScope, LockToken, ModeChange, Op, OpOutput, OpResult,
    RangeMode, Rejection, Removal, StatTag, Target, Write, XattrChange,
};
pub use dfs_proto::{CallerInfo, KeyInfo, KeyScope, NewKey};
pub use dfs_proto::{Completion, MultipartInfo, PartDigests, PartInfo, PartsPage};
pub use dfs_proto::{EVENT_PAGE_MAX, EventPage, EventQuery};
pub use dfs_proto::{Located, PosixAttrs, PosixOptions};
pub use dfs_proto::{ScanEntry, ScanItem, ScanRequest};
