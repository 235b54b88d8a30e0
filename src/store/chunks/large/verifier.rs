//! Pure: the hashes that are stored beside the data, for a replica, a data fragment or a
//! parity fragment. They are checked when it is written and whenever it is opened.

use crate::chunks::corruption::ensure_hash_matches;
use crate::chunks::large::outboard::{Outboard, OutboardBuilder};
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::layout::Footer;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::ChunkHash;

/// Verifies any group of one fragment.
pub enum Verifier {
    Replica(Outboard),
    Data {
        trailer: FragmentTrailer,
        /// The offset of the fragment in its chunk.
        start: u64,
    },
    Parity {
        trailer: FragmentTrailer,
        /// The outboard of the parity bytes, whose hash the trailer's checksum covers.
        own: Outboard,
    },
}

impl Verifier {
    /// Verifies a received fragment. `builder` has hashed its bytes; it is `None` only for a data
    /// fragment from which the caller computed the trailer.
    ///
    /// # Errors
    /// `corrupt` if the bytes or the trailer do not belong to the fragment.
    pub fn for_received(
        footer: &Footer,
        builder: Option<OutboardBuilder>,
        trailer: Option<FragmentTrailer>,
    ) -> Result<Verifier> {
        let id = footer.id;
        let mismatch = || Error::corrupt(format!("the received bytes are not those of chunk {id}"));
        if !id.chunk.redundancy.is_erasure_coded() {
            let (found, outboard) = builder.ok_or_else(mismatch)?.finish();
            ensure_hash_matches(found, id.chunk.hash)?;
            return Ok(Verifier::Replica(outboard));
        }
        let received = trailer.ok_or_else(mismatch)?;
        let outboard = received.outboard;
        ensure_hash_matches(outboard.hash(), id.chunk.hash)?;
        if outboard.chunk_len() != footer.chunk_len()
            || outboard.group_bytes() != u64::from(footer.group_bytes)
        {
            return Err(mismatch());
        }
        if let Some(start) = footer.data_start() {
            if builder.is_some_and(|builder| !builder.matches(&outboard)) {
                return Err(mismatch());
            }
            let trailer = FragmentTrailer::new(outboard);
            return Ok(Verifier::Data { trailer, start });
        }
        let (parity_hash, own) = builder.ok_or_else(mismatch)?.finish();
        let trailer = FragmentTrailer::for_parity(outboard, id, parity_hash);
        let expected = received.parity_checksum;
        if expected.is_some() && expected != trailer.parity_checksum {
            return Err(mismatch());
        }
        Ok(Verifier::Parity { trailer, own })
    }

    pub fn encode(&self) -> Bytes {
        match self {
            Verifier::Replica(outboard) => outboard.bytes().into(),
            Verifier::Data { trailer, .. } => trailer.encode(),
            Verifier::Parity { trailer, own } => {
                Bytes::from([&trailer.encode()[..], &own.hash().0[..], &own.bytes()[..]].concat())
            }
        }
    }

    /// Parses the stored form. Returns `None` if it does not belong to the footer's fragment.
    pub fn decode(footer: &Footer, stored: &[u8]) -> Option<Verifier> {
        let id = footer.id;
        let len = footer.fragment_len();
        let group_bytes = u64::from(footer.group_bytes);
        let trailer_len = FragmentTrailer::encoded_len(id, footer.chunk_len());
        let (trailer, rest) = stored.split_at_checked(trailer_len)?;
        let Some(trailer) = FragmentTrailer::decode(id, footer.chunk_len(), trailer).ok()? else {
            return Outboard::verified(id.chunk.hash, len, group_bytes, rest).map(Self::Replica);
        };
        if let Some(start) = footer.data_start() {
            return Some(Verifier::Data { trailer, start });
        }
        let (parity_hash, values) = rest.split_first_chunk()?;
        let own = Outboard::verified(ChunkHash(*parity_hash), len, group_bytes, values)?;
        let expected = FragmentTrailer::for_parity(trailer.outboard.clone(), id, own.hash());
        (trailer == expected).then_some(Verifier::Parity { trailer, own })
    }

    /// Returns the outboard of the entire chunk.
    pub fn chunk_outboard(&self) -> &Outboard {
        match self {
            Verifier::Replica(outboard) => outboard,
            Verifier::Data { trailer, .. } | Verifier::Parity { trailer, .. } => &trailer.outboard,
        }
    }

    pub fn trailer(&self) -> Option<FragmentTrailer> {
        match self {
            Verifier::Replica(_) => None,
            Verifier::Data { trailer, .. } | Verifier::Parity { trailer, .. } => {
                Some(trailer.clone())
            }
        }
    }

    /// Like [`Outboard::check`], with offsets in the fragment.
    pub fn check(&self, offset: u64, bytes: &[u8]) -> Result<(), u64> {
        match self {
            Verifier::Replica(own) | Verifier::Parity { own, .. } => own.check(offset, bytes),
            Verifier::Data { trailer, start } => {
                let checked = trailer.outboard.check(start + offset, bytes);
                checked.map_err(|at| at - start)
            }
        }
    }
}
