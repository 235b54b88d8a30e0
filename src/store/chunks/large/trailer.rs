//! Pure: what follows the bytes of an erasure-coded fragment, on the wire and on disk, and
//! verifies them. It comes last because the encoder knows it only at the end of the chunk.

use crate::chunks::large::outboard::Outboard;
use crate::chunks::layout::{id_suffix, outboard_bytes};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{ChunkHash, FragmentId};
use std::sync::Arc;

const CHECKSUM_CONTEXT: &str = "dfs 1 parity fragment";

/// Binds the bytes of a parity fragment to its id and its chunk's length. The chunk's hash cannot
/// verify parity, so this keeps one fragment from passing for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParityChecksum([u8; 32]);

/// The trailer of one fragment. Replicas have none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FragmentTrailer {
    /// The outboard of the entire chunk, with groups of `GROUP_BYTES`.
    pub outboard: Arc<Outboard>,
    /// `None` for data, and for parity that is stored on the node that computed it.
    pub parity_checksum: Option<ParityChecksum>,
}

impl FragmentTrailer {
    /// Returns the trailer of a data fragment, or of parity that stays on this node.
    pub fn new(outboard: Arc<Outboard>) -> FragmentTrailer {
        FragmentTrailer {
            outboard,
            parity_checksum: None,
        }
    }

    /// Returns the trailer of a parity fragment whose bytes have the BLAKE3 hash `parity_hash`.
    pub fn for_parity(outboard: Arc<Outboard>, id: FragmentId, parity_hash: ChunkHash) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key(CHECKSUM_CONTEXT);
        hasher.update(&id.chunk.hash.0);
        hasher.update(&id_suffix(id));
        hasher.update(&outboard.chunk_len().to_le_bytes());
        hasher.update(&parity_hash.0);
        FragmentTrailer {
            outboard,
            parity_checksum: Some(ParityChecksum(*hasher.finalize().as_bytes())),
        }
    }

    /// Returns the bytes of a fragment's encoded trailer; 0 for a replica.
    pub fn encoded_len(id: FragmentId, chunk_len: u64) -> usize {
        if !id.chunk.redundancy.is_erasure_coded() {
            return 0;
        }
        let checksum = usize::from(id.is_parity()) * size_of::<ParityChecksum>();
        outboard_bytes(chunk_len, GROUP_BYTES) + checksum
    }

    /// Returns the chaining values, followed by the parity checksum if there is one.
    pub fn encode(&self) -> Bytes {
        let mut bytes = self.outboard.bytes();
        if let Some(checksum) = self.parity_checksum {
            bytes.extend_from_slice(&checksum.0);
        }
        bytes.into()
    }

    /// Parses a trailer and verifies its outboard. Returns `None` for a replica.
    ///
    /// # Errors
    /// `corrupt` if the length is wrong or the outboard does not produce the chunk's hash.
    pub fn decode(id: FragmentId, chunk_len: u64, bytes: &[u8]) -> Result<Option<Self>> {
        let corrupt = || Error::corrupt(format!("the outboard of chunk {id} is corrupt"));
        if bytes.len() != Self::encoded_len(id, chunk_len) {
            return Err(corrupt());
        }
        if !id.chunk.redundancy.is_erasure_coded() {
            return Ok(None);
        }
        let (values, checksum) = bytes.split_at(outboard_bytes(chunk_len, GROUP_BYTES));
        let outboard = Outboard::verified(id.chunk.hash, chunk_len, GROUP_BYTES, values);
        Ok(Some(FragmentTrailer {
            outboard: Arc::new(outboard.ok_or_else(corrupt)?),
            parity_checksum: checksum.try_into().ok().map(ParityChecksum),
        }))
    }
}
