//! The calls of backfill and garbage collection. A message that names only chunks with the default
//! redundancy is sent in the form that nodes before version 0.25 know.

use crate::admin::status::LostFile;
use crate::call::table::{PeerCall, calls};
use crate::peer::bulk::ReferencePage;
use crate::peer::{PeerRequest, PeerResponse};
use dfs_core::types::{ChunkHash, ChunkId, Epoch, FragmentId, GroupId};

calls! {
    impl PeerCall;
    PeerRequest in PeerRequest: request => old_form(&request).unwrap_or(request);
    PeerResponse in PeerResponse: response => response;

    /// Returns which of these chunks a shard references.
    Referenced { group: GroupId, chunks: Vec<ChunkId> } as ReferencedChunks { group, chunks }
        -> Vec<bool> { Referenced { referenced, uploads: _ } => referenced }

    /// Lists the fragments that belong on the sender, for a shard and its keyspace.
    ListAssigned { group: GroupId, from: ChunkHash, limit: u32, epoch: Epoch } -> ReferencePage {
        AssignedFragments(page) => page,
        Assigned { chunks, next, colocated } => ReferencePage {
            chunks: chunks.into_iter().map(|(hash, len)| (hash.into(), len)).collect(),
            next,
            colocated,
        },
    }

    /// Queues these fragments for repair on the receiver.
    Missing { fragments: Vec<FragmentId> } as MissingFragments { fragments } -> () { Done => () }

    /// Names the first file versions of a shard that contain these chunks.
    NameLostFiles { group: GroupId, chunks: Vec<ChunkId> } as FilesOfChunks { group, chunks }
        -> Vec<LostFile> { LostFiles(files) => files }
}

impl From<ReferencePage> for PeerResponse {
    fn from(page: ReferencePage) -> PeerResponse {
        let old = |(fragment, len): &(FragmentId, u32)| Some((bare_hash(fragment)?, *len));
        match page.chunks.iter().map(old).collect::<Option<Vec<_>>>() {
            Some(chunks) => PeerResponse::Assigned {
                chunks,
                next: page.next,
                colocated: page.colocated,
            },
            None => PeerResponse::AssignedFragments(page),
        }
    }
}

fn old_form(request: &PeerRequest) -> Option<PeerRequest> {
    match request {
        PeerRequest::ReferencedChunks { group, chunks } => Some(PeerRequest::Referenced {
            group: *group,
            hashes: chunks.iter().map(bare_hash).collect::<Option<_>>()?,
        }),
        PeerRequest::MissingFragments { fragments } => Some(PeerRequest::Missing {
            hashes: fragments.iter().map(bare_hash).collect::<Option<_>>()?,
        }),
        PeerRequest::FilesOfChunks { group, chunks } => Some(PeerRequest::LostFiles {
            group: *group,
            hashes: chunks.iter().map(bare_hash).collect::<Option<_>>()?,
        }),
        _ => None,
    }
}

/// Returns the hash of an id if the hash alone means the same.
fn bare_hash<Id: Copy + Into<FragmentId>>(id: &Id) -> Option<ChunkHash> {
    let fragment: FragmentId = (*id).into();
    let hash = fragment.chunk.hash;
    (fragment == FragmentId::from(hash)).then_some(hash)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::codec;
    use dfs_core::types::Redundancy;

    const HASH: [u8; 32] = [7; 32];

    /// Encodes each message that names a chunk or a fragment.
    fn encoded(redundancy: Redundancy, index: u8) -> [Vec<u8>; 4] {
        let group = GroupId(9);
        let chunk = ChunkId {
            hash: ChunkHash(HASH),
            redundancy,
        };
        let page = ReferencePage {
            chunks: vec![(chunk.fragment(index), 99)],
            next: None,
            colocated: vec![(group, 3)],
        };
        let response = codec::encode(&PeerResponse::from(page.clone()));
        assert_eq!(ListAssigned::decode_response(&response), Ok(page));
        [
            Referenced {
                group,
                chunks: vec![chunk],
            }
            .encode(),
            Missing {
                fragments: vec![chunk.fragment(index)],
            }
            .encode(),
            NameLostFiles {
                group,
                chunks: vec![chunk],
            }
            .encode(),
            response,
        ]
    }

    #[test]
    fn golden_bytes_of_the_old_and_the_new_forms() {
        let around_hash = |before: &[u8], after: &[u8]| [&[2], before, &HASH[..], after].concat();
        let old = [
            around_hash(&[13, 9, 1], &[]),
            around_hash(&[40, 1], &[]),
            around_hash(&[54, 9, 1], &[]),
            around_hash(&[32, 1], &[99, 0, 1, 9, 3]),
        ];
        assert_eq!(encoded(Redundancy::DEFAULT, 0), old);
        let new = [
            around_hash(&[64, 9, 1], &[4, 2]),
            around_hash(&[65, 1], &[4, 2, 5]),
            around_hash(&[66, 9, 1], &[4, 2]),
            around_hash(&[49, 1], &[4, 2, 5, 99, 0, 1, 9, 3]),
        ];
        assert_eq!(encoded(Redundancy { data: 4, parity: 2 }, 5), new);
    }
}
