//! The result types of client operations, other than those defined in `proto`.

use dfs_core::types::{DirTag, Name};
use dfs_proto::watch::Cursor;
use dfs_proto::{EntryInfo, OpOutput, OpResult};

pub use dfs_proto::Page;

/// The result of a successful change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeReport {
    /// What the shard reported, such as the file's new ETag.
    pub done: OpOutput,
    /// The id for `Ops::status`: the supplied or generated id, or `SESSION-SLOT-SEQ`.
    pub op_id: String,
}

/// A complete directory listing in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The directory's identity and version at the last page.
    pub dir: DirTag,
    /// True if all pages came from one version of one directory.
    pub one_point_in_time: bool,
    /// The entries, sorted by name.
    pub entries: Vec<(Name, EntryInfo)>,
    /// The name to pass as `ListOptions::after` to continue, if the limit truncated the listing.
    pub next: Option<Name>,
    /// See [`Pages::validator`](crate::Pages::validator).
    pub validator: Option<DirTag>,
    /// See [`Pages::cursor`](crate::Pages::cursor).
    pub cursor: Option<Cursor>,
}

/// The state of an earlier request, as returned by `Ops::status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpState {
    /// The request was executed; holds one result per operation. Empty for a multi-request command
    /// of which all requests were executed.
    Applied(Vec<OpResult>),
    /// A multi-request command has started but is not known to be complete: it is still running,
    /// was interrupted, or partly failed.
    Started,
    /// No shard knows the request: it has not arrived (yet), or it is older than the session
    /// horizon.
    Unknown,
}
