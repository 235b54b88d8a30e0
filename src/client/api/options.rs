//! The options that callers pass to the client: endpoints, timeouts and operation ids.

pub(crate) mod cancellation;
pub(crate) mod configured;
pub(crate) mod in_flight;
pub mod location;

use crate::api::options::in_flight::InFlightChanges;
use crate::transfer::memory::MemoryPool;
use dfs_core::config::Congestion;
use dfs_core::limits::{PAGE_ENTRIES_MAX, REQUEST_TIMEOUT};
use dfs_core::types::{ClusterId, DfsPath, FileVersion, Name, ReadLevel};
use dfs_net::{ClientTls, LocalEndpoint};
use dfs_proto::{ClientRequest, LockScope};
use std::path::PathBuf;
use std::time::Duration;

/// Entries in the first page of a directory in a walk. It is smaller than the later ones, because many
/// first pages are requested at once.
pub(crate) const FIRST_PAGE_ENTRIES: usize = 1_024;

/// Options for [`Client::connect`](crate::Client::connect).
#[derive(Clone)]
pub struct ConnectOptions {
    /// `HOST:PORT` of one or more nodes of the cluster. They are tried in order, IP addresses
    /// before host names, except that the leader which the last client with this `state_dir` used comes
    /// first. The first node that responds provides the addresses of the others.
    pub endpoints: Vec<String>,
    /// The cluster's id, from the identity. With `state_dir`, node addresses are cached between
    /// runs, and dialled if `endpoints` fail. `None`: the first connection is to one of `endpoints`.
    /// Leave it `None` if a user has named the endpoints, and may mean another cluster.
    pub cluster: Option<ClusterId>,
    /// The client's certificate and the trusted CA, built from the identity file.
    pub tls: ClientTls,
    /// Time limit for one request, including its retries. For transfers, how long one chunk may
    /// make no progress, not counting waits for nodes that are busy with the same user's other
    /// requests.
    pub timeout: Duration,
    /// Retry until the timeout while a group has no quorum or all owners of a chunk are down,
    /// instead of failing within seconds. Default: false.
    pub wait_for_quorum: bool,
    /// The congestion control for what the client sends.
    pub congestion: Congestion,
    /// Directory for cached node addresses (the CLI uses `~/.local/state/dfs`). `None`: no caching.
    pub state_dir: Option<PathBuf>,
    /// Tracks the client's in-flight changes. Keep a clone to learn which change has an unknown
    /// outcome after its future is dropped.
    pub in_flight: InFlightChanges,
    /// The calls with which the caller will start at once. They are sent while the client connects,
    /// which saves a round trip, and so show the state at some time after `connect` was called.
    pub first_reads: Vec<FirstRead>,
    /// The memory for all transfers of the client. Default: 128 MiB in each direction.
    pub memory: MemoryPool,
    /// A node in this process. The client reaches it without QUIC, and prefers it for transfers.
    /// Its address should be the first of `endpoints`.
    pub local_node: Option<LocalEndpoint>,
}

/// A call that is announced in [`ConnectOptions::first_reads`]. All but `Guess` are linearizable.
#[derive(Clone, Debug)]
pub enum FirstRead {
    /// [`Fs::stat_many`](crate::Fs::stat_many) of this one path.
    Stat(DfsPath),
    /// [`Locks::holders`](crate::Locks::holders).
    Locks(Vec<(DfsPath, LockScope)>),
    /// [`Files::get_file`](crate::Files::get_file) or [`Files::cat`](crate::Files::cat) of this
    /// version; `None`: the current one.
    Open(DfsPath, Option<FileVersion>),
    /// [`Fs::list`](crate::Fs::list) of a whole directory, or with `is_tree` the first page
    /// of a [`TreeWalk`](crate::TreeWalk).
    List {
        /// The directory.
        path: DfsPath,
        /// See [`ListOptions::attrs`].
        attrs: bool,
        /// The directory is the root of a walk.
        is_tree: bool,
    },
    /// The kind of an entry as the connected node has it, without a read barrier.
    Guess(DfsPath),
}

impl FirstRead {
    /// Returns the request that the call sends, and its level.
    pub(crate) fn into_request(self) -> (ReadLevel, ClientRequest) {
        let level = match self {
            FirstRead::Guess(_) => ReadLevel::Stale,
            _ => ReadLevel::Linearizable,
        };
        let request = match self {
            FirstRead::Stat(path) => ClientRequest::StatMany { paths: vec![path] },
            FirstRead::Locks(paths) => ClientRequest::Locks { paths },
            FirstRead::Open(path, version) => ClientRequest::Resolve {
                files: vec![(path, version)],
                as_owner: false,
            },
            FirstRead::List {
                path,
                attrs,
                is_tree,
            } => ClientRequest::List {
                path,
                after: None,
                limit: if is_tree {
                    FIRST_PAGE_ENTRIES
                } else {
                    PAGE_ENTRIES_MAX
                } as u32,
                attrs,
                known: None,
                with_position: false,
            },
            FirstRead::Guess(path) => ClientRequest::Stat { path, known: None },
        };
        (level, request)
    }
}

impl ConnectOptions {
    /// Returns the default options: a timeout of 30 s, no state directory and no address cache.
    pub fn new(endpoints: Vec<String>, tls: ClientTls) -> Self {
        ConnectOptions {
            endpoints,
            cluster: None,
            tls,
            timeout: REQUEST_TIMEOUT,
            wait_for_quorum: false,
            congestion: Congestion::default(),
            state_dir: None,
            in_flight: InFlightChanges::default(),
            first_reads: Vec::new(),
            memory: MemoryPool::default(),
            local_node: None,
        }
    }
}

/// Selects the operation id of a change, by which the shard deduplicates it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum OpIds {
    /// A new operation, identified by the session slot that the client assigns to it. The default.
    #[default]
    Automatic,
    /// An id supplied by the caller (`--op-id`). The change is applied once, even if any client
    /// sends it again within the session horizon (one hour).
    Given(String),
    /// Like a supplied id, but freshly generated for this command, so no earlier request can have
    /// used it.
    Generated(String),
}

impl OpIds {
    /// Converts the value of `--op-id`; `None` selects an automatic id.
    pub fn from_flag(given: Option<String>) -> Self {
        given.map_or(OpIds::Automatic, OpIds::Given)
    }

    /// Returns the supplied or generated id.
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            OpIds::Automatic => None,
            OpIds::Given(text) | OpIds::Generated(text) => Some(text),
        }
    }

    /// Derives the id of the copy that replaces the rename at `index` of a request. Unlike a
    /// part, it can also be derived from a supplied `SESSION-SLOT-SEQ`.
    pub(crate) fn of_copy(&self, index: usize) -> OpIds {
        self.with_suffix(&format!("#copy{index}"))
    }

    /// Derives the id `ID.NUMBER` for one part of a multi-request command. An automatic id stays
    /// automatic.
    pub fn part(&self, number: u64) -> OpIds {
        self.with_suffix(&format!(".{number}"))
    }

    fn with_suffix(&self, suffix: &str) -> OpIds {
        let part = |text: &String| format!("{text}{suffix}");
        match self {
            OpIds::Automatic => OpIds::Automatic,
            OpIds::Given(text) => OpIds::Given(part(text)),
            OpIds::Generated(text) => OpIds::Generated(part(text)),
        }
    }
}

/// Options for directory listings.
#[derive(Clone, Debug, Default)]
pub struct ListOptions {
    /// Lists only the names after this one. `None`: from the beginning.
    pub after: Option<Name>,
    /// Maximum number of entries over all pages; 0 counts as 1. `None`: no limit.
    pub limit: Option<u64>,
    /// Includes the attributes of each entry; otherwise only its inode and kind.
    pub attrs: bool,
    /// How fresh the metadata must be. Default: linearizable.
    pub level: ReadLevel,
}

/// The parameters of [`Objects::scan`](crate::Objects::scan).
#[derive(Clone, Debug, Default)]
pub struct ScanOptions {
    /// Only keys that start with this text. It may end inside a name.
    pub prefix: String,
    /// Only keys and common prefixes that sort after this text; empty: all.
    pub after: String,
    /// Keys that contain this text after the prefix are replaced by their common prefix, up to and
    /// including its first occurrence. Empty: none are.
    pub delimiter: String,
    /// Maximum number of keys and common prefixes.
    pub limit: usize,
    /// The consistency level of each request.
    pub level: ReadLevel,
}
