//! The target of a write: its path, its condition and its attributes.

use crate::client::Files;
use crate::upload::attrs::CopiedAttrs;
use crate::upload::options::Overwrite;
use dfs_core::codec;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{ChunkHash, DfsPath, FileId, Precondition, ReadLevel, UploadId};
use dfs_proto::{Body, Data, Edit, EntryInfo, Op, PosixOptions};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

/// What a write does with the content that its target has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Placement {
    Replace(Overwrite),
    /// Adds to the end of whatever version is current at the commit, or creates the file.
    Append,
}

/// The destination of one write, as the user described it.
#[derive(Clone, Debug)]
pub(crate) struct WriteTarget {
    pub(crate) path: DfsPath,
    /// The directory that must hold the name at the commit; `None`: any.
    pub(crate) dir: Option<FileId>,
    pub(crate) placement: Placement,
    pub(crate) attrs: CopiedAttrs,
    /// The permission bits that the caller has named; `None`: `attrs` has those of the source, if any.
    pub(crate) requested_mode: Option<u16>,
    /// Equal content makes no new version. Only a plain overwrite sets this: of two writers that
    /// name the same ETag, exactly one must win.
    pub(crate) skip_if_equal: bool,
    /// The source of a copy within the cluster.
    pub(crate) from: Option<DfsPath>,
    /// The write is one of many under the command's operation id, and so a step of its own.
    pub(crate) is_in_tree: bool,
    /// No earlier run of the command has started, so there is no reply to look up.
    pub(crate) is_first_run: bool,
}

/// Returns `op` with the condition that its name is in the directory `dir`, if there is one.
pub(crate) fn in_dir(op: Op, dir: Option<FileId>) -> Op {
    if dir.is_none() {
        return op;
    }
    op.posix(PosixOptions::for_command(dir))
}

impl WriteTarget {
    /// Returns a target that changes no attributes.
    pub(crate) fn new(path: &DfsPath, placement: Placement) -> WriteTarget {
        WriteTarget {
            path: path.clone(),
            dir: None,
            placement,
            attrs: CopiedAttrs::default(),
            requested_mode: None,
            skip_if_equal: placement == Placement::Replace(Overwrite::Current),
            from: None,
            is_in_tree: false,
            is_first_run: false,
        }
    }

    /// Returns the step of the operation id under which the write is committed.
    pub(crate) fn step(&self) -> &str {
        if self.is_in_tree {
            self.path.as_str()
        } else {
            ""
        }
    }

    /// Returns the digest of writing `content` here. It leaves out what differs between two runs of
    /// one command: the version that `Overwrite::Current` finds, and the source's attributes.
    pub(crate) fn digest(&self, content: &impl Serialize) -> u64 {
        let write = (&self.path, self.placement, content, self.requested_mode);
        codec::with_encoded(&write, xxh3_64)
    }

    /// Returns the operation that starts an upload. It checks the precondition only to fail early.
    pub(crate) fn reserve(&self, upload: UploadId, precondition: Precondition) -> Op {
        Op::Reserve {
            path: self.path.clone(),
            upload,
            precondition,
            posix: None,
        }
    }

    /// Returns the body that writes `data`, which has this hash.
    pub(crate) fn body(&self, data: Data, hash: Option<ChunkHash>) -> Body {
        match self.placement {
            Placement::Replace(_) => Body::Replace {
                data,
                hash,
                checksum: self.attrs.s3_checksum,
            },
            Placement::Append => Body::Edit(vec![Edit::Append(data)]),
        }
    }
}

impl Placement {
    /// Returns the precondition; `None` if it depends on the current state.
    fn precondition(self) -> Option<Precondition> {
        match self {
            Placement::Replace(Overwrite::IfAbsent) => Some(Precondition::Absent),
            Placement::Replace(Overwrite::IfMatch(etag)) => Some(Precondition::Matches(etag)),
            Placement::Replace(Overwrite::Current) => None,
            Placement::Replace(Overwrite::Supersede) => Some(Precondition::Supersede),
            Placement::Append => Some(Precondition::Any),
        }
    }
}

impl Files<'_> {
    /// Returns the precondition of a write. For `Overwrite::Current`, that takes a linearizable
    /// read, which must precede reading the source.
    ///
    /// # Errors
    /// Only for `Overwrite::Current`: `conflict` for a directory, or the error of the read.
    pub(crate) async fn precondition(self, target: &WriteTarget) -> Result<Precondition> {
        if let Some(precondition) = target.placement.precondition() {
            return Ok(precondition);
        }
        let mut preconditions = Box::pin(self.preconditions(std::slice::from_ref(target))).await?;
        preconditions.pop().expect("there is one result per target")
    }

    /// Like [`precondition`](Files::precondition) for many targets, with one read for all.
    pub(crate) async fn preconditions(
        self,
        targets: &[WriteTarget],
    ) -> Result<Vec<Result<Precondition>>> {
        let unknown = targets
            .iter()
            .filter(|target| target.placement.precondition().is_none());
        let paths: Vec<DfsPath> = unknown.map(|target| target.path.clone()).collect();
        let mut stats = if paths.is_empty() {
            Vec::new().into_iter()
        } else {
            self.rpc
                .stat_many(&paths, ReadLevel::Linearizable)
                .await?
                .into_iter()
        };
        let of = |target: &WriteTarget| match target.placement.precondition() {
            Some(precondition) => Ok(precondition),
            None => unchanged(
                stats.next().expect("there is one result per path"),
                &target.path,
            ),
        };
        Ok(targets.iter().map(of).collect())
    }
}

/// Converts the result of a stat into the precondition that the path stays as it is.
fn unchanged(stat: Result<EntryInfo>, path: &DfsPath) -> Result<Precondition> {
    match stat {
        Ok(EntryInfo::File(file)) => Ok(Precondition::Matches(file.etag())),
        Ok(_) => Err(Reason::IsDir
            .at(path)
            .hint("remove it first, or choose another name")),
        Err(error) if error.code == Code::NotFound => Ok(Precondition::Absent),
        Err(error) => Err(error),
    }
}
