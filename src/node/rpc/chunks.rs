//! Handles the queries about the state of chunks.

use crate::caller::Caller;
use crate::node::Node;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, UploadId};
use dfs_proto::{ChunkQuery, ChunkResponse, LossQuery, call};
use std::time::Duration;

/// Time for a shard's leader to respond. Naming files reads all its entries.
const LOSS_QUERY_TIMEOUT: Duration = Duration::from_secs(600);

impl Node {
    /// Executes one query of a client.
    pub(super) async fn handle_chunk_query(
        &self,
        caller: &Caller,
        query: ChunkQuery,
    ) -> Result<ChunkResponse> {
        match query {
            ChunkQuery::States(proofs) => {
                let states = self.chunks.states_of_proofs(caller, &proofs).await;
                states.map(ChunkResponse::States)
            }
            ChunkQuery::Damage => Ok(ChunkResponse::Damage(self.repair.has_known_damage().await)),
            ChunkQuery::Losses(group, query) => {
                caller.ensure_admin("repair the cluster")?;
                self.cluster.ensure_quorum(group)?;
                if self.replicas.leads(group) {
                    return self.answer_loss_query(group, query).await;
                }
                let request = call::Losses { group, query };
                let cluster = &self.cluster;
                cluster
                    .call_leader(group, request, LOSS_QUERY_TIMEOUT)
                    .await
            }
            ChunkQuery::RepairTicket => {
                caller.ensure_admin("repair the cluster")?;
                let ticket = self.cluster.signer(caller.uid).sign(UploadId([0; 16]));
                ticket.map(ChunkResponse::RepairTicket)
            }
        }
    }

    /// Answers a query about a shard that this node leads.
    pub(super) async fn answer_loss_query(
        &self,
        group: GroupId,
        query: LossQuery,
    ) -> Result<ChunkResponse> {
        match query {
            LossQuery::Chunks(from) => {
                let page = self.repair.list_losses(group, from).await;
                page.map(ChunkResponse::Losses)
            }
            LossQuery::Files(chunks) => {
                let (files, is_complete) = self.status.page_of_lost_files(group, chunks).await?;
                Ok(ChunkResponse::Files(files, is_complete))
            }
        }
    }
}
