//! The calls that read chunks. Three replicas use the variants
//! that nodes before version 0.25 know.

use crate::call::table::{PeerCall, calls};
use crate::peer::{PeerRequest, PeerResponse};
use bytes::Bytes;
use dfs_core::types::{ChunkId, Compression, FragmentId, Redundancy};

calls! {
    impl PeerCall;
    PeerRequest in PeerRequest: request => oldest_peer_form(request);
    PeerResponse in PeerResponse: response => response;

    /// Reads a range of a fragment that the receiver stores. The bytes follow the response.
    GetChunk { fragment: FragmentId, offset: u32, len: u32 }
        as GetFragment(fragment, offset, len) -> FragmentHead {
        Chunk { len } => FragmentHead { len, ..FragmentHead::default() },
        Fragment(len, compression, trailer) => FragmentHead { len, compression, trailer },
    }

    /// Has the receiver rebuild a parity fragment that does not match its chunk.
    WrongParity { fragment: FragmentId, chunk_len: u32 } as WrongParity(fragment, chunk_len)
        -> () { Done => () }
}

/// What precedes the bytes of a fragment that one node reads from another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FragmentHead {
    /// The number of bytes that follow. They are never compressed.
    pub len: u32,
    /// What the fragment's writer requested, which a copy inherits.
    pub compression: Compression,
    /// The encoded `FragmentTrailer`, which has the chunk's outboard; empty for a replica.
    pub trailer: Bytes,
}

impl From<FragmentHead> for PeerResponse {
    fn from(head: FragmentHead) -> PeerResponse {
        // Compression and erasure codes exist only once all nodes know the newer variant.
        if head.compression == Compression::Off && head.trailer.is_empty() {
            return PeerResponse::Chunk { len: head.len };
        }
        PeerResponse::Fragment(head.len, head.compression, head.trailer)
    }
}

fn oldest_peer_form(request: PeerRequest) -> PeerRequest {
    match request {
        PeerRequest::GetFragment(FragmentId { chunk, index: 0 }, offset, len)
            if is_default(&chunk) =>
        {
            let hash = chunk.hash;
            PeerRequest::GetChunk { hash, offset, len }
        }
        other => other,
    }
}

fn is_default(chunk: &ChunkId) -> bool {
    chunk.redundancy == Redundancy::DEFAULT
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::codec::golden;
    use dfs_core::types::ChunkHash;

    #[test]
    fn only_other_redundancies_use_the_newer_variants() {
        let hash = ChunkHash([7; 32]);
        let messages = |redundancy, index, compression| {
            let chunk = ChunkId { hash, redundancy };
            let fragment = chunk.fragment(index);
            let head = FragmentHead {
                len: 2,
                compression,
                trailer: Bytes::new(),
            };
            (
                GetChunk {
                    fragment,
                    offset: 1,
                    len: 2,
                }
                .into_request(),
                PeerResponse::from(head),
                PeerRequest::WrongParity(fragment, 3),
            )
        };
        let old = messages(Redundancy::DEFAULT, 0, Compression::Off);
        assert!(matches!(old.0, PeerRequest::GetChunk { .. }));
        assert_eq!(old.1, PeerResponse::Chunk { len: 2 });
        let code = Redundancy::erasure(4, 2).unwrap();
        golden::value("wire-fragment-reads", &messages(code, 5, Compression::Zstd));
    }
}
