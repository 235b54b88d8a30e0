//! Converts between a fragment and its pack record. [`decode`] verifies a record of any kind from its
//! bytes, however they were read.
//!
//! A record with an outboard has the hashes and the data of a chunk file. Any other is always read as
//! a whole, so it is compressed as one zstd frame.

use crate::chunks::compression::{compress, decompress, first_group_shrinks, looks_random};
use crate::chunks::hash::{run_hashing, run_zstd};
use crate::chunks::large::file::decode_hashes;
use crate::chunks::large::outboard::OutboardBuilder;
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::layout::{
    ALIGN, Codec, Encoding, HEADER_BYTES, RecordHeader, fragment_len, record_footer,
};
use bytes::Bytes;
use dfs_core::types::ChunkHash;
use dfs_env::{Env, WRITE_ALIGN};

/// Zeros between a record's data and the next record.
static PADDING: [u8; ALIGN as usize] = [0; ALIGN as usize];

const TRUNCATED: &str = "the pack ends within the record";
const MISMATCH: &str = "the data does not match its hash";

/// The content of a record whose data is intact.
pub(crate) struct VerifiedRecord {
    /// The data as it is stored.
    pub stored: Bytes,
    /// The hashes that the record must have; empty unless it has an outboard.
    pub hashes: Bytes,
    /// The uncompressed data.
    pub fragment: Bytes,
    /// `None` for a replica.
    pub trailer: Option<FragmentTrailer>,
    /// The stored outboard of a replica is corrupt, and `hashes` were computed from its data.
    pub outboard_corrupt: bool,
}

/// Verifies and decompresses the record that `header` describes. `bytes` are those of its pack from
/// `header.offset` on, and may extend past the record. The result shares their memory.
///
/// # Errors
/// Why the record is corrupt.
pub(crate) async fn decode(
    env: &Env,
    header: RecordHeader,
    bytes: Bytes,
) -> Result<VerifiedRecord, &'static str> {
    let len = fragment_len(header.id, header.encoding.chunk_len) as usize;
    let work = move || decode_now(&header, &bytes);
    if header.encoding.codec.in_file() == Codec::Zstd {
        run_zstd(env, len, work).await
    } else {
        run_hashing(env, len, work).await
    }
}

/// Checks that `bytes` start with this header, and returns the unverified hashes that follow it.
pub(crate) fn hashes_in(header: &RecordHeader, bytes: &Bytes) -> Result<Bytes, &'static str> {
    let found = RecordHeader::decode(bytes, header.pack, header.offset);
    if found.ok_or("the record's header is corrupt")? != *header {
        return Err("another record is at this offset");
    }
    let mut len = 0;
    if header.encoding.codec.has_outboard() {
        len = record_footer(header.id, header.encoding).hashes_len();
    }
    let hashes = bytes[HEADER_BYTES as usize..].get(..len);
    Ok(bytes.slice_ref(hashes.ok_or(TRUNCATED)?))
}

fn decode_now(header: &RecordHeader, bytes: &Bytes) -> Result<VerifiedRecord, &'static str> {
    let hashes = hashes_in(header, bytes)?;
    let data = header.data_range();
    let data = (data.start - header.offset) as usize..(data.end - header.offset) as usize;
    let stored = bytes.slice_ref(bytes.get(data).ok_or(TRUNCATED)?);
    let mut record = VerifiedRecord {
        fragment: stored.clone(),
        stored,
        hashes,
        trailer: None,
        outboard_corrupt: false,
    };
    if header.encoding.codec.has_outboard() {
        return verify_groups(header, record);
    }
    if header.encoding.codec == Codec::Zstd {
        let mut chunk = vec![0; header.encoding.chunk_len as usize];
        if !decompress(&record.stored, &mut chunk) {
            return Err(MISMATCH);
        }
        record.fragment = chunk.into();
    }
    let is_intact = ChunkHash::of(&record.fragment) == header.id.chunk.hash;
    is_intact.then_some(record).ok_or(MISMATCH)
}

/// Completes a record with an outboard, of which only the stored parts are set.
fn verify_groups(
    header: &RecordHeader,
    mut record: VerifiedRecord,
) -> Result<VerifiedRecord, &'static str> {
    let footer = record_footer(header.id, header.encoding);
    let (frames, verifier) =
        decode_hashes(&footer, &record.hashes).ok_or("its frame table is corrupt")?;
    if let Some(frames) = frames {
        let plain = frames.decompress(record.stored.clone());
        record.fragment = plain.map_err(|_| "a compressed frame is corrupt")?;
    }
    if let Some(verifier) = verifier {
        verifier.check(0, &record.fragment).map_err(|_| MISMATCH)?;
        record.trailer = verifier.trailer();
        return Ok(record);
    }
    if header.id.chunk.redundancy.is_erasure_coded() {
        return Err("its outboard is corrupt");
    }
    let mut builder = OutboardBuilder::new(footer.group_bytes.into());
    builder.update(&record.fragment);
    let (found, outboard) = builder.finish();
    if found != header.id.chunk.hash {
        return Err(MISMATCH);
    }
    let table = &record.hashes[..footer.frame_table_len()];
    record.hashes = [table, &outboard.bytes()].concat().into();
    record.outboard_corrupt = true;
    Ok(record)
}

/// Returns the slices as one buffer. A single slice is not copied.
pub(crate) fn join(slices: &[Bytes]) -> Bytes {
    match slices {
        [only] => only.clone(),
        _ => slices.concat().into(),
    }
}

/// Compresses a chunk for a record without an outboard. Returns the data and its encoding.
pub(crate) async fn compress_whole(env: &Env, slices: &[Bytes]) -> (Vec<Bytes>, Encoding) {
    let chunk = join(slices);
    let mut encoding = Encoding::plain(chunk.len() as u32);
    encoding.codec = Codec::Incompressible;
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

/// Returns the bytes of a record, without copying its data. With an outboard, the parts are aligned
/// for a direct write as far as the data and the record's offset allow.
pub(crate) fn parts(header: &RecordHeader, hashes: &[u8], data: &[Bytes]) -> Vec<Bytes> {
    let encoded = header.encode();
    let len = header.encoding.stored_len as usize;
    let padding = len.next_multiple_of(PADDING.len()) - len;
    let padding = Bytes::from_static(&PADDING[..padding]);
    if !header.encoding.codec.has_outboard() {
        return [&[Bytes::copy_from_slice(&encoded)], data, &[padding]].concat();
    }
    let head_len = (header.data_range().start - header.offset) as usize;
    let mut buffer = vec![0u8; head_len + WRITE_ALIGN];
    let start = buffer.as_ptr().align_offset(WRITE_ALIGN);
    buffer[start..][..encoded.len()].copy_from_slice(&encoded);
    buffer[start + encoded.len()..][..hashes.len()].copy_from_slice(hashes);
    let head = Bytes::from(buffer).slice(start..start + head_len);
    let mut parts = [&[head], data].concat();
    let last = parts.last_mut().expect("there is a head");
    let unaligned = last.split_off(last.len() - last.len() % WRITE_ALIGN);
    parts.extend([unaligned, padding]);
    parts
}
