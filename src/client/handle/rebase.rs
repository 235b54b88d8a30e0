//! Moves a handle to a newer version of its file, together with its changes.

use crate::error::is_transient;
use crate::handle::content::Content;
use crate::handle::file::FileHandle;
use crate::handle::options::HandleOptions;
use crate::handle::slice;
use crate::handle::version::{Version, as_stale_path};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{ETag, ErasedVersions, FileInfo, ReadLevel, SET_ID_BITS};
use std::ops::Range;

/// Bytes of each version that a comparison reads at a time.
const COMPARED_BYTES_MAX: u64 = MIB;

/// The newer versions to which a handle may move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follow {
    /// Those that edits have made of its version.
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
    /// Moves to the file's newest version. Uncommitted changes move along, unless the bytes that
    /// they replace are different there, or the handle has truncated the file.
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
        if !is_same_generation && follow == Follow::SameGeneration {
            return Ok(self.keep_version(&file));
        }
        let version = Version::new(other.etag, &self.place, &self.options, other.resolved());
        let content = Content::of(&version, file.size);
        if base.is_rewritten_as(&file) && !self.is_in_doubt {
            self.content.replace_base(content);
        } else if self.may_rebase(&content, is_same_generation).await? {
            self.content.rebase(content);
        } else {
            return Ok(self.keep_version(&file));
        }
        self.version = Some(version);
        self.info = Some(file);
        self.has_foreign_changes = true;
        Ok(Refreshed::Moved)
    }

    /// Returns whether the changes can be put onto `newest` without undoing another writer's.
    async fn may_rebase(&self, newest: &Content, is_same_generation: bool) -> Result<bool> {
        let content = &self.content;
        if !content.is_changed() {
            return Ok(true);
        }
        // The newest version may be these very changes, and an append would then land twice.
        if self.is_in_doubt || content.is_truncated() {
            return Ok(false);
        }
        if !is_same_generation {
            return Ok(content.is_only_appended());
        }
        for range in content.overwritten_ranges() {
            match are_bases_equal(content, newest, range).await {
                Ok(true) => {}
                Err(error) if is_transient(&error) || error.is(Reason::StalePath) => {
                    return Err(error.at(&self.path));
                }
                Err(error) => {
                    tracing::warn!(%error, path = %self.path, "cannot compare two versions");
                    return Ok(false);
                }
                Ok(false) => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// Compares a range of two bases, both extended with zeros. Reads only what is stored differently.
async fn are_bases_equal(one: &Content, other: &Content, mut bytes: Range<u64>) -> Result<bool> {
    while !bytes.is_empty() {
        let piece = |content: &Content| {
            content
                .base_piece(bytes.start)
                .first(bytes.end - bytes.start)
        };
        let one = piece(one);
        let other = piece(other);
        let parts = (one.first_part().await?, other.first_part().await?);
        let mut len = parts.0.len.min(parts.1.len);
        if !parts.0.stored.is_same(&parts.1.stored) {
            len = len.min(COMPARED_BYTES_MAX);
            let (one, other) = tokio::try_join!(
                slice::read(vec![one.first(len)], false),
                slice::read(vec![other.first(len)], false)
            )?;
            if one != other {
                return Ok(false);
            }
        }
        bytes.start += len;
    }
    Ok(true)
}
