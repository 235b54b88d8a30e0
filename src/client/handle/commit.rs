//! Turns the content of a handle into a version.
//!
//! Changes that fit in one request are sent as edits, so a commit costs what it changes. Otherwise
//! the entire content is composed again, which names the unchanged chunks but does not move them.

use crate::client::Client;
use crate::download::piece::{Piece, Source};
use crate::handle::dirty::{Dirty, Span};
use crate::handle::file::{FileHandle, release};
use crate::handle::reader::Reader;
use crate::lock::RangeLocks;
use crate::transfer::progress::NoProgress;
use crate::upload::commit::PendingWrite;
use crate::upload::compose::{Composer, PENDING_EXTENTS_MAX};
use crate::upload::options::Overwrite;
use crate::upload::target::{Placement, WriteTarget};
use crate::upload::writer::Writer;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::{BATCH_ITEMS_MAX, EMBEDDED_BYTES_MAX};
use dfs_core::types::{DfsPath, ETag, Extent, Precondition, ReadLevel};
use dfs_proto::Body;
use dfs_proto::LockToken;
use futures::TryStreamExt;
use std::ops::Range;

impl FileHandle {
    /// Makes the changes the file's next version, atomically and durably, and returns its ETag. The
    /// handle stays open on that version. Without changes, nothing is sent.
    ///
    /// # Errors
    /// `conflict` if the file is no longer at the handle's version, `not_found` if its name is
    /// gone, `exists` if a new file's name is taken. After any error the handle still has all its
    /// content, which [`commit_as`](FileHandle::commit_as) can save. The exception is what exceeded
    /// `dirty_bytes_max`: it is stored in the file's directory, and is lost once that is purged.
    /// Repeating a commit that may have happened never applies it twice: if it did happen, the
    /// repetition is a conflict.
    pub async fn commit(&mut self) -> Result<ETag> {
        match self.etag {
            Some(etag) if !self.has_changes => Ok(etag),
            replaced => self.commit_to(self.path.clone(), replaced, None).await,
        }
    }

    /// Like [`commit`](FileHandle::commit), but only while the shard still has the lease of these
    /// advisory locks. A writer that was frozen past its lease thus cannot commit into the
    /// transaction of the next holder. If they hold no range, it is an ordinary commit.
    ///
    /// # Errors
    /// Also `locked` if the lease is lost.
    pub async fn commit_under(&mut self, locks: &RangeLocks) -> Result<ETag> {
        let path = self.path.clone();
        // A token covers only its path, and the locks may not know of a rename yet.
        let token = locks.token().map(|token| LockToken { path, ..token });
        match self.etag {
            Some(etag) if !self.has_changes => Ok(etag),
            replaced => self.commit_to(self.path.clone(), replaced, token).await,
        }
    }

    /// Saves the handle's entire content as a new file, and continues on that file. Only dirty
    /// bytes are transferred.
    ///
    /// # Errors
    /// `exists` if the name is taken. After any error the handle is as it was.
    pub async fn commit_as(&mut self, path: &DfsPath) -> Result<ETag> {
        self.commit_to(path.clone(), None, None).await
    }

    async fn commit_to(
        &mut self,
        path: DfsPath,
        replaced: Option<ETag>,
        token: Option<LockToken>,
    ) -> Result<ETag> {
        let tokens = self.client.lock_tokens().iter().cloned().chain(token);
        let client = self.client.with_lock_tokens(tokens);
        let written = self.write(&client, &path, replaced).await;
        let etag = written.map_err(|e| e.at(&path))?;
        (self.path, self.etag, self.has_changes) = (path, Some(etag), false);
        // If this fails, the old base and the dirty extents still add up to the same content.
        if let Err(error) = self.rebase(etag).await {
            tracing::debug!(%error, "cannot open the version that was just committed");
        }
        Ok(etag)
    }

    async fn write(
        &mut self,
        client: &Client,
        path: &DfsPath,
        replaced: Option<ETag>,
    ) -> Result<ETag> {
        self.dirty.coalesce();
        if self.dirty.memory_bytes() > EMBEDDED_BYTES_MAX {
            self.spill(path).await?;
        }
        let options = self.put_options();
        let writer = Writer::new(client, &options, &NoProgress);
        let overwrite = replaced.map_or(Overwrite::IfAbsent, Overwrite::IfMatch);
        let target = WriteTarget::new(path, Placement::Replace(overwrite));
        let precondition = replaced.map_or(Precondition::Absent, Precondition::Matches);
        let write = match self.edits_of(replaced) {
            Some(body) => {
                let extents = body.data().into_iter().flat_map(|data| &data.extents);
                let spilled = extents.filter_map(Extent::chunk).copied().collect();
                let mut write = PendingWrite::new(target, precondition, body);
                write.proofs = self.proofs(spilled).await?;
                write
            }
            None => {
                let mut composer = Composer::new(&writer, target, precondition);
                match self.compose(&mut composer).await {
                    Ok(()) => composer.finish(None),
                    Err(error) => return Err(composer.abandon(error).await),
                }
            }
        };
        Ok(writer.commit(write).await?.etag)
    }

    /// Returns the changes as edits of the `replaced` version, if that is the base and they fit in
    /// one request.
    fn edits_of(&self, replaced: Option<ETag>) -> Option<Body> {
        let base = self.info().filter(|file| Some(file.etag()) == replaced)?;
        let edits = self.dirty.edits(base.size);
        let (count, body) = (edits.len(), Body::Edit(edits));
        let extents: usize = body.data().iter().map(|data| data.extents.len()).sum();
        ((1..=BATCH_ITEMS_MAX).contains(&count) && extents <= PENDING_EXTENTS_MAX).then_some(body)
    }

    async fn compose(&self, composer: &mut Composer<'_>) -> Result<()> {
        let spans = self.dirty.spans(0..self.size());
        // Proofs are fetched for a request at a time, so that none expires before it is used.
        for spans in spans.chunks(PENDING_EXTENTS_MAX) {
            let spilled = spans.iter().filter_map(|span| match span {
                Span::Dirty(_, Extent::Chunk(range)) => Some(*range),
                _ => None,
            });
            let spilled = spilled.collect();
            let mut proofs = self.proofs(spilled).await?.into_iter();
            for span in spans {
                match span {
                    Span::Base(bytes) => self.compose_base(composer, bytes.clone()).await?,
                    Span::Dirty(_, extent) => {
                        let proof = extent.chunk().and_then(|_| proofs.next());
                        composer.push(extent.clone(), proof).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds these bytes of the base, which cut none of its groups.
    async fn compose_base(&self, composer: &mut Composer<'_>, bytes: Range<u64>) -> Result<()> {
        let mut pieces = self.base().version.pieces(bytes);
        while let Some(Piece { bytes, source }) = pieces.try_next().await? {
            let (extent, proof) = match source {
                Source::Hole => (Extent::Hole(bytes.end - bytes.start), None),
                Source::Inline(data) => (Extent::Inline(data), None),
                Source::Chunk(chunk) => (Extent::Chunk(chunk.range), Some(chunk.proof)),
            };
            composer.push(extent, proof).await?;
        }
        Ok(())
    }

    /// Makes the version that was just committed the base.
    async fn rebase(&mut self, etag: ETag) -> Result<()> {
        let (version, level) = (Some(etag.version), ReadLevel::Linearizable);
        let version = self.client.open_version(&self.path, version, level).await?;
        let current = version.file.etag();
        if current != etag {
            return Err(Reason::Replaced { current }.into());
        }
        let base = Reader::new(version, &self.options).await?;
        self.dirty = Dirty::clean(base.version.file.size);
        release(self.base.replace(base), self.spool.take()).await;
        Ok(())
    }
}
