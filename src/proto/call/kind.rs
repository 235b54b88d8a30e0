//! The kinds of client requests that the metrics of nodes and mounts distinguish.

use crate::accounts::AccountRequest;
use crate::client::ClientRequest;
use crate::read::lock_query::LockQuery;

/// The value of the label `call`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    Mutate,
    Stat,
    List,
    Resolve,
    PutChunk,
    GetChunk,
    Other,
    Hello,
    Watch,
    LockWait,
    Admin,
    Delegation,
}

impl CallKind {
    /// The labels, by the position of the variant.
    pub const NAMES: [&'static str; 12] = [
        "mutate",
        "stat",
        "list",
        "resolve",
        "put_chunk",
        "get_chunk",
        "other",
        "hello",
        "watch",
        "lock_wait",
        "admin",
        "delegation",
    ];

    /// The calls before this position are work on files. The others mostly wait or poll, and would
    /// distort the rate and the latency of the node's traffic.
    pub const FILE_CALLS: usize = CallKind::Hello as usize;

    /// Returns the kind of a request.
    pub fn of(request: &ClientRequest) -> CallKind {
        use ClientRequest as R;
        match request {
            R::Mutate { .. } => CallKind::Mutate,
            R::Stat { .. } | R::StatUnless { .. } | R::StatMany { .. } | R::StatVersion { .. } => {
                CallKind::Stat
            }
            R::List { .. }
            | R::ListWithPosition { .. }
            | R::Scan(_)
            | R::ScanVersions { .. }
            | R::Find(_) => CallKind::List,
            R::Resolve { .. } | R::ResolveAsOwner { .. } => CallKind::Resolve,
            R::PutChunk { .. } | R::PutChunkWith { .. } => CallKind::PutChunk,
            R::GetChunk { .. } | R::GetChunkUnverified { .. } | R::GetRanges(_) => {
                CallKind::GetChunk
            }
            R::Hello { .. } | R::Routes(_) | R::Account(AccountRequest::CurrentCa) => {
                CallKind::Hello
            }
            R::Delegation(_) => CallKind::Delegation,
            R::Watch(_) => CallKind::Watch,
            R::Lock(LockQuery::Wait { .. }) => CallKind::LockWait,
            R::Admin(_) | R::Account(_) | R::Gc { .. } | R::FsckPart { .. } => CallKind::Admin,
            R::Metrics | R::Retired | R::ClusterStatus | R::Space(_) => CallKind::Admin,
            _ => CallKind::Other,
        }
    }
}
