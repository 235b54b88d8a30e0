//! Pure: ids, hashes and byte strings, and their forms in JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dfs_core::types::ChunkHash;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// Bytes of a fixed length, written as lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hex<const N: usize>(pub [u8; N]);

/// The random name of a file of a repository. A manifest's is the id of its backup.
pub type ObjectId = Hex<16>;

/// The BLAKE3 hash of a blob's plain bytes. A blob that holds an entire chunk has the chunk's hash.
pub type BlobHash = Hex<32>;

impl<const N: usize> Hex<N> {
    /// Parses exactly the form that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() != 2 * N || text.bytes().any(|digit| digit.is_ascii_uppercase()) {
            return None;
        }
        let mut bytes = [0; N];
        hex_simd::decode(text.as_bytes(), hex_simd::Out::from_slice(&mut bytes[..])).ok()?;
        Some(Hex(bytes))
    }
}

impl<const N: usize> fmt::Display for Hex<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&hex_simd::encode_to_string(
            self.0,
            hex_simd::AsciiCase::Lower,
        ))
    }
}

impl<const N: usize> fmt::Debug for Hex<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<const N: usize> Serialize for Hex<N> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de, const N: usize> Deserialize<'de> for Hex<N> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = <&str>::deserialize(from)?;
        Hex::parse(text).ok_or_else(|| D::Error::custom("invalid hexadecimal value"))
    }
}

impl From<ChunkHash> for BlobHash {
    fn from(hash: ChunkHash) -> BlobHash {
        Hex(hash.0)
    }
}

impl From<BlobHash> for ChunkHash {
    fn from(hash: BlobHash) -> ChunkHash {
        ChunkHash(hash.0)
    }
}

/// Bytes of any length, written in base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base64(pub Bytes);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(from)?);
        Ok(Base64(bytes.map_err(D::Error::custom)?.into()))
    }
}

/// A reference to a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BlobRef {
    pub hash: BlobHash,
    /// Its plain bytes. A reader never decompresses more than these.
    pub len: u32,
}

impl BlobRef {
    /// Hashes the bytes of a blob, which are at most `CHUNK_BYTES_MAX`.
    pub fn of(bytes: &[u8]) -> BlobRef {
        BlobRef {
            hash: ChunkHash::of(bytes).into(),
            len: bytes.len() as u32,
        }
    }
}
