//! Decides whether a file of the cluster is a copy of a restored one. The hash of a file with several
//! chunks is only its writer's claim, and a restore must also undo the work of a hostile writer. So this
//! compares the hashes of chunks, and reads what was cut differently.

use crate::api::error::is_transient;
use crate::client::Client;
use crate::download::reader::Reader;
use crate::transfer::restore::{RestoreContent, RestoreEntry, RestoreFile, RestorePart};
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, Content, DfsPath, Extent, FileInfo, Kind, ReadLevel};
use dfs_proto::LocatedExtent;
use futures::future::BoxFuture;
use std::ops::Range;
use std::sync::Arc;

/// Returns whether `existing`, which is at `path`, has the entry's modification time and content.
/// A file that cannot be read is no copy.
///
/// # Errors
/// Only transient ones.
pub(super) fn is_copy<'a>(
    client: &'a Client,
    path: &'a DfsPath,
    existing: Option<&'a FileInfo>,
    entry: &'a RestoreEntry,
) -> BoxFuture<'a, Result<bool>> {
    Box::pin(async move {
        let Some(file) = existing.filter(|it| it.attrs.mtime == entry.mtime) else {
            return Ok(false);
        };
        match (&entry.content, &file.content) {
            (RestoreContent::Special(wanted), Content::Special(found)) => Ok(wanted == found),
            (RestoreContent::File(wanted), _)
                if file.kind() == Kind::File && file.size == wanted.size =>
            {
                if let Some((wanted, found)) = wanted.hash().zip(file.hash())
                    && file.content.pages().is_none()
                {
                    return Ok(wanted == found);
                }
                // Boxed to keep this future small: most files do not exist.
                match Box::pin(has_content(client, path, file, wanted)).await {
                    Err(error) if !is_transient(&error) => Ok(false),
                    compared => compared,
                }
            }
            _ => Ok(false),
        }
    })
}

async fn has_content(
    client: &Client,
    path: &DfsPath,
    file: &FileInfo,
    wanted: &RestoreFile,
) -> Result<bool> {
    let version = client
        .files()
        .open_version(path, None, ReadLevel::Linearizable)
        .await?;
    if version.file.etag() != file.etag() {
        return Ok(false);
    }
    let reader = Arc::new(Reader::open(Arc::new(version))?);
    for part in &wanted.parts {
        if !has_part(&reader, part).await? {
            return Ok(false);
        }
    }
    for hole in wanted.holes() {
        if !has_zeros(&reader, hole).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn has_part(reader: &Arc<Reader>, part: &RestorePart) -> Result<bool> {
    let found = reader.version.extent_at(part.span.start).await?;
    if let Extent::Chunk(range) = found.stored()
        && range.is_entire()
        && found.bytes == part.span
    {
        return Ok(range.chunk.hash == part.hash);
    }
    let pieces = reader.read(part.span.clone()).await?;
    let hash = move || ChunkHash::of(&pieces.concat());
    Ok(reader.version.client.env().run_blocking(hash).await == part.hash)
}

async fn has_zeros(reader: &Arc<Reader>, mut range: Range<u64>) -> Result<bool> {
    while !range.is_empty() {
        let found = reader.version.extent_at(range.start).await?;
        let end = found.bytes.end.min(range.end);
        if !matches!(found.extent, LocatedExtent::Hole(_)) {
            let pieces = reader.read(range.start..end).await?;
            if pieces.iter().flatten().any(|byte| *byte != 0) {
                return Ok(false);
            }
        }
        range.start = end;
    }
    Ok(true)
}
