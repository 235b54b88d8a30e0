//! The calls that concern many shards or many nodes at once.

use crate::admin::load::{Busiest, TopQuery};
use crate::call::table::{PeerCall, calls};
use crate::cluster::heartbeat::{LocationCursor, LocationDelta, NodeHeartbeat};
use crate::peer::bulk::{BulkRequest, BulkResponse, ReferencePage, ShardReferences};
use crate::peer::{PeerRequest, PeerResponse};
use dfs_core::types::{ChunkHash, ChunkId, Epoch, GroupId, NodeId};

calls! {
    impl PeerCall;
    BulkRequest in PeerRequest: inner => PeerRequest::Bulk(inner);
    BulkResponse in PeerResponse: PeerResponse::Bulk(inner) => inner;

    CoalescedDigest { digest: u128 } -> bool { DigestMatches(matches) => matches }
    ReferencedInShards { shards: Vec<GroupId>, chunks: Vec<ChunkId> }
        -> ShardReferences { References(found) => found }
    ListAssigned { group: GroupId, from: ChunkHash, limit: u32, epoch: Epoch, age_ms: u64 }
        -> ReferencePage { Assigned(page) => page }
    LocationsSince { cursor: LocationCursor } -> LocationDelta { Locations(delta) => delta }
    HeartbeatsFrom { first: NodeId } -> (Vec<(NodeId, u64, NodeHeartbeat)>, Option<NodeId>) {
        Heartbeats(page, next) => (page, next),
    }
    SampleLoad(query: TopQuery) -> Busiest { Load(busiest) => *busiest }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::heartbeat::ReplicaDelta;
    use crate::read::routes::RouteQuery;
    use dfs_core::codec;
    use dfs_core::types::DfsPath;

    #[test]
    fn the_encodings_for_many_shards_are_stable() {
        let group = GroupId(7);
        let from = ChunkHash([1; 32]);
        let requests = vec![
            BulkRequest::CoalescedDigest { digest: 1 << 100 },
            BulkRequest::ReferencedInShards {
                shards: vec![group],
                chunks: vec![from.into()],
            },
            BulkRequest::ListAssigned {
                group,
                from,
                limit: 2,
                epoch: Epoch(3),
                age_ms: 4,
            },
            BulkRequest::LocationsSince {
                cursor: LocationCursor::default(),
            },
            BulkRequest::HeartbeatsFrom { first: NodeId(5) },
        ];
        let responses = vec![
            BulkResponse::DigestMatches(true),
            BulkResponse::References(ShardReferences {
                referenced: vec![true],
                responded: vec![(group, vec![GroupId(8)])],
            }),
            BulkResponse::Assigned(ReferencePage {
                chunks: Vec::new(),
                next: None,
                colocated: vec![(group, 2)],
            }),
            BulkResponse::Locations(LocationDelta::default()),
            BulkResponse::Heartbeats(Vec::new(), Some(NodeId(5))),
        ];
        let delta = ReplicaDelta {
            number: 2,
            base: Some(1),
            removed: vec![group],
        };
        let queries = vec![
            RouteQuery::Paths(vec![DfsPath::root()]),
            RouteQuery::Below {
                top: DfsPath::root(),
                first: group,
            },
        ];
        codec::golden::value("wire-many-shards", &(requests, responses, delta, queries));
    }
}
