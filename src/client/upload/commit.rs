//! A write whose content is ready, and its commit.

use crate::client::Client;
use crate::conn::retry::{Backoff, Retry};
use crate::error::unexpected_response;
use crate::rpc::change::{Change, ChangeResponse};
use crate::state::opid::{OpId, display_id};
use crate::transfer::report::PutReport;
use crate::upload::chunk::{HeldChunk, as_unavailable};
use crate::upload::reservation::Upload;
use crate::upload::target::{Placement, WriteTarget};
use crate::upload::writer::Writer;
use bytes::Bytes;
use dfs_core::error::{Code, Result};
use dfs_core::types::{ChunkHash, Extent, Precondition, Special};
use dfs_proto::{Body, Effect, Op, OpOutput, Proof, Target, Write, XattrChange};
use tokio::sync::SemaphorePermit;

/// What an extent costs in a request, in bytes. This exceeds its encoding and its proof, because
/// the leader must also confirm each chunk.
const EXTENT_COST_BYTES: u64 = 512;

/// The content of a write, for its report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ContentSummary {
    /// Bytes written, including holes.
    pub(crate) size: u64,
    pub(crate) hash: Option<ChunkHash>,
    pub(crate) sent_bytes: u64,
    pub(crate) reused_bytes: u64,
}

/// A write that lacks only its commit.
pub(crate) struct PendingWrite<'a> {
    pub(crate) target: WriteTarget,
    pub(crate) precondition: Precondition,
    pub(crate) body: Body,
    /// See [`WriteTarget::digest`].
    pub(crate) digest: u64,
    /// Does not count `held`.
    pub(crate) summary: ContentSummary,
    /// For the chunks of other files that `body` names. It names either those or `held` ones.
    pub(crate) proofs: Vec<Proof>,
    /// The upload that `body` consumes.
    pub(super) upload: Option<Box<Upload<'a>>>,
    /// The chunks of that upload that `body` names, in order.
    pub(super) held: Vec<HeldChunk>,
    /// Their share of the window.
    pub(super) _memory: Option<SemaphorePermit<'a>>,
}

impl<'a> PendingWrite<'a> {
    /// Returns a write that needs nothing but its operation. The caller sets digest and summary.
    pub(crate) fn new(target: WriteTarget, precondition: Precondition, body: Body) -> Self {
        PendingWrite {
            target,
            precondition,
            body,
            digest: 0,
            summary: ContentSummary::default(),
            proofs: Vec::new(),
            upload: None,
            held: Vec::new(),
            _memory: None,
        }
    }

    /// Returns the write of up to `EMBEDDED_BYTES_MAX` bytes.
    pub(crate) fn embedded(target: WriteTarget, precondition: Precondition, bytes: Bytes) -> Self {
        let (size, hash) = (bytes.len() as u64, ChunkHash::of(&bytes));
        let (digest, body) = (target.digest(&hash), target.body(bytes.into(), Some(hash)));
        PendingWrite {
            digest,
            summary: ContentSummary {
                size,
                hash: Some(hash),
                sent_bytes: size,
                reused_bytes: 0,
            },
            ..PendingWrite::new(target, precondition, body)
        }
    }

    /// Returns the write of a symbolic link or a special file.
    pub(crate) fn special(target: WriteTarget, precondition: Precondition, what: Special) -> Self {
        PendingWrite {
            digest: target.digest(&what),
            ..PendingWrite::new(target, precondition, Body::Special(what))
        }
    }

    /// Returns the operation, addressed by its path.
    pub(crate) fn op_by_path(&self) -> Op {
        self.op(Target::Path(self.target.path.clone()))
    }

    fn op(&self, target: Target) -> Op {
        Op::Write(Box::new(Write {
            target,
            precondition: self.precondition,
            attrs: self.target.attrs.changes.clone(),
            body: self.body.clone(),
            skip_if_equal: self.target.skip_if_equal,
        }))
    }

    /// Returns whether the write consumes an upload.
    pub(crate) fn has_upload(&self) -> bool {
        self.upload.is_some()
    }

    /// Releases the upload of a write that will not be committed.
    pub(crate) async fn abort(&self) {
        if let Some(upload) = &self.upload {
            upload.abort().await;
        }
    }

    /// Returns roughly how many bytes the write adds to a request.
    pub(crate) fn cost(&self) -> u64 {
        let content = match &self.body {
            Body::Special(Special::Symlink(link)) => link.len() as u64,
            body => {
                let extents = body.data().into_iter().flat_map(|data| &data.extents);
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
    pub(crate) async fn commit(&self, mut write: PendingWrite<'_>) -> Result<PutReport> {
        let op = match &write.upload {
            Some(upload) => write.op(Target::Entry(upload.reference.entry.clone())),
            None => write.op_by_path(),
        };
        let change = Change {
            proofs: std::mem::take(&mut write.proofs),
            ack: self.options.ack,
            path: write.has_upload().then(|| write.target.path.clone()),
            digest: Some(write.digest),
            ..Change::new(vec![op]).under(&self.options.op, write.target.step())
        };
        let Some(upload) = &write.upload else {
            let sent = self.client.send_references(&change).await?.into_single()?;
            return self.report(&write.target, sent, write.summary);
        };
        let send = |held: Vec<Proof>| {
            let mut change = change.clone();
            change.proofs.extend(held);
            upload.send(change)
        };
        let sent = Box::pin(upload.run(upload.refer_to(&mut write.held, send))).await?;
        for chunk in &write.held {
            write.summary.sent_bytes += chunk.sent_bytes();
            write.summary.reused_bytes += chunk.reused_bytes();
        }
        self.report(&write.target, sent, write.summary)
    }

    /// Returns the report of a write that the request `id` has executed.
    pub(super) fn report(
        &self,
        target: &WriteTarget,
        (id, done): (OpId, OpOutput),
        content: ContentSummary,
    ) -> Result<PutReport> {
        let Effect::Written {
            size,
            chunks,
            new_version,
        } = done.effect
        else {
            return Err(unexpected_response("the result of a write"));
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

impl Client {
    /// Sends a change that may refer to the chunks of other files. Retries on `not_stored`: a chunk
    /// may briefly have too few copies while an owner is unresponsive or the ring changes.
    pub(crate) async fn send_references(&self, change: &Change) -> Result<ChangeResponse> {
        let mut retry = Retry::within(self.core.timeout);
        loop {
            match self.send(change).await {
                Err(cause) if cause.code == Code::NotStored => {
                    let paused = retry.pause(&*self.core.env.rng, cause, Backoff::Normal);
                    paused.await.map_err(as_unavailable)?;
                }
                sent => return sent,
            }
        }
    }
}
