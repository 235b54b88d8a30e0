//! The calls between nodes that store and pin fragments.

use crate::call::table::{PeerCall, calls};
use crate::peer::fragments::{ChunkCheck, RelayReport};
use crate::peer::{PeerRequest, PeerResponse};
use dfs_core::types::{Compression, Epoch, FragmentId, NodeId};

calls! {
    impl PeerCall;
    PeerRequest in PeerRequest: request => request;
    PeerResponse in PeerResponse: response => response;

    /// Pins fragments. Returns the length of the chunk for each one that the receiver has.
    PinChunks { fragments: Vec<FragmentId>, check: ChunkCheck } as PinFragments { fragments, check }
        -> Vec<Option<u64>> { Pinned(lengths) => lengths }

    /// Has the receiver copy or rebuild a fragment. Returns once it is durable.
    CopyChunk { fragment: FragmentId, len: u32, source: NodeId }
        as CopyFragment { fragment, len, source } -> () { Done => () }

    /// Writes the fragment that follows the request, on a stream of the caller.
    PutChunk { fragment: FragmentId, len: u32, epoch: Epoch, compression: Compression }
        as PutFragment { fragment, len, epoch, compression } -> () { Done => () }

    /// Like `PutChunk`, for a replica that the receiver passes on. Returns one of several reports.
    RelayChunk {
        fragment: FragmentId, len: u32, epoch: Epoch, compression: Compression, next: NodeId
    } as RelayFragment { fragment, len, epoch, compression, next }
        -> RelayReport { Relayed(report) => report }
}
