//! A write whose content is ready, and its commit.

use crate::api::error::invalid_response;
use crate::rpc::change::ChangeRequest;
use crate::state::opid::{OpId, display_id};
use crate::transfer::report::PutReport;
use crate::upload::pipeline::content::{ChunkRefs, ContentSummary, StoredContent};
use crate::upload::write::target::{Placement, WriteTarget, in_dir};
use crate::upload::write::writer::Writer;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, Extent, Precondition, Special};
use dfs_proto::{Body, Effect, Op, OpOutput, Target, Write, XattrChange};

/// What an extent costs in a request, in bytes. This exceeds its encoding and its proof, because
/// the leader must also confirm each chunk.
pub(crate) const EXTENT_COST_BYTES: u64 = 512;

/// A write that lacks only its commit.
pub(crate) struct PendingWrite {
    pub(crate) target: WriteTarget,
    pub(crate) precondition: Precondition,
    pub(crate) body: Body,
    /// See [`WriteTarget::digest`].
    pub(crate) digest: u64,
    pub(crate) summary: ContentSummary,
    pub(crate) chunks: ChunkRefs,
}

impl PendingWrite {
    /// Returns the write of `content`. If that has no hash, the caller sets the digest.
    pub(crate) fn new(
        target: WriteTarget,
        precondition: Precondition,
        content: StoredContent,
    ) -> Self {
        let hash = content.summary.hash;
        PendingWrite {
            body: target.body(content.data, hash),
            digest: hash.map_or(0, |hash| target.digest(&hash)),
            summary: content.summary,
            chunks: content.chunks,
            target,
            precondition,
        }
    }

    /// Returns the write of up to `EMBEDDED_BYTES_MAX` bytes.
    pub(crate) fn embedded(target: WriteTarget, precondition: Precondition, bytes: Bytes) -> Self {
        let content = StoredContent {
            summary: ContentSummary {
                size: bytes.len() as u64,
                hash: Some(ChunkHash::of(&bytes)),
                sent_bytes: bytes.len() as u64,
                reused_bytes: 0,
            },
            data: bytes.into(),
            chunks: ChunkRefs::default(),
        };
        PendingWrite::new(target, precondition, content)
    }

    /// Returns the write of a symbolic link or a special file.
    pub(crate) fn special(target: WriteTarget, precondition: Precondition, what: Special) -> Self {
        PendingWrite {
            digest: target.digest(&what),
            body: Body::Special(what),
            summary: ContentSummary::default(),
            chunks: ChunkRefs::default(),
            target,
            precondition,
        }
    }

    /// Returns the operation, addressed by its path.
    pub(crate) fn op_by_path(&self) -> Op {
        self.op(Target::Path(self.target.path.clone()))
    }

    fn op(&self, target: Target) -> Op {
        let write = Write {
            target,
            precondition: self.precondition,
            attrs: self.target.attrs.changes.clone(),
            body: self.body.clone(),
            skip_if_equal: self.target.skip_if_equal,
            posix: None,
        };
        in_dir(Op::Write(Box::new(write)), self.target.dir)
    }

    /// Returns whether the write consumes an upload.
    pub(crate) fn has_upload(&self) -> bool {
        self.chunks.upload.is_some()
    }

    /// Returns roughly how many bytes the write adds to a request.
    pub(crate) fn cost(&self) -> u64 {
        let content = match &self.body {
            Body::Special(Special::Symlink(link)) => link.len() as u64,
            body => {
                let extents = body.data().flat_map(|data| &data.extents);
                let cost = |extent: &Extent| match extent {
                    Extent::Inline(bytes) => bytes.len() as u64,
                    Extent::Hole(_) | Extent::Chunk(_) => EXTENT_COST_BYTES,
                };
                extents.map(cost).sum()
            }
        };
        let xattrs = match self.target.attrs.changes.xattrs.as_deref() {
            Some(XattrChange::Replace(xattrs)) => xattrs.bytes(),
            _ => 0,
        };
        content + (xattrs + self.target.path.as_str().len()) as u64
    }
}

impl Writer<'_> {
    /// Commits one write under the command's operation id, unless that has a reply by now.
    pub(crate) async fn commit(&self, mut write: PendingWrite) -> Result<PutReport> {
        let op = match &write.chunks.upload {
            Some(upload) => write.op(Target::Entry(upload.reference.entry.clone())),
            None => write.op_by_path(),
        };
        let change = ChangeRequest {
            ack: self.options.ack,
            path: write.has_upload().then(|| write.target.path.clone()),
            digest: Some(write.digest),
            ..ChangeRequest::new(vec![op]).under(&self.options.op, write.target.step())
        };
        let (id, done) = write
            .chunks
            .commit(self.client, change, &mut write.summary)
            .await?;
        self.report(&write.target, id, done, write.summary)
    }

    /// Returns the report of a write that the request `id` has executed.
    pub(crate) fn report(
        &self,
        target: &WriteTarget,
        id: OpId,
        done: OpOutput,
        content: ContentSummary,
    ) -> Result<PutReport> {
        let (size, chunks, new_version) = match done.effect {
            Effect::Written {
                size,
                chunks,
                new_version,
            } => (size, chunks, new_version),
            // The reply to a write that names its directory does not count the chunks.
            Effect::Attrs(_) if target.dir.is_some() => (content.size, 0, true),
            _ => return Err(invalid_response("the result of a write")),
        };
        Ok(PutReport {
            path: target.path.clone(),
            from: target.from.clone(),
            etag: done.etag,
            new_version,
            size,
            hash: content
                .hash
                .filter(|_| target.placement != Placement::Append),
            chunks,
            sent_bytes: content.sent_bytes,
            reused_bytes: content.reused_bytes,
            not_kept: target.attrs.not_kept,
            op_id: display_id(&self.options.op, target.step(), id),
        })
    }
}
