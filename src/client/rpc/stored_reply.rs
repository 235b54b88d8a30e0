//! Fetches the reply that a shard has stored under an operation id.

use crate::client::Client;
use crate::error::unexpected_response;
use crate::report::OpState;
use crate::rpc::call::Destination;
use crate::rpc::route::for_shard;
use crate::state::opid::OpId;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::GroupId;
use dfs_proto::{ClientRequest, ClientResponse, OpResult, is_rejected, was_redirected};

impl Client {
    /// Queries every known shard and merges the results, since each shard executed only its own
    /// operations.
    pub(crate) async fn find_op(&self, id: OpId) -> Result<OpState> {
        let mut found: Vec<OpResult> = Vec::new();
        for shard in self.core.pool.routes(|routes| routes.shards()) {
            let OpState::Applied(results) = self.op_state(shard, id).await? else {
                continue;
            };
            if was_redirected(&results) {
                // This shard executed none of the request; an atomic batch has its reply in a
                // single shard.
                continue;
            }
            if found.is_empty() {
                found = results;
                continue;
            }
            for (known, op_result) in found.iter_mut().zip(results) {
                if is_rejected(known, Reason::WrongShard) {
                    *known = op_result;
                }
            }
        }
        Ok(match found.is_empty() {
            true => OpState::Unknown,
            false => OpState::Applied(found),
        })
    }

    /// Returns what one shard has stored under an id.
    pub(crate) async fn op_state(&self, shard: GroupId, id: OpId) -> Result<OpState> {
        let request = ClientRequest::OpStatus {
            session: id.session,
            slot: id.slot.0,
            seq: id.seq.0,
        };
        let response = match self
            .call(Destination::Shard(shard), &for_shard(shard, request))
            .await
        {
            // The shard was removed, along with its stored replies.
            Err(error) if error.code == Code::Redirect => return Ok(OpState::Unknown),
            response => response?,
        };
        match response {
            ClientResponse::OpStatus(None) => Ok(OpState::Unknown),
            ClientResponse::OpStatus(Some(results)) => Ok(OpState::Applied(results)),
            _ => Err(unexpected_response("the state of an operation")),
        }
    }
}
