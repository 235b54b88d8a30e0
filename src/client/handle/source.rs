//! Where the bytes of a piece come from, and how they are stored there.

use crate::api::error::invalid_response;
use crate::download::cache::Purpose;
use crate::download::reader::Reader;
use crate::handle::buffer::Buffer;
use crate::handle::pieces::Piece;
use crate::handle::version::Version;
use crate::upload::pipeline::spool::Spool;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{ChunkRange, Extent};
use dfs_proto::{LocatedExtent, Proof};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;

/// Two sources are equal if they are the same object.
#[derive(Clone)]
pub(super) enum ContentSource {
    Hole,
    Buffer(Arc<Buffer>),
    Version(Arc<Version>),
}

/// The first `len` bytes of a piece, which are all stored in the same way.
pub(super) struct Part {
    pub(super) len: u64,
    pub(super) stored: Stored,
}

/// How a part is stored.
pub(super) enum Stored {
    Hole,
    /// In memory, or in the metadata.
    Bytes,
    /// In a chunk extent, after its first `skipped` bytes.
    Chunk {
        extent: ChunkRange,
        skipped: u64,
        holder: Holder,
    },
}

/// What keeps a chunk referenced, and gives proofs for it.
#[derive(Clone)]
pub(super) enum Holder {
    Spool(Arc<Spool>),
    /// A version that has the chunk at this offset.
    Version(Arc<Reader>, u64),
}

impl PartialEq for ContentSource {
    fn eq(&self, other: &ContentSource) -> bool {
        match (self, other) {
            (ContentSource::Hole, ContentSource::Hole) => true,
            (ContentSource::Buffer(one), ContentSource::Buffer(other)) => Arc::ptr_eq(one, other),
            (ContentSource::Version(one), ContentSource::Version(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl Piece<ContentSource> {
    /// Returns the hole at `offset`. It joins a hole that ends there.
    pub(super) fn hole(offset: u64, len: u64) -> Piece<ContentSource> {
        Piece {
            source: ContentSource::Hole,
            at: offset,
            len,
        }
    }

    /// Returns the bytes, in consecutive parts. Boxed, because the compiler cannot otherwise prove
    /// that a stream of these futures is `Send`.
    pub(super) fn read(self, purpose: Purpose) -> BoxFuture<'static, Result<Vec<Bytes>>> {
        let Piece { source, at, len } = self;
        async move {
            match source {
                ContentSource::Hole => Ok(vec![Bytes::from(vec![0; len as usize])]),
                ContentSource::Buffer(buffer) => buffer.read(at, len).await,
                ContentSource::Version(version) => {
                    let reader = version.reader().await?;
                    let purpose = match purpose {
                        Purpose::Read => reader.read_ahead_of(&(at..at + len)),
                        other => other,
                    };
                    let parts = reader.read_for(purpose, at..at + len).await?;
                    if purpose == Purpose::Read {
                        reader.drop_behind(at..at + len);
                    }
                    Ok(parts)
                }
            }
        }
        .boxed()
    }

    /// Returns how the first bytes are stored. Reads no chunk.
    pub(super) async fn first_part(&self) -> Result<Part> {
        let (len, stored) = match &self.source {
            ContentSource::Hole => (self.len, Stored::Hole),
            ContentSource::Buffer(buffer) => match buffer.spilled() {
                None => (self.len, Stored::Bytes),
                Some(spilled) => {
                    let (extent, skipped) = spilled.chunk_at(self.at);
                    let stored = Stored::Chunk {
                        extent,
                        skipped,
                        holder: Holder::Spool(spilled.spool.clone()),
                    };
                    (u64::from(extent.len) - skipped, stored)
                }
            },
            ContentSource::Version(version) => {
                let reader = version.reader().await?;
                let placed = reader.version.extent_at(self.at).await?;
                let stored = match placed.stored() {
                    Extent::Hole(_) => Stored::Hole,
                    Extent::Inline(_) => Stored::Bytes,
                    Extent::Chunk(extent) => Stored::Chunk {
                        extent,
                        skipped: self.at - placed.bytes.start,
                        holder: Holder::Version(reader.clone(), self.at),
                    },
                };
                (placed.bytes.end - self.at, stored)
            }
        };
        let len = len.min(self.len);
        Ok(Part { len, stored })
    }

    /// Returns whether the first bytes are a hole, and for how many bytes at least that holds.
    pub(super) async fn starts_with_hole(&self) -> Result<(bool, u64)> {
        if let ContentSource::Version(version) = &self.source
            && version.reader().await?.version.file.hole_bytes() == 0
        {
            return Ok((false, self.len));
        }
        let part = self.first_part().await?;
        Ok((matches!(part.stored, Stored::Hole), part.len))
    }
}

impl Stored {
    /// Returns whether two parts are known to start with the same bytes without reading them.
    pub(super) fn is_same(&self, other: &Stored) -> bool {
        let start = |stored: &Stored| match stored {
            Stored::Chunk {
                extent, skipped, ..
            } => Some((extent.chunk, u64::from(extent.offset) + skipped)),
            Stored::Hole | Stored::Bytes => None,
        };
        matches!((self, other), (Stored::Hole, Stored::Hole))
            || start(self).is_some() && start(self) == start(other)
    }
}

/// Returns a fresh proof for each of these chunks. It takes one request for each spool.
pub(super) async fn proofs(chunks: &[(ChunkRange, Holder)]) -> Result<Vec<Proof>> {
    let mut proofs: Vec<Option<Proof>> = vec![None; chunks.len()];
    for (first, (_, holder)) in chunks.iter().enumerate() {
        match holder {
            _ if proofs[first].is_some() => {}
            Holder::Version(reader, offset) => {
                let placed = reader.version.extent_at(*offset).await?;
                if let LocatedExtent::Chunk { proof, .. } = placed.extent {
                    proofs[first] = Some(proof);
                }
            }
            Holder::Spool(spool) => {
                let is_own = |at: &usize| matches!(&chunks[*at].1, Holder::Spool(it) if Arc::ptr_eq(it, spool));
                let own: Vec<usize> = (first..chunks.len()).filter(is_own).collect();
                let ranges: Vec<ChunkRange> = own.iter().map(|at| chunks[*at].0).collect();
                let found = spool.proofs(&ranges).await?;
                for (at, proof) in own.into_iter().zip(found) {
                    proofs[at] = Some(proof);
                }
            }
        }
    }
    let proofs: Option<Vec<Proof>> = proofs.into_iter().collect();
    proofs.ok_or_else(|| invalid_response("the same extents as before"))
}
