//! Builds a file from the extents of other files. Chunks are named with the proofs that reading
//! their files has given, so they are not transferred, wherever those files are. Only content that
//! is stored in the metadata passes through the client.

use crate::error::is_transient;
use crate::rpc::change::Change;
use crate::upload::commit::{ContentSummary, PendingWrite};
use crate::upload::reservation::Upload;
use crate::upload::target::WriteTarget;
use crate::upload::writer::Writer;
use crate::version::OpenVersion;
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::{EMBEDDED_BYTES_MAX, FILE_BYTES_MAX};
use dfs_core::types::{ChunkHash, Extent, Pages, Precondition, UploadId};
use dfs_proto::{Data, LocatedExtent, Op, OpOutput, Proof};
use futures::TryStreamExt;

/// Extents in one request. The leader confirms all their chunks before it responds.
pub(crate) const PENDING_EXTENTS_MAX: usize = 4_096;

/// Collects extents. Those that fit in one request go into the write itself; only a larger file
/// takes an upload.
pub(crate) struct Composer<'a> {
    writer: &'a Writer<'a>,
    target: WriteTarget,
    precondition: Precondition,
    /// Makes the operation that starts the upload; `None`: `Op::Reserve`.
    reserve: Option<&'a (dyn Fn(UploadId) -> Op + Sync)>,
    upload: Option<Box<Upload<'a>>>,
    /// Bytes that are staged, and how many of them are holes.
    staged_size: u64,
    staged_hole_bytes: u64,
    pending: Pending,
    summary: ContentSummary,
}

/// The extents for the next request.
#[derive(Default)]
struct Pending {
    extents: Vec<Extent>,
    proofs: Vec<Proof>,
    /// Inline bytes that follow `extents`. Those of consecutive small files become one extent, which
    /// the leader stores as a chunk.
    packed: BytesMut,
    /// All inline bytes, including `packed`.
    inline_bytes: u64,
}

impl<'a> Composer<'a> {
    pub(crate) fn new(
        writer: &'a Writer<'a>,
        target: WriteTarget,
        precondition: Precondition,
    ) -> Composer<'a> {
        Composer {
            writer,
            target,
            precondition,
            reserve: None,
            upload: None,
            staged_size: 0,
            staged_hole_bytes: 0,
            pending: Pending::default(),
            summary: ContentSummary::default(),
        }
    }

    /// Starts the upload, if one is needed, with this operation.
    pub(crate) fn reserving_by(mut self, reserve: &'a (dyn Fn(UploadId) -> Op + Sync)) -> Self {
        self.reserve = Some(reserve);
        self
    }

    /// Adds the content of a regular file, and closes it. After an error, call
    /// [`abandon`](Self::abandon).
    pub(crate) async fn add(&mut self, source: &OpenVersion) -> Result<()> {
        self.add_open(source).await?;
        if matches!(source.file.content.pages(), Some(Pages::Index { .. })) {
            source.close().await;
        }
        Ok(())
    }

    /// Like [`add`](Self::add), for a version that others may still read.
    pub(crate) async fn add_open(&mut self, source: &OpenVersion) -> Result<()> {
        source.ensure_regular()?;
        if source.file.size > FILE_BYTES_MAX - self.summary.size {
            return Err(Reason::FileTooLarge.into());
        }
        // No chunk is read, so only a version with further pages needs a pin.
        source.expect_to_read(0);
        let mut extents = source.extents(0..source.file.size);
        while let Some(placed) = extents.try_next().await? {
            let proof = match placed.extent {
                LocatedExtent::Chunk { proof, .. } => Some(proof),
                LocatedExtent::Hole(_) | LocatedExtent::Inline(_) => None,
            };
            self.push(placed.extent.extent(), proof).await?;
        }
        Ok(())
    }

    /// Adds one extent; a chunk with its proof. Fails like [`add`](Self::add).
    pub(crate) async fn push(&mut self, extent: Extent, proof: Option<Proof>) -> Result<()> {
        if !self.pending.can_take(&extent) {
            Box::pin(self.stage()).await?;
        }
        self.summary.size += extent.bytes();
        match extent {
            Extent::Hole(_) => {}
            Extent::Chunk(_) => self.summary.reused_bytes += extent.bytes(),
            Extent::Inline(_) => self.summary.sent_bytes += extent.bytes(),
        }
        self.pending.push(extent, proof);
        Ok(())
    }

    async fn stage(&mut self) -> Result<()> {
        let upload = match &self.upload {
            Some(upload) => upload,
            None => {
                let (writer, path) = (self.writer, &self.target.path);
                let reserved = match self.reserve {
                    Some(reserve) => Upload::reserve_by(writer, path, reserve).await?,
                    None => Upload::reserve(writer, path, self.precondition).await?,
                };
                self.upload.insert(Box::new(reserved))
            }
        };
        let (extents, proofs) = std::mem::take(&mut self.pending).finish();
        let holes = extents
            .iter()
            .filter(|extent| matches!(extent, Extent::Hole(_)));
        self.staged_hole_bytes += holes.map(Extent::bytes).sum::<u64>();
        let change = Change {
            proofs,
            ack: self.writer.options.ack,
            ..Change::new(vec![upload.stage_op(self.staged_size, extents)])
        };
        self.staged_size = self.summary.size;
        let staged = upload.refer_to(&mut [], |_| upload.send(change.clone()));
        staged.await.map(drop)
    }

    /// Returns the write of all that was added, which has this hash. The caller sets its digest.
    pub(crate) fn finish(self, hash: Option<ChunkHash>) -> PendingWrite<'a> {
        let (extents, proofs) = self.pending.finish();
        let upload = self.upload.as_ref();
        let staged = upload.map(|upload| upload.staged(self.staged_size, self.staged_hole_bytes));
        let body = self.target.body(Data { staged, extents }, hash);
        PendingWrite {
            summary: ContentSummary {
                hash,
                ..self.summary
            },
            proofs,
            upload: self.upload,
            ..PendingWrite::new(self.target, self.precondition, body)
        }
    }

    /// Executes the operation that `op` makes of all that was added. It must name its file by path.
    pub(crate) async fn commit_as(self, op: impl FnOnce(Data) -> Op) -> Result<OpOutput> {
        let (extents, proofs) = self.pending.finish();
        let upload = self.upload.as_deref();
        let staged = upload.map(|upload| upload.staged(self.staged_size, self.staged_hole_bytes));
        let op = op(Data { staged, extents });
        if let Some(upload) = upload {
            return upload.commit_by_path(op, proofs, &mut []).await;
        }
        let change = Change {
            proofs,
            ..Change::new(vec![op])
        };
        let sent = self.writer.client.send_references(&change).await?;
        Ok(sent.into_single()?.1)
    }

    /// Gives up after `error`, and returns it.
    pub(crate) async fn abandon(self, error: Error) -> Error {
        // While the cluster is unavailable, an abort would only wait for the timeout.
        if let Some(upload) = self.upload.filter(|_| !is_transient(&error)) {
            upload.abort().await;
        }
        error
    }
}

impl Pending {
    fn can_take(&self, extent: &Extent) -> bool {
        let inline_bytes = match extent {
            Extent::Inline(bytes) => bytes.len() as u64,
            Extent::Hole(_) | Extent::Chunk(_) => 0,
        };
        self.extents.len() < PENDING_EXTENTS_MAX
            && self.inline_bytes + inline_bytes <= EMBEDDED_BYTES_MAX
    }

    fn push(&mut self, extent: Extent, proof: Option<Proof>) {
        if let Extent::Inline(bytes) = &extent {
            self.inline_bytes += bytes.len() as u64;
            self.packed.extend_from_slice(bytes);
            return;
        }
        self.end_packed();
        self.extents.push(extent);
        self.proofs.extend(proof);
    }

    fn end_packed(&mut self) {
        if !self.packed.is_empty() {
            let bytes: Bytes = self.packed.split().freeze();
            self.extents.push(Extent::Inline(bytes));
        }
    }

    fn finish(mut self) -> (Vec<Extent>, Vec<Proof>) {
        self.end_packed();
        (self.extents, self.proofs)
    }
}
