//! Handles the requests from other nodes that concern many shards or many nodes at once.

use crate::node::Node;
use dfs_core::error::Result;
use dfs_core::types::NodeId;
use dfs_proto::call::ListAssigned;
use dfs_proto::{BulkRequest, BulkResponse};

impl Node {
    pub(super) async fn handle_bulk_request(
        &self,
        sender: NodeId,
        request: BulkRequest,
    ) -> Result<BulkResponse> {
        Ok(match request {
            BulkRequest::CoalescedDigest { digest } => {
                BulkResponse::DigestMatches(self.replicas.handle_coalesced_digest(sender, digest))
            }
            BulkRequest::ReferencedInShards { shards, chunks } => {
                BulkResponse::References(self.repair.check_led_shards(shards, chunks).await)
            }
            BulkRequest::ListAssigned {
                group,
                from,
                limit,
                epoch,
                age_ms,
            } => {
                let request = ListAssigned {
                    group,
                    from,
                    limit,
                    epoch,
                    age_ms,
                };
                BulkResponse::Assigned(self.repair.list_assigned(sender, request).await?)
            }
            BulkRequest::LocationsSince { cursor } => {
                let root = self.replicas.ensure_root_leader()?;
                let term = root.raft.term();
                root.raft.read_barrier().await?;
                BulkResponse::Locations(self.cluster.location_delta(&root, term, cursor)?)
            }
            BulkRequest::SampleLoad(query) => {
                BulkResponse::Load(Box::new(Box::pin(self.status.sample_node(query)).await?))
            }
            BulkRequest::HeartbeatsFrom { first } => {
                let root = self.replicas.ensure_root_leader()?;
                root.raft.read_barrier().await?;
                let (page, next) = self.cluster.heartbeat_page(&root, first);
                BulkResponse::Heartbeats(page, next)
            }
        })
    }
}
