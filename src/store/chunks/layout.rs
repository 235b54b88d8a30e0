//! Pure: encodes and decodes the names, headers, tombstones and footers of packs and chunk files, as
//! `docs/reference/formats.md` shows them. Decoders accept any bytes and return `None` for invalid
//! input.

use dfs_core::limits::{CHUNK_BYTES_MAX, GROUP_BYTES, MIB};
use dfs_core::types::{ChunkHash, ChunkId, Compression, FragmentId, FragmentLayout, Redundancy};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Records and the data area begin at multiples of this.
pub const ALIGN: u64 = 64;
/// Bytes of a pack's header, a record's header and a chunk file's footer.
pub const HEADER_BYTES: u64 = 64;
/// Bytes of one tombstone.
pub const TOMBSTONE_BYTES: u64 = 8;
/// Format of packs and chunk files written by this build.
pub const FORMAT: u32 = 1;
/// Bytes of one chaining value of an outboard.
pub const VALUE_BYTES: usize = 32;
/// Bytes of one entry of a frame table.
pub const FRAME_ENTRY_BYTES: usize = 4;
/// The longest fragment in a record, which is written and scrubbed as a whole. Part of the format.
pub const RECORD_FRAGMENT_BYTES_MAX: u64 = 4 * MIB;
/// Groups of a packed replica, unless they would exceed `GROUP_BYTES`. Part of the format.
const RECORD_GROUPS: u64 = 16;
/// Uncompressed data with an outboard is aligned to this for direct writes. Part of the format.
const RECORD_DATA_ALIGN: u64 = 4_096;
/// Data of at most this many bytes is not, because the padding would exceed 1.6 %.
const UNALIGNED_DATA_BYTES_MAX: u32 = 256 << 10;
/// The smallest group: one leaf of BLAKE3.
const GROUP_BYTES_MIN: u64 = 1_024;

const PACK_MAGIC: [u8; 8] = *b"\x89dfspak\n";
const RECORD_MAGIC: [u8; 8] = *b"\x89dfsrec\n";
const FOOTER_MAGIC: [u8; 8] = *b"\x89dfschk\n";
/// The tombstone unit that marks the entire pack as retired.
const RETIRED: u32 = u32::MAX;

type Header = [u8; HEADER_BYTES as usize];

/// The form of stored data. The numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Codec {
    Off = 0,
    /// Compression was requested, but saved too little, so the data is not compressed.
    Incompressible = 1,
    Zstd = 2,
    /// The same three, preceded by the hashes that follow the data in a chunk file. Only in packs.
    Outboard = 3,
    OutboardIncompressible = 4,
    OutboardZstd = 5,
}

impl Codec {
    /// Returns whether this is the codec of a record that can be read in parts.
    pub fn has_outboard(self) -> bool {
        self != self.in_file()
    }

    /// Returns the codec of a chunk file with the same data.
    pub fn in_file(self) -> Codec {
        match self {
            Codec::Off | Codec::Outboard => Codec::Off,
            Codec::Incompressible | Codec::OutboardIncompressible => Codec::Incompressible,
            Codec::Zstd | Codec::OutboardZstd => Codec::Zstd,
        }
    }

    /// Returns the codec of a record with the data and the hashes of a chunk file.
    pub fn with_outboard(self) -> Codec {
        match self {
            Codec::Off | Codec::Outboard => Codec::Outboard,
            Codec::Incompressible | Codec::OutboardIncompressible => Codec::OutboardIncompressible,
            Codec::Zstd | Codec::OutboardZstd => Codec::OutboardZstd,
        }
    }
}

/// How a fragment is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encoding {
    /// Bytes of the entire chunk, uncompressed.
    pub chunk_len: u32,
    /// Bytes of the fragment's data on disk, without headers, hashes and padding.
    pub stored_len: u32,
    pub codec: Codec,
}

impl Encoding {
    /// Returns the encoding of a replica that was written without compression.
    pub fn plain(len: u32) -> Encoding {
        Encoding {
            chunk_len: len,
            stored_len: len,
            codec: Codec::Off,
        }
    }

    /// Returns the compression that the writer requested.
    pub fn compression(self) -> Compression {
        match self.codec.in_file() {
            Codec::Off => Compression::Off,
            _ => Compression::Zstd,
        }
    }

    fn is_valid_for(self, id: FragmentId) -> bool {
        if !is_valid_fragment(id, self.chunk_len) {
            return false;
        }
        let len = fragment_len(id, self.chunk_len);
        match self.codec.in_file() {
            Codec::Zstd => self.stored_len < len,
            _ => self.stored_len == len,
        }
    }
}

/// Returns the bytes of a chunk's chaining values: one per group, or none if it has only one group.
pub fn outboard_bytes(len: u64, group_bytes: u64) -> usize {
    if len <= group_bytes {
        0
    } else {
        len.div_ceil(group_bytes) as usize * VALUE_BYTES
    }
}

/// Returns whether a chunk of `chunk_len` bytes can have this fragment.
pub fn is_valid_fragment(id: FragmentId, chunk_len: u32) -> bool {
    u64::from(chunk_len) <= CHUNK_BYTES_MAX
        && id.is_valid()
        && id.chunk.redundancy.is_valid_for(chunk_len)
}

/// Returns the uncompressed bytes of a fragment.
pub fn fragment_len(id: FragmentId, chunk_len: u32) -> u32 {
    FragmentLayout::new(id.chunk.redundancy, chunk_len).fragment_len(id.index)
}

/// Returns the bytes that follow the hash in a stored id. They are zero for three replicas.
pub fn id_suffix(id: FragmentId) -> [u8; 3] {
    let Redundancy { data, parity } = id.chunk.redundancy;
    [data, parity, id.index]
}

/// The inverse of [`id_suffix`]. Returns `None` if the id is invalid.
pub fn id_from(hash: ChunkHash, suffix: [u8; 3]) -> Option<FragmentId> {
    let [data, parity, index] = suffix;
    let redundancy = Redundancy { data, parity };
    Some(ChunkId { hash, redundancy }.fragment(index)).filter(|id| id.is_valid())
}

/// Returns the name of a chunk file. Its first two characters name the directory.
pub fn file_name(id: FragmentId) -> String {
    match id_suffix(id) {
        [0, 0, 0] => id.chunk.hash.to_string(),
        [data, parity, index] => format!("{}.{data}+{parity}.{index}", id.chunk.hash),
    }
}

/// The inverse of [`file_name`]. Accepts no other spelling.
pub fn parse_file_name(name: &str) -> Option<FragmentId> {
    let mut parts = name.split(['.', '+']);
    let hash = ChunkHash::parse(parts.next()?)?;
    let mut suffix = [0u8; 3];
    for (byte, part) in suffix.iter_mut().zip(parts) {
        *byte = part.parse().ok()?;
    }
    id_from(hash, suffix).filter(|id| file_name(*id) == name)
}

/// Header of a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackHeader {
    pub number: u64,
    /// Number of tombstone slots. The records follow them.
    pub slots: u32,
}

/// Returns the offset of the first record in a pack with `slots` tombstone slots.
pub fn data_start(slots: u32) -> u64 {
    align(HEADER_BYTES + u64::from(slots) * TOMBSTONE_BYTES)
}

impl PackHeader {
    pub fn encode(&self) -> Header {
        let mut out = [0; HEADER_BYTES as usize];
        out[..8].copy_from_slice(&PACK_MAGIC);
        out[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        out[12..16].copy_from_slice(&self.slots.to_le_bytes());
        out[16..24].copy_from_slice(&self.number.to_le_bytes());
        with_checksum(out)
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let header = verified(bytes, &PACK_MAGIC)?;
        (u32_at(header, 8) == FORMAT).then(|| PackHeader {
            slots: u32_at(header, 12),
            number: u64_at(header, 16),
        })
    }
}

/// Header of one pack record. It contains its own address, so that a pack stored as user data is
/// not mistaken for records of the enclosing pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    pub pack: u64,
    /// Offset of the header in the pack; a multiple of [`ALIGN`].
    pub offset: u64,
    pub id: FragmentId,
    pub encoding: Encoding,
}

/// Returns the footer that a chunk file would have with the data and the hashes of a record.
pub fn record_footer(id: FragmentId, mut encoding: Encoding) -> Footer {
    let share = u64::from(encoding.chunk_len).div_ceil(RECORD_GROUPS);
    let group_bytes = share.next_power_of_two();
    encoding.codec = encoding.codec.in_file();
    Footer {
        id,
        encoding,
        group_bytes: group_bytes.clamp(group_bytes_min(id), GROUP_BYTES) as u32,
    }
}

/// Returns where the data begins in a record whose header is at `offset`.
pub fn record_data_offset(offset: u64, id: FragmentId, encoding: Encoding) -> u64 {
    if !encoding.codec.has_outboard() {
        return offset + HEADER_BYTES;
    }
    let hashes_end = offset + HEADER_BYTES + record_footer(id, encoding).hashes_len() as u64;
    if encoding.codec != Codec::OutboardZstd && encoding.stored_len > UNALIGNED_DATA_BYTES_MAX {
        hashes_end.next_multiple_of(RECORD_DATA_ALIGN)
    } else {
        align(hashes_end)
    }
}

/// Returns the end of a record whose header is at `offset`, including its padding.
pub fn record_end(offset: u64, id: FragmentId, encoding: Encoding) -> u64 {
    record_data_offset(offset, id, encoding) + align(encoding.stored_len.into())
}

impl RecordHeader {
    /// Returns where the record's data is in its pack.
    pub fn data_range(&self) -> Range<u64> {
        let start = record_data_offset(self.offset, self.id, self.encoding);
        start..start + u64::from(self.encoding.stored_len)
    }

    /// Returns the offset of the next record.
    pub fn end(&self) -> u64 {
        record_end(self.offset, self.id, self.encoding)
    }

    pub fn encode(&self) -> Header {
        let mut out = [0; HEADER_BYTES as usize];
        out[..8].copy_from_slice(&RECORD_MAGIC);
        out[8..12].copy_from_slice(&self.encoding.stored_len.to_le_bytes());
        out[12..16].copy_from_slice(&unit(self.offset).to_le_bytes());
        out[16..24].copy_from_slice(&self.pack.to_le_bytes());
        if self.encoding.chunk_len != self.encoding.stored_len {
            out[20..24].copy_from_slice(&self.encoding.chunk_len.to_le_bytes());
        }
        encode_id_and_codec(&mut out, self.id, self.encoding.codec);
        with_checksum(out)
    }

    /// Returns `None` if the header is invalid or was written for another address.
    pub fn decode(bytes: &[u8], pack: u64, offset: u64) -> Option<Self> {
        let header = verified(bytes, &RECORD_MAGIC)?;
        let (id, codec) = decode_id_and_codec(header)?;
        let stored_len = u32_at(header, 8);
        let mut chunk_len = stored_len;
        let mut pack_matches = u64_at(header, 16) == pack;
        let is_coded = id.chunk.redundancy.is_erasure_coded();
        if is_coded || codec.in_file() == Codec::Zstd {
            // The chunk's length takes the place of the upper half of the pack's number.
            chunk_len = u32_at(header, 20);
            pack_matches = u32_at(header, 16) == pack as u32;
        }
        let encoding = Encoding {
            chunk_len,
            stored_len,
            codec,
        };
        let is_valid = pack_matches
            && u64::from(u32_at(header, 12)) * ALIGN == offset
            && (!is_coded || codec.has_outboard())
            && encoding.is_valid_for(id)
            && u64::from(fragment_len(id, chunk_len)) <= RECORD_FRAGMENT_BYTES_MAX;
        is_valid.then_some(RecordHeader {
            pack,
            offset,
            id,
            encoding,
        })
    }
}

/// The content of a tombstone slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tombstone {
    Free,
    /// The record at this offset is dead.
    Record(u64),
    /// All records are dead or were copied to later packs, so the file may be removed.
    Retired,
    /// Torn or corrupt: the slot is used but carries no information.
    Corrupt,
}

impl Tombstone {
    /// Encodes a slot. `Free` and `Tombstone::Corrupt` are never written; they encode as a free
    /// slot.
    pub fn encode(self, pack: u64) -> [u8; TOMBSTONE_BYTES as usize] {
        let unit = match self {
            Tombstone::Record(offset) => unit(offset),
            Tombstone::Retired => RETIRED,
            Tombstone::Free | Tombstone::Corrupt => return [0; TOMBSTONE_BYTES as usize],
        };
        let mut out = [0; TOMBSTONE_BYTES as usize];
        out[..4].copy_from_slice(&unit.to_le_bytes());
        out[4..].copy_from_slice(&tombstone_crc(pack, unit).to_le_bytes());
        out
    }

    pub fn decode(slot: &[u8], pack: u64) -> Self {
        if slot.len() != TOMBSTONE_BYTES as usize {
            return Tombstone::Corrupt;
        }
        let unit = u32_at(slot, 0);
        let crc = u32_at(slot, 4);
        if unit == 0 && crc == 0 {
            Tombstone::Free
        } else if crc != tombstone_crc(pack, unit) {
            Tombstone::Corrupt
        } else if unit == RETIRED {
            Tombstone::Retired
        } else {
            Tombstone::Record(u64::from(unit) * ALIGN)
        }
    }
}

/// The last bytes of a chunk file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Footer {
    pub id: FragmentId,
    pub encoding: Encoding,
    /// Bytes of an outboard group.
    pub group_bytes: u32,
}

impl Footer {
    pub fn chunk_len(&self) -> u64 {
        self.encoding.chunk_len.into()
    }

    /// Returns the uncompressed bytes of the fragment.
    pub fn fragment_len(&self) -> u64 {
        fragment_len(self.id, self.encoding.chunk_len).into()
    }

    /// Returns the offset of the fragment in its chunk, or `None` for parity.
    pub fn data_start(&self) -> Option<u64> {
        let layout = FragmentLayout::new(self.id.chunk.redundancy, self.encoding.chunk_len);
        Some(layout.data_range(self.id.index)?.start.into())
    }

    /// Returns whether the id, the lengths and the group size are in range and consistent.
    pub fn is_valid(&self) -> bool {
        self.group_bytes.is_power_of_two()
            && (group_bytes_min(self.id)..=GROUP_BYTES).contains(&u64::from(self.group_bytes))
            && !self.encoding.codec.has_outboard()
            && self.encoding.is_valid_for(self.id)
    }

    /// Returns the bytes of the frame table; 0 unless the data is compressed.
    pub fn frame_table_len(&self) -> usize {
        if self.encoding.codec != Codec::Zstd {
            return 0;
        }
        self.fragment_len().div_ceil(self.group_bytes.into()) as usize * FRAME_ENTRY_BYTES
    }

    /// Returns the bytes of the "hashes": the frame table, the chunk's outboard, and for parity its
    /// checksum, its hash and its own outboard.
    pub fn hashes_len(&self) -> usize {
        let group_bytes = u64::from(self.group_bytes);
        let own = 2 * size_of::<ChunkHash>() + outboard_bytes(self.fragment_len(), group_bytes);
        let parity = if self.id.is_parity() { own } else { 0 };
        self.frame_table_len() + outboard_bytes(self.chunk_len(), group_bytes) + parity
    }

    pub fn encode(&self) -> Header {
        let mut out = [0; HEADER_BYTES as usize];
        out[..8].copy_from_slice(&FOOTER_MAGIC);
        out[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        out[12..16].copy_from_slice(&self.group_bytes.to_le_bytes());
        out[16..20].copy_from_slice(&self.encoding.chunk_len.to_le_bytes());
        if self.encoding.codec == Codec::Zstd {
            out[20..24].copy_from_slice(&self.encoding.stored_len.to_le_bytes());
        }
        encode_id_and_codec(&mut out, self.id, self.encoding.codec);
        with_checksum(out)
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let header = verified(bytes, &FOOTER_MAGIC)?;
        let (id, codec) = decode_id_and_codec(header)?;
        let chunk_len = u32_at(header, 16);
        let stored_len = match (codec, u32_at(header, 20)) {
            (Codec::Zstd, stored_len) => stored_len,
            (_, 0) => fragment_len(id, chunk_len),
            _ => return None,
        };
        let footer = Footer {
            id,
            encoding: Encoding {
                chunk_len,
                stored_len,
                codec,
            },
            group_bytes: u32_at(header, 12),
        };
        (u32_at(header, 8) == FORMAT && footer.is_valid()).then_some(footer)
    }
}

/// Rounds up to [`ALIGN`].
pub fn align(bytes: u64) -> u64 {
    bytes.div_ceil(ALIGN).saturating_mul(ALIGN)
}

/// Nodes exchange the outboards of erasure-coded chunks, so their group size is fixed.
fn group_bytes_min(id: FragmentId) -> u64 {
    if id.chunk.redundancy.is_erasure_coded() {
        GROUP_BYTES
    } else {
        GROUP_BYTES_MIN
    }
}

fn unit(offset: u64) -> u32 {
    u32::try_from(offset / ALIGN).expect("packs are bounded far below 2^32 units")
}

fn tombstone_crc(pack: u64, unit: u32) -> u32 {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&pack.to_le_bytes());
    bytes[8..].copy_from_slice(&unit.to_le_bytes());
    crc32c::crc32c(&bytes)
}

fn with_checksum(mut header: Header) -> Header {
    let crc = crc32c::crc32c(&header[..60]);
    header[60..].copy_from_slice(&crc.to_le_bytes());
    header
}

fn verified<'a>(bytes: &'a [u8], magic: &[u8; 8]) -> Option<&'a [u8]> {
    let header = bytes.get(..HEADER_BYTES as usize)?;
    let fits = header.starts_with(magic) && u32_at(header, 60) == crc32c::crc32c(&header[..60]);
    fits.then_some(header)
}

/// Writes the fields that record headers and footers share.
fn encode_id_and_codec(header: &mut Header, id: FragmentId, codec: Codec) {
    header[24..56].copy_from_slice(&id.chunk.hash.0);
    header[56..59].copy_from_slice(&id_suffix(id));
    header[59] = codec as u8;
}

fn decode_id_and_codec(header: &[u8]) -> Option<(FragmentId, Codec)> {
    let id = id_from(hash_at(header, 24), [header[56], header[57], header[58]])?;
    let in_file = [Codec::Off, Codec::Incompressible, Codec::Zstd].into_iter();
    let mut codecs = in_file.flat_map(|codec| [codec, codec.with_outboard()]);
    Some((id, codecs.find(|codec| *codec as u8 == header[59])?))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn hash_at(bytes: &[u8], at: usize) -> ChunkHash {
    ChunkHash(bytes[at..at + 32].try_into().expect("32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const RECORD: RecordHeader = RecordHeader {
        pack: 3,
        offset: 4_096,
        id: FragmentId {
            chunk: ChunkId {
                hash: ChunkHash([7; 32]),
                redundancy: Redundancy::DEFAULT,
            },
            index: 0,
        },
        encoding: Encoding {
            chunk_len: 100,
            stored_len: 30,
            codec: Codec::Zstd,
        },
    };

    #[test]
    fn every_flipped_bit_is_detected() {
        let footer = Footer {
            id: RECORD.id,
            encoding: RECORD.encoding,
            group_bytes: 65_536,
        };
        let pack = PackHeader {
            number: 3,
            slots: 16,
        };
        assert_eq!(Footer::decode(&footer.encode()), Some(footer));
        assert_eq!(PackHeader::decode(&pack.encode()), Some(pack));
        assert_eq!(
            RecordHeader::decode(&RECORD.encode(), 3, 4_096),
            Some(RECORD)
        );
        let flip = |mut bytes: Header, bit: usize| {
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        };
        for bit in 0..HEADER_BYTES as usize * 8 {
            assert_eq!(Footer::decode(&flip(footer.encode(), bit)), None);
            assert_eq!(PackHeader::decode(&flip(pack.encode(), bit)), None);
            assert_eq!(
                RecordHeader::decode(&flip(RECORD.encode(), bit), 3, 4_096),
                None
            );
        }
    }

    #[test]
    fn a_fragment_has_exactly_one_file_name() {
        let hash = RECORD.id.chunk.hash;
        for (suffix, bytes) in [
            ("", [0, 0, 0]),
            (".1+0.0", [1, 0, 0]),
            (".14+2.15", [14, 2, 15]),
        ] {
            let id = id_from(hash, bytes).unwrap();
            assert_eq!(parse_file_name(&format!("{hash}{suffix}")), Some(id));
        }
        for suffix in [
            ".", ".0+0.0", ".1+2.0", ".2+1", ".2+1.3", ".2.1.0", ".02+1.0",
        ] {
            assert_eq!(parse_file_name(&format!("{hash}{suffix}")), None);
        }
    }

    #[test]
    fn an_invalid_length_redundancy_index_or_codec_is_rejected() {
        let footer = Footer {
            id: RECORD.id,
            encoding: RECORD.encoding,
            group_bytes: 65_536,
        };
        for at in [23, 56, 57, 58, 59] {
            let encoded = |mut header: Header| {
                header[at] = 9;
                with_checksum(header)
            };
            assert_eq!(Footer::decode(&encoded(footer.encode())), None);
            assert_eq!(
                RecordHeader::decode(&encoded(RECORD.encode()), 3, 4_096),
                None
            );
        }
    }

    #[test]
    fn record_header_for_another_address_is_rejected() {
        assert_eq!(RecordHeader::decode(&RECORD.encode(), 4, 4_096), None);
        assert_eq!(RecordHeader::decode(&RECORD.encode(), 3, 4_160), None);
    }

    #[test]
    fn tombstones_round_trip_and_are_bound_to_their_pack() {
        for tombstone in [Tombstone::Record(128), Tombstone::Retired] {
            let bytes = tombstone.encode(5);
            assert_eq!(Tombstone::decode(&bytes, 5), tombstone);
            assert_eq!(Tombstone::decode(&bytes, 6), Tombstone::Corrupt);
        }
        assert_eq!(Tombstone::decode(&[0; 8], 5), Tombstone::Free);
    }

    proptest! {
        #[test]
        fn decoders_do_not_panic_on_arbitrary_bytes(bytes: Vec<u8>) {
            let _ = Footer::decode(&bytes);
            let _ = PackHeader::decode(&bytes);
            let _ = RecordHeader::decode(&bytes, 0, 0);
            let _ = Tombstone::decode(&bytes, 0);
        }
    }
}
