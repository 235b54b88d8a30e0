//! Converts between a small chunk and the data of its pack record. A compressed record is one zstd
//! frame, because every read verifies the entire chunk anyway.

use crate::chunks::compression::{compress, decompress, first_group_shrinks, looks_random};
use crate::chunks::hash::{hash_of, run_zstd};
use crate::chunks::layout::{Codec, Encoding};
use bytes::Bytes;
use dfs_core::types::{ChunkHash, Compression};
use dfs_env::Env;

/// Returns the data of a chunk's record, and its encoding.
pub(crate) async fn encode(env: &Env, chunk: Bytes, compression: Compression) -> (Bytes, Encoding) {
    let mut encoding = Encoding::plain(chunk.len() as u32);
    if compression == Compression::Off {
        return (chunk, encoding);
    }
    encoding.codec = Codec::Incompressible;
    if looks_random(&chunk) && !first_group_shrinks(&chunk) {
        return (chunk, encoding);
    }
    let plain = chunk.clone();
    let Some(frame) = run_zstd(env, chunk.len(), move || compress(&plain)).await else {
        return (chunk, encoding);
    };
    encoding.codec = Codec::Zstd;
    encoding.stored_len = frame.len() as u32;
    (frame, encoding)
}

/// Returns the chunk in the data of a record, or `None` if it does not match `hash`.
pub(crate) async fn decode(
    env: &Env,
    data: Bytes,
    encoding: Encoding,
    hash: ChunkHash,
) -> Option<Bytes> {
    if encoding.codec != Codec::Zstd {
        return (hash_of(env, data.clone()).await == hash).then_some(data);
    }
    let len = encoding.chunk_len as usize;
    let work = move || {
        let mut chunk = vec![0; len];
        let is_intact = decompress(&data, &mut chunk) && ChunkHash::of(&chunk) == hash;
        is_intact.then(|| Bytes::from(chunk))
    };
    run_zstd(env, len, work).await
}
