//! Pure: the content of a new version, before it is stored.

use crate::schema::reject::{StepResult, reject};
use crate::state::content::draft::{self, ContentWriter, Draft, Packing};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::Reason;
use dfs_core::types::{ChunkHash, Content, FileInfo, Kind, Special};

/// The content that a write asks for, before it is stored.
pub(crate) enum NewContent {
    Regular {
        draft: Draft,
        packing: Packing,
        hash: Option<ChunkHash>,
        /// See [`NewVersion::shared_bytes`](crate::versioning::supersede::NewVersion::shared_bytes).
        shared_bytes: u64,
    },
    Special(Special),
}

impl NewContent {
    /// Stores the content, and returns it after its size and its hash.
    pub fn store(
        self,
        batch: &mut WriteBatch<'_>,
        records: ContentWriter,
    ) -> StepResult<(u64, Option<ChunkHash>, Content)> {
        Ok(match self {
            NewContent::Regular {
                draft,
                packing,
                hash,
                ..
            } => {
                let size = draft.size();
                let content = records.store_content(batch, draft, packing)?;
                let has_holes = content.pages().is_some_and(|pages| pages.hole_bytes() > 0);
                let hash = hash.filter(|_| size > 0 && !has_holes);
                (size, hash, content)
            }
            NewContent::Special(special) => {
                let size = match &special {
                    Special::Symlink(target) => target.len() as u64,
                    _ => 0,
                };
                (size, None, Content::Special(special))
            }
        })
    }
}

/// Returns a content that replaces all of a file. Verifies its hash if that is possible here.
pub(crate) fn whole_content(
    batch: &mut WriteBatch<'_>,
    draft: Draft,
    hash: Option<ChunkHash>,
) -> StepResult<NewContent> {
    if let Some(claimed) = hash
        && draft.hash(batch)?.is_some_and(|actual| actual != claimed)
    {
        return reject(Reason::HashMismatch);
    }
    Ok(NewContent::Regular {
        draft,
        packing: Packing::Full,
        hash,
        shared_bytes: 0,
    })
}

/// Returns whether a file has this content already: by hash if both have one, or else by extents.
pub(crate) fn is_equal(
    batch: &mut WriteBatch<'_>,
    current: &FileInfo,
    new: &NewContent,
) -> StepResult<bool> {
    match new {
        NewContent::Special(special) => {
            Ok(matches!(&current.content, Content::Special(same) if same == special))
        }
        NewContent::Regular { draft, hash, .. } => {
            if current.kind() != Kind::File || current.size != draft.size() {
                return Ok(false);
            }
            match hash.zip(current.hash()) {
                Some((new, current)) => Ok(new == current),
                None => draft::of_file(batch, current)?.equals(batch, draft),
            }
        }
    }
}
