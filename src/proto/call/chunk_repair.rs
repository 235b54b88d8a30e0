//! The calls of backfill and garbage collection.

use crate::admin::chunks::{ChunkResponse, LossQuery, NodeDamage};
use crate::admin::status::LostFile;
use crate::call::table::{PeerCall, calls};
use crate::peer::{PeerRequest, PeerResponse};
use dfs_core::types::{ChunkId, FragmentId, GroupId};

calls! {
    impl PeerCall;
    PeerRequest in PeerRequest: request => request;
    PeerResponse in PeerResponse: response => response;

    /// Returns which of these chunks a shard references.
    Referenced { group: GroupId, chunks: Vec<ChunkId> } as ReferencedChunks { group, chunks }
        -> Vec<bool> { Referenced(referenced) => referenced }

    /// Queues these fragments for repair on the receiver.
    Missing { fragments: Vec<FragmentId> } as MissingFragments { fragments } -> () { Done => () }

    /// Names the first file versions of a shard that contain these chunks.
    NameLostFiles { group: GroupId, chunks: Vec<ChunkId> } as FilesOfChunks { group, chunks }
        -> Vec<LostFile> { LostFiles(files) => files }

    /// Has the receiver look for its handoff copies again.
    DiskLost -> () { Done => () }

    /// Returns what the receiver knows about unreadable chunks.
    Damage -> NodeDamage { Damage(damage) => damage }

    /// Asks the leader of a shard about the unreadable chunks that it references.
    Losses { group: GroupId, query: LossQuery } as Losses(group, query)
        -> ChunkResponse { Losses(response) => *response }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::codec::golden;
    use dfs_core::types::{ChunkHash, Redundancy};

    #[test]
    fn the_encoding_of_fragment_repairs_is_stable() {
        let group = GroupId(9);
        let chunk = ChunkId {
            hash: ChunkHash([7; 32]),
            redundancy: Redundancy { data: 4, parity: 2 },
        };
        let requests = [
            Referenced {
                group,
                chunks: vec![chunk],
            }
            .into_request(),
            Missing {
                fragments: vec![chunk.fragment(5)],
            }
            .into_request(),
            NameLostFiles {
                group,
                chunks: vec![chunk],
            }
            .into_request(),
        ];
        golden::value("wire-fragment-repairs", &requests);
    }
}
