//! Pure: finds the directories of a request, and the work that its response shows.

use crate::status::metrics::Sample;
use crate::user_limits::rates::embedded_bytes;
use dfs_core::error::{Error, Reason};
use dfs_core::types::{DfsPath, GroupId, Inode};
use dfs_proto::load::Load;
use dfs_proto::{
    Address, CallKind, ClientRequest, ClientResponse, LocatedExtent, LockQuery, Op, OpResult,
    Resolved,
};

/// A directory, as a request names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dir {
    Path(DfsPath),
    Inode(GroupId, Inode),
}

/// One operation or path of a request.
#[derive(Default)]
pub(crate) struct Target {
    pub dir: Option<Dir>,
    /// Content in the request itself.
    pub sent_bytes: u64,
    /// That, and the content of the chunks that it names.
    pub added_bytes: u64,
}

/// The targets of a request, in the order of its results. Empty if it names no directory.
#[derive(Default)]
pub(crate) struct Targets(pub Vec<Target>);

impl Targets {
    pub fn of(request: &ClientRequest) -> Targets {
        use ClientRequest as R;
        let within = |dir: DfsPath| Target {
            dir: Some(Dir::Path(dir)),
            ..Target::default()
        };
        let entry = |path: &DfsPath| within(parent_of(path));
        Targets(match request {
            R::Mutate {
                shard, mutation, ..
            } => mutation.ops.iter().map(|op| of_op(*shard, op)).collect(),
            R::StatMany { paths, .. } => paths.iter().map(entry).collect(),
            R::Resolve { files, .. } => files.iter().map(|(path, _)| entry(path)).collect(),
            R::Locks { paths, .. } => Vec::from_iter(paths.first().map(|(path, _)| entry(path))),
            R::Stat { path, .. }
            | R::StatUnless { path, .. }
            | R::StatVersion { path, .. }
            | R::ResolveAsOwner { path, .. }
            | R::Locate { path, .. }
            | R::Xattrs { path, .. }
            | R::Policy { path, .. }
            | R::Versions { path, .. } => vec![entry(path)],
            R::Lock(LockQuery::Blocker(op)) => vec![entry(op.path())],
            R::List { path, .. }
            | R::ListWithPosition { path, .. }
            | R::Deleted { path, .. }
            | R::Snapshots { path } => vec![within(path.clone())],
            R::Scan(request) | R::ScanVersions { request, .. } => vec![within(request.top_dir())],
            R::Find(request) => vec![within(request.dir.clone())],
            _ => Vec::new(),
        })
    }
}

fn parent_of(path: &DfsPath) -> DfsPath {
    path.parent().unwrap_or_else(DfsPath::root)
}

fn of_op(shard: GroupId, op: &Op) -> Target {
    let dir = op.facts().address.map(|address| match address {
        Address::Path(path) => Dir::Path(parent_of(path)),
        Address::Entry(entry) => Dir::Inode(shard, entry.dir),
    });
    let sent_bytes = embedded_bytes(op);
    Target {
        dir,
        sent_bytes,
        added_bytes: sent_bytes + op.chunks().map(|it| u64::from(it.len)).sum::<u64>(),
    }
}

/// What has become of one target.
#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    /// It is no work on files, or the client sends it again.
    Ignored,
    Failed,
    /// With the content in the response, or in a chunk.
    Done(Load),
}

/// Returns the outcome of each target of a request.
pub(crate) fn outcomes(sample: Sample, response: &ClientResponse) -> Vec<Outcome> {
    use ClientResponse as R;
    let done = |read_bytes, written_bytes| {
        Outcome::Done(Load {
            requests: 1,
            read_bytes,
            written_bytes,
        })
    };
    let failed = |error: &Error| {
        if error.code.is_retryable() {
            Outcome::Ignored
        } else {
            Outcome::Failed
        }
    };
    let changed = |result: &OpResult| match result.map_err(|rejection| rejection.reason) {
        Ok(_) => done(0, 0),
        Err(Reason::Deferred | Reason::NotExecuted) => Outcome::Ignored,
        Err(reason) if reason.code().is_retryable() => Outcome::Ignored,
        Err(_) => Outcome::Failed,
    };
    match response {
        _ if sample.call as usize >= CallKind::FILE_CALLS => Vec::new(),
        R::Hello(_) | R::Accounts(_) | R::Replicas(_) => Vec::new(),
        R::Failed(error) => vec![failed(error)],
        R::Mutated { results, .. } => results.iter().map(changed).collect(),
        R::StatMany(results) => results
            .iter()
            .map(|it| it.as_ref().map_or_else(failed, |_| done(0, 0)))
            .collect(),
        R::Resolved(results) => results
            .iter()
            .map(|it| {
                it.as_ref()
                    .map_or_else(failed, |it| done(inline_bytes(it), 0))
            })
            .collect(),
        R::PutChunk { .. } => vec![done(0, sample.bytes)],
        _ => vec![done(sample.bytes, 0)],
    }
}

fn inline_bytes(file: &Resolved) -> u64 {
    let lengths = file.first.extents.iter().map(|extent| match extent {
        LocatedExtent::Inline(bytes) => bytes.len() as u64,
        _ => 0,
    });
    lengths.sum()
}
