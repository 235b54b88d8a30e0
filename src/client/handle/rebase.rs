//! Moves a handle to a newer version of its file, together with its changes.

use crate::api::error::is_transient_or_offline;
use crate::handle::content::Content;
use crate::handle::file::FileHandle;
use crate::handle::options::HandleOptions;
use crate::handle::pieces::{Piece, Pieces};
use crate::handle::slice;
use crate::handle::source::ContentSource;
use crate::handle::version::{Version, as_stale_path};
use bytes::Bytes;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{ETag, ErasedVersions, FileInfo, ReadLevel, SET_ID_BITS};
use std::ops::Range;

/// Bytes of each version that a comparison reads at a time.
const COMPARED_BYTES_MAX: u64 = MIB;

/// The newer versions to which a handle may move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follow {
    /// Those that edits have made of its version, and any that has the bytes which it has written.
    SameGeneration,
    /// Also those that have replaced the entire content.
    AnyGeneration,
}

/// What has become of a handle that was offered the newest version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refreshed {
    /// It has that version already, and now has its newest attributes.
    Unchanged,
    /// It has moved to that version, so its content may be different.
    Moved,
    /// It keeps its version, because the generation is another or its changes conflict.
    Kept,
}

impl FileHandle {
    /// Moves to the file's newest version. Uncommitted changes move along, unless another writer has
    /// put other bytes in their place, or the handle has truncated the file and its content differs.
    ///
    /// # Errors
    /// `Reason::StalePath` if the file is not at the handle's path; `denied` without read
    /// permission. After any error the handle is as it was.
    pub async fn refresh(&mut self, follow: Follow) -> Result<Refreshed> {
        self.settle().await?;
        let options = HandleOptions {
            version: None,
            level: ReadLevel::Linearizable,
            ..self.options.clone()
        };
        let newest = self.place.client.files().open(&self.path, &options).await;
        let newest = newest.map_err(|error| as_stale_path(error, &self.path))?;
        self.move_to(newest, follow).await
    }

    /// Like [`refresh`](FileHandle::refresh), with a handle that has just been opened. If that may
    /// show an earlier state of the file than this handle, `reopen` must open the file again.
    pub async fn follow(
        &mut self,
        mut newest: FileHandle,
        follow: Follow,
        reopen: impl Future<Output = Result<FileHandle>>,
    ) -> Result<Refreshed> {
        self.settle().await?;
        if newest.etag().is_some_and(|etag| self.may_have_left(etag)) {
            newest = match reopen.await {
                // The file was removed after both were opened.
                Err(error) if error.code == Code::NotFound => return Ok(Refreshed::Unchanged),
                reopened => reopened?,
            };
        }
        self.move_to(newest, follow).await
    }

    /// Returns whether `other` was current before the handle's version. It may be current again,
    /// because S3 can delete the newest version and a recovery can lose it.
    fn may_have_left(&self, other: ETag) -> bool {
        let order = |etag: ETag| (etag.incarnation.0, etag.version);
        let erased = self.info.as_ref().and_then(|it| it.attrs.extensions.get());
        let ErasedVersions(gaps) = erased.unwrap_or_default();
        let is_erased = |(start, end): &(u64, u64)| (*start..*end).contains(&other.version.0);
        self.etag().is_some_and(|own| order(other) < order(own)) || gaps.iter().any(is_erased)
    }

    /// Keeps the handle's version, with the attributes that belong to the file and not to a content.
    fn keep_version(&mut self, newest: &FileInfo) -> Refreshed {
        if let Some(own) = &mut self.info {
            own.attrs.uid = newest.attrs.uid;
            own.attrs.gid = newest.attrs.gid;
            // The set-id bits were granted to the other content.
            own.attrs.mode = newest.attrs.mode & !SET_ID_BITS;
        }
        Refreshed::Kept
    }

    async fn move_to(&mut self, newest: FileHandle, follow: Follow) -> Result<Refreshed> {
        let (Some(base), Some(other), Some(file)) = (&self.version, newest.version, newest.info)
        else {
            return Ok(Refreshed::Kept);
        };
        if other.etag.id != base.etag.id {
            return Err(Reason::StalePath.at(&*self.path));
        }
        if other.etag == base.etag {
            if let Some(reader) = other.resolved() {
                base.offer(reader);
            }
            if (self.info.as_ref()).is_none_or(|own| own.attr_changes <= file.attr_changes) {
                self.info = Some(file);
            }
            return Ok(Refreshed::Unchanged);
        }
        let is_same_generation = self.generation() == Some(file.generation());
        let may_change = is_same_generation || follow == Follow::AnyGeneration;
        let version = Version::new(other.etag, &self.place, &self.options, other.resolved());
        let content = Content::of(&version, file.size);
        if may_change && base.is_rewritten_as(&file) && !self.is_in_doubt {
            self.content.replace_base(content);
        } else if may_change && let Some(merged) = self.merge(&content, is_same_generation).await? {
            self.rebase(content, merged);
        } else if self.starts_with(&content).await? {
            self.content.continue_from(content);
            let user = self.place.client.rpc.with_hello(|hello| hello.user.0);
            if !self.content.is_changed() && file.attrs.uid != user {
                // Without a change of the content, only the owner may set the time.
                self.attrs.mtime = None;
            }
        } else {
            return Ok(self.keep_version(&file));
        }
        self.version = Some(version);
        self.info = Some(file);
        self.has_foreign_changes = true;
        Ok(Refreshed::Moved)
    }

    fn rebase(&mut self, newest: Content, merged: Pieces<ContentSource>) {
        if let Some(stale) = &mut self.stale_pages {
            let mut earlier = self.content.unchanged(newest.size());
            for range in merged.ranges() {
                earlier.put_all(range.start, self.content.pieces(range));
            }
            stale.push(earlier);
        }
        for (offset, piece) in merged.iter() {
            self.content.write(offset, vec![piece.clone()]);
            self.content.mark_mapped(offset, piece.len);
        }
        self.content.rebase(newest);
    }

    /// Returns `None` unless the changes can be put onto `newest` without undoing another writer's.
    /// Otherwise returns the mapped pages that both have changed, with the bytes of both.
    async fn merge(
        &mut self,
        newest: &Content,
        is_same_generation: bool,
    ) -> Result<Option<Pieces<ContentSource>>> {
        let content = &self.content;
        let mut merged = Pieces::default();
        if !content.is_changed() {
            return Ok(Some(merged));
        }
        // The newest version may be these very changes, and an append would then land twice.
        if self.is_in_doubt || content.is_truncated() {
            return Ok(None);
        }
        if !is_same_generation {
            return Ok(content.is_only_appended().then_some(merged));
        }
        for range in content.overwritten_ranges() {
            let is_merged = self.merge_range(newest, range, &mut merged).await;
            if !self.verdict(is_merged)? {
                return Ok(None);
            }
        }
        Ok(Some(merged))
    }

    /// Compares written bytes with both versions, and returns false if they conflict.
    async fn merge_range(
        &mut self,
        newest: &Content,
        mut bytes: Range<u64>,
        merged: &mut Pieces<ContentSource>,
    ) -> Result<bool> {
        while !bytes.is_empty() {
            let start = bytes.start;
            let (is_mapped, len) = self.content.is_mapped(start);
            let base = self
                .content
                .base_piece(start)
                .first(len.min(bytes.end - start));
            let (len, different) = compare(base, newest.base_piece(start)).await?;
            bytes.start += len;
            let Some((base, theirs)) = different else {
                continue;
            };
            let ours = slice::read(self.content.pieces(start..start + len)).await?;
            if ours == theirs {
                continue;
            }
            let Some(both) = merge_bytes(&base, &ours, &theirs, is_mapped) else {
                return Ok(false);
            };
            if both != ours {
                merged.put_all(start, self.buffer(&both).await?);
            }
        }
        Ok(true)
    }

    /// Returns whether another writer has saved the handle's content or its first bytes, as the workers of
    /// a job do. If the handle keeps any of its base, that writer must not have shortened it.
    async fn starts_with(&self, newest: &Content) -> Result<bool> {
        let content = &self.content;
        let may_match = if content.is_replaced() || content.is_overwritten() {
            newest.size() <= content.size()
        } else {
            // Two equal appends are two records.
            (content.base_size().min(content.size())..=content.size()).contains(&newest.size())
                && content.overwritten_ranges() == content.dirty_ranges()
        };
        if !may_match || !content.is_changed() || self.is_in_doubt {
            return Ok(false);
        }
        self.verdict(is_prefix(newest, content).await)
    }

    /// Takes a comparison that can never succeed for a conflict.
    fn verdict(&self, compared: Result<bool>) -> Result<bool> {
        compared.or_else(|error| {
            if is_transient_or_offline(&error) || error.is(Reason::StalePath) {
                return Err(error.at(&self.path));
            }
            tracing::warn!(%error, path = %self.path, "cannot compare two versions");
            Ok(false)
        })
    }
}

/// Returns the bytes that keep the changes of two writers; `None` if they conflict. A byte of a mapped
/// page counts as written only if it differs from the base.
fn merge_bytes(base: &[u8], ours: &[u8], theirs: &[u8], is_mapped: bool) -> Option<Vec<u8>> {
    let merge = |((base, ours), theirs): ((&u8, &u8), &u8)| {
        if theirs == base || theirs == ours {
            Some(*ours)
        } else {
            (is_mapped && ours == base).then_some(*theirs)
        }
    };
    base.iter().zip(ours).zip(theirs).map(merge).collect()
}

async fn is_prefix(prefix: &Content, of: &Content) -> Result<bool> {
    let mut bytes = 0..prefix.size();
    while !bytes.is_empty() {
        match compare(
            prefix.base_piece(bytes.start),
            of.first_piece(bytes.clone()),
        )
        .await?
        {
            (len, None) => bytes.start += len,
            (_, Some(_)) => return Ok(false),
        }
    }
    Ok(true)
}

/// Compares the first bytes of two pieces. Returns their number, and the bytes of both if they differ.
/// Reads only what is stored differently.
async fn compare(
    one: Piece<ContentSource>,
    other: Piece<ContentSource>,
) -> Result<(u64, Option<(Bytes, Bytes)>)> {
    let parts = (one.first_part().await?, other.first_part().await?);
    let len = parts.0.len.min(parts.1.len);
    if parts.0.stored.is_same(&parts.1.stored) {
        return Ok((len, None));
    }
    let len = len.min(COMPARED_BYTES_MAX);
    let (one, other) = tokio::try_join!(
        slice::read(vec![one.first(len)]),
        slice::read(vec![other.first(len)])
    )?;
    Ok((len, (one != other).then_some((one, other))))
}
