//! The calls between nodes that read fragments.

use crate::call::table::{PeerCall, calls};
use crate::peer::fragments::{FragmentHead, FragmentPlace};
use crate::peer::inspection::InspectedCopy;
use crate::peer::{PeerRequest, PeerResponse};
use dfs_core::types::{ChunkId, FragmentId};

calls! {
    impl PeerCall;
    PeerRequest in PeerRequest: request => request;
    PeerResponse in PeerResponse: response => response;

    /// Reads a range of a fragment that the receiver stores. The bytes follow the response.
    GetChunk { fragment: FragmentId, offset: u32, len: u32, is_repair: bool }
        as GetFragment { fragment, offset, len, is_repair }
        -> FragmentHead { Fragment(head) => head }

    /// Returns where the receiver has each fragment.
    LocateFragments { fragments: Vec<FragmentId> }
        -> Vec<Option<FragmentPlace>> { Located(places) => places }

    /// Reads entire packed fragments. The bytes of those that the response names follow it.
    GetFragments { fragments: Vec<FragmentId> }
        -> Vec<(FragmentId, FragmentHead)> { Fragments(heads) => heads }

    /// Has the receiver rebuild a parity fragment that does not match its chunk.
    WrongParity { fragment: FragmentId, chunk_len: u32 } as WrongParity(fragment, chunk_len)
        -> () { Done => () }

    /// Returns what is left of the receiver's copies of a chunk, corrupt ones included.
    Inspect { chunk: ChunkId } as InspectChunk(chunk)
        -> Vec<InspectedCopy> { Inspected(copies) => copies }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::codec::golden;
    use dfs_core::types::{ChunkHash, Compression, Redundancy};

    #[test]
    fn the_encoding_of_fragment_reads_is_stable() {
        let chunk = ChunkId {
            hash: ChunkHash([7; 32]),
            redundancy: Redundancy::erasure(4, 2).unwrap(),
        };
        let fragment = chunk.fragment(5);
        let get = GetChunk {
            fragment,
            offset: 1,
            len: 2,
            is_repair: true,
        };
        let head = FragmentHead {
            len: 2,
            compression: Compression::Zstd,
            trailer: "t".into(),
        };
        let messages = (
            get.into_request(),
            PeerResponse::Fragment(head),
            PeerRequest::WrongParity(fragment, 3),
        );
        golden::value("wire-fragment-reads", &messages);
    }
}
