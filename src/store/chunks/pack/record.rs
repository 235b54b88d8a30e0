//! Converts between a small chunk and the data of its pack record. A compressed record is one zstd
//! frame, because every read of a record without an outboard verifies the entire chunk anyway.

use crate::chunks::compression::{compress, decompress, first_group_shrinks, looks_random};
use crate::chunks::hash::{hash_of, run_hashing, run_zstd};
use crate::chunks::large::outboard::OutboardBuilder;
use crate::chunks::layout::{ALIGN, Codec, Encoding, RecordHeader, record_data_offset};
use bytes::Bytes;
use dfs_core::types::{ChunkHash, Compression};
use dfs_env::{Env, WRITE_ALIGN};

/// Zeros between a record's data and the next record.
static PADDING: [u8; ALIGN as usize] = [0; ALIGN as usize];

/// Returns the hash of a chunk and the outboard of its record, in one pass. The outboard is empty
/// unless the codec has one.
async fn hash(env: &Env, chunk: Bytes, encoding: Encoding) -> (ChunkHash, Bytes) {
    if encoding.codec != Codec::Outboard {
        return (hash_of(env, chunk).await, Bytes::new());
    }
    let len = chunk.len();
    let work = move || {
        let mut builder = OutboardBuilder::new(encoding.record_group_bytes());
        builder.update(&chunk);
        let (hash, outboard) = builder.finish();
        (hash, Bytes::from(outboard.bytes()))
    };
    run_hashing(env, len, work).await
}

/// Returns the slices as one buffer. A single slice is not copied.
pub(crate) fn join(slices: &[Bytes]) -> Bytes {
    match slices {
        [only] => only.clone(),
        _ => slices.concat().into(),
    }
}

/// Returns the data of a chunk's record, and its encoding. `encoding` is that without compression.
pub(crate) async fn encode(
    env: &Env,
    slices: &[Bytes],
    mut encoding: Encoding,
    compression: Compression,
) -> (Vec<Bytes>, Encoding) {
    if compression == Compression::Off {
        return (slices.to_vec(), encoding);
    }
    encoding.codec = Codec::Incompressible;
    let chunk = join(slices);
    if looks_random(&chunk) && !first_group_shrinks(&chunk) {
        return (slices.to_vec(), encoding);
    }
    let Some(frame) = run_zstd(env, chunk.len(), move || compress(&chunk)).await else {
        return (slices.to_vec(), encoding);
    };
    encoding.codec = Codec::Zstd;
    encoding.stored_len = frame.len() as u32;
    (vec![frame], encoding)
}

/// Returns the chunk in the data of a record, and the outboard that the record must have; `None` if
/// the chunk does not match `expected`.
pub(crate) async fn decode(
    env: &Env,
    data: Bytes,
    encoding: Encoding,
    expected: ChunkHash,
) -> Option<(Bytes, Bytes)> {
    if encoding.codec != Codec::Zstd {
        let (found, outboard) = hash(env, data.clone(), encoding).await;
        return (found == expected).then_some((data, outboard));
    }
    let len = encoding.chunk_len as usize;
    let work = move || {
        let mut chunk = vec![0; len];
        let is_intact = decompress(&data, &mut chunk) && ChunkHash::of(&chunk) == expected;
        is_intact.then(|| (Bytes::from(chunk), Bytes::new()))
    };
    run_zstd(env, len, work).await
}

/// Returns the bytes of a record, without copying its data. With an outboard, the parts are aligned
/// for a direct write as far as the data and the record's offset allow.
pub(crate) fn parts(header: &RecordHeader, outboard: &[u8], data: &[Bytes]) -> Vec<Bytes> {
    let encoded = header.encode();
    let len = header.encoding.stored_len as usize;
    let padding = len.next_multiple_of(PADDING.len()) - len;
    let padding = Bytes::from_static(&PADDING[..padding]);
    if header.encoding.codec != Codec::Outboard {
        return [&[Bytes::copy_from_slice(&encoded)], data, &[padding]].concat();
    }
    let head_len = (record_data_offset(header.offset, header.encoding) - header.offset) as usize;
    let mut buffer = vec![0u8; head_len + WRITE_ALIGN];
    let start = buffer.as_ptr().align_offset(WRITE_ALIGN);
    buffer[start..][..encoded.len()].copy_from_slice(&encoded);
    buffer[start + encoded.len()..][..outboard.len()].copy_from_slice(outboard);
    let head = Bytes::from(buffer).slice(start..start + head_len);
    let mut parts = [&[head], data].concat();
    let last = parts.last_mut().expect("there is a head");
    let unaligned = last.split_off(last.len() - last.len() % WRITE_ALIGN);
    parts.extend([unaligned, padding]);
    parts
}
