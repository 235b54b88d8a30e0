//! Joins the first attempts of concurrent small changes into one `MutateMany`, which saves a stream
//! and a task for each. Every change keeps its own id and result, and `mutate` retries it alone.

use crate::api::error::{invalid_response, is_transient};
use crate::rpc::call::{Destination, Recipient, decode_response};
use crate::rpc::change::ChangeRequest;
use crate::rpc::component::{Attempted, RequestFrame, Rpc};
use dfs_core::error::Result;
use dfs_core::limits::{
    BATCH_BYTES_MAX, INLINE_BYTES_DEFAULT, MUTATE_MANY_MAX, SMALL_REQUEST_BYTES_MAX,
};
use dfs_core::types::GroupId;
use dfs_proto::{ClientResponse, Op};
use std::time::Duration;

/// Bytes of the mutations in one request. The rest of a node's limit is left for their lengths.
const JOINED_BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX / 2;

impl Rpc {
    /// Returns false for a change that could delay the others in its request: it needs chunks, a
    /// lock or another shard, or has many operations.
    pub(super) fn may_join(&self, change: &ChangeRequest, frame: &RequestFrame) -> bool {
        let [op] = &change.ops[..] else {
            return false;
        };
        let is_quick = matches!(
            op,
            Op::Mkdir { .. } | Op::Write(_) | Op::Remove { .. } | Op::Rename { .. }
        );
        is_quick
            && !change.atomic
            && change.proofs.is_empty()
            && frame.bytes().len() as u64 <= INLINE_BYTES_DEFAULT
            && !self.involves_other_shards(op)
    }

    /// Like [`Rpc::attempt`] for a change. With `may_join`, it shares a request with others if
    /// several requests are in flight to the shard already.
    pub(super) async fn attempt_change(
        &self,
        shard: GroupId,
        frame: &RequestFrame,
        timeout: Duration,
        may_join: bool,
    ) -> (Recipient, Result<ClientResponse>) {
        let mut _turn = None;
        if may_join {
            match self.state.mutations.try_take_turn(shard) {
                None => {
                    return Box::pin(self.attempt_joined(shard, frame, timeout)).await;
                }
                turn => _turn = turn,
            }
        }
        self.attempt(Destination::Shard(shard), frame, timeout)
            .await
    }

    async fn attempt_joined(
        &self,
        shard: GroupId,
        frame: &RequestFrame,
        timeout: Duration,
    ) -> (Recipient, Result<ClientResponse>) {
        let rpc = self.clone();
        let send = move |frames: Vec<RequestFrame>| {
            let rpc = rpc.clone();
            async move { rpc.send_joined(shard, frames, timeout).await }
        };
        // Scaled, so that a full batch is within both limits of a request.
        let cost = frame.bytes().len() * (BATCH_BYTES_MAX / JOINED_BYTES_MAX);
        let cost = cost.max(BATCH_BYTES_MAX / MUTATE_MANY_MAX);
        let batcher = &self.state.mutations;
        let sent = batcher
            .call(self.env(), shard, cost, frame.clone(), send)
            .await;
        let (node, mut result) = sent.unwrap_or_else(|error| (None, Err(error)));
        self.check_lost_quorum(node, &mut result).await;
        let shard = Some(shard);
        (Recipient { node, shard }, result)
    }

    /// Sends mutations once, and returns what became of each.
    ///
    /// # Errors
    /// The node has rejected the request as a whole. The batcher then sends each mutation alone.
    async fn send_joined(
        &self,
        shard: GroupId,
        frames: Vec<RequestFrame>,
        timeout: Duration,
    ) -> Result<Vec<Result<Attempted>>> {
        let count = frames.len();
        let frame = match count {
            1 => frames[0].clone(),
            _ => RequestFrame::join(frames),
        };
        let (recipient, result) = self
            .attempt(Destination::Shard(shard), &frame, timeout)
            .await;
        let results: Vec<Result<ClientResponse>> = match result {
            result if count == 1 => vec![result],
            Ok(ClientResponse::MutatedMany(responses)) if responses.len() == count => {
                responses.into_iter().map(Ok).map(decode_response).collect()
            }
            Ok(ClientResponse::Failed(error))
                if !is_transient(&error) && !error.may_have_happened =>
            {
                return Err(error);
            }
            failed @ (Ok(ClientResponse::Failed(_)) | Err(_)) => vec![failed; count],
            Ok(_) => vec![Err(invalid_response("one result per change").unknown_outcome()); count],
        };
        let from_node = |result| Ok((recipient.node, result));
        Ok(results.into_iter().map(from_node).collect())
    }
}

#[cfg(test)]
mod tests {
    use crate::api::options::OpIds;
    use crate::client::Client;
    use crate::testing::TestCluster;
    use crate::tests::path;
    use dfs_core::error::Code;
    use dfs_core::limits::MUTATE_MANY_MAX;
    use futures::future::join_all;

    /// Connects to a cluster in which only `/d/7` is taken.
    async fn connect() -> (TestCluster, Client) {
        let cluster = TestCluster::new(1);
        cluster.state().shard.mkdir("/d/7");
        let client = cluster.client(None).await;
        (cluster, client)
    }

    /// Creates directories concurrently, and checks that each call gets its own result.
    async fn create(client: &Client, count: usize) {
        let ids = OpIds::Automatic;
        let mut calls = Vec::new();
        for number in 0..count {
            calls.push(
                client
                    .fs()
                    .mkdir(path(&format!("/d/{number}")), 0o755, false, &ids),
            );
        }
        for (number, result) in join_all(calls).await.into_iter().enumerate() {
            let code = result.err().map(|error| error.code);
            assert_eq!(code, (number == 7).then_some(Code::Exists), "{number}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_changes_share_requests_and_keep_their_own_results() {
        let (cluster, client) = connect().await;
        create(&client, 2 * MUTATE_MANY_MAX).await;
        assert_eq!(cluster.counts().calls.get("MutateMany"), Some(&2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_callers_send_their_own_requests() {
        let (cluster, client) = connect().await;
        create(&client, 4).await;
        assert_eq!(cluster.counts().calls.get("MutateMany"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_lost_response_each_change_is_retried_alone_under_its_id() {
        let (cluster, client) = connect().await;
        cluster.faults(|faults| faults.lost_replies = 20);
        create(&client, 20).await;
        assert_eq!(cluster.counts().calls.get("MutateMany"), Some(&1));
    }
}
