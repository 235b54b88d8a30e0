//! A snapshot of a range of a handle's content.

use crate::download::cache::Purpose;
use crate::handle::pieces::Piece;
use crate::handle::source::ContentSource;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::DfsPath;
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;

/// Pieces of one read that are fetched concurrently.
const CONCURRENT_PIECES_MAX: usize = 16;

/// The bytes that a range of a [`FileHandle`](crate::FileHandle) had when the slice was taken. It
/// refers to them instead of holding a copy, and stays valid whatever happens to the handle.
pub struct FileSlice {
    pub(super) pieces: Vec<Piece<ContentSource>>,
    /// For errors. While a slice shares it, the handle changes no buffer in place.
    pub(super) path: Arc<DfsPath>,
}

impl FileSlice {
    /// Returns the number of bytes.
    pub fn len(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.len).sum()
    }

    /// Returns whether it has no bytes.
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Returns all its bytes. Fails like [`FileHandle::read_at`](crate::FileHandle::read_at).
    pub async fn read(&self) -> Result<Bytes> {
        self.read_parts().await.map(join)
    }

    /// Like [`read`](Self::read), but returns consecutive parts, which saves a copy.
    pub async fn read_parts(&self) -> Result<Vec<Bytes>> {
        let read = read_parts(self.pieces.clone(), Purpose::Read).await;
        read.map_err(|error| error.at(&self.path))
    }
}

impl std::fmt::Debug for FileSlice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileSlice")
            .field("path", &self.path)
            .field("len", &self.len())
            .finish()
    }
}

/// Returns the bytes of consecutive pieces, without reading ahead.
pub(super) async fn read(pieces: Vec<Piece<ContentSource>>) -> Result<Bytes> {
    read_parts(pieces, Purpose::Edit).await.map(join)
}

async fn read_parts(mut pieces: Vec<Piece<ContentSource>>, purpose: Purpose) -> Result<Vec<Bytes>> {
    if pieces.len() == 1 {
        return pieces.remove(0).read(purpose).await;
    }
    let reads = stream::iter(pieces).map(move |piece| piece.read(purpose));
    let reads = reads.buffered(CONCURRENT_PIECES_MAX).boxed();
    reads.try_concat().await
}

fn join(mut parts: Vec<Bytes>) -> Bytes {
    match parts.len() {
        1 => parts.remove(0),
        _ => parts.concat().into(),
    }
}
