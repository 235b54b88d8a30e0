//! Pure: finds the directories of a request, and the work that its response shows.

use crate::status::metrics::Sample;
use crate::user_limits::rates::embedded_bytes;
use dfs_core::error::{Error, Reason};
use dfs_core::types::{DfsPath, GroupId, Inode};
use dfs_proto::load::Load;
use dfs_proto::{
    Address, CallKind, ClientRequest, ClientResponse, LocatedExtent, Op, OpResult, RequestPaths,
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
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn of(request: &ClientRequest) -> Targets {
        let within = |dir: DfsPath| Target {
            dir: Some(Dir::Path(dir)),
            ..Target::default()
        };
        let entry = |path: &DfsPath| within(parent_of(path));
        Targets(match request.facts().paths {
            RequestPaths::None => Vec::new(),
            RequestPaths::Entry(path) => vec![entry(path)],
            RequestPaths::Dir(path) => vec![within(path.into_owned())],
            RequestPaths::Entries(paths) => paths.iter().map(entry).collect(),
            RequestPaths::Files(files) => files.iter().map(|(path, _)| entry(path)).collect(),
            RequestPaths::Locks(locks) => {
                Vec::from_iter(locks.first().map(|(path, _)| entry(path)))
            }
            RequestPaths::Ops(shard, ops) => ops.iter().map(|op| of_op(shard, op)).collect(),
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
