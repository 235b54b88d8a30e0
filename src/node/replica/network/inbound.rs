//! Delivers the Raft messages of other nodes to the local replicas.

use crate::replica::manager::Replicas;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_env::worker::detach;
use dfs_proto::{PeerResponse, RaftMessage};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A Raft heartbeat that takes longer than this is left without a response. The leader waits for
/// 60 ms and some round trips, and this must be less.
const RAFT_HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(35);

/// Deadline for a batch of other Raft messages, once one response is ready. The sender waits 2 s
/// for the whole batch, and one slow response must not make the others late.
const RAFT_BATCH_TIMEOUT: Duration = Duration::from_millis(1_800);

/// Deadline for the first response of a batch. No sender waits this long.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// A Raft message that is longer than this carries log entries.
const CONTROL_MESSAGE_BYTES_MAX: usize = 4 << 10;

impl Replicas {
    /// Delivers one Raft message to a local replica, and returns its response.
    async fn deliver_raft_message(self: &Arc<Self>, message: RaftMessage) -> Option<Bytes> {
        let Some(raft) = self.raft(message.group) else {
            self.on_message_for_missing_replica(message.group, message.to);
            return None;
        };
        if self.storage.wal().is_full() && message.bytes.len() > CONTROL_MESSAGE_BYTES_MAX {
            // Drop the entries: they cannot be written, and their retransmissions would pile up in
            // memory.
            return None;
        }
        let responded = raft.receive(message.bytes).await;
        responded
            .inspect_err(
                |error| tracing::debug!(group = %message.group, %error, "a Raft message failed"),
            )
            .ok()
    }

    /// Delivers a batch of Raft messages from one node. A slow replica must not delay the other
    /// responses, and is not waited for after the sender has timed out.
    pub(crate) async fn handle_raft_batch(
        self: &Arc<Self>,
        messages: Vec<RaftMessage>,
    ) -> Vec<Option<Bytes>> {
        self.deliver_all(messages, FIRST_RESPONSE_TIMEOUT, RAFT_BATCH_TIMEOUT)
            .await
    }

    /// Delivers the messages concurrently, and returns the responses that arrive in time. Both
    /// timeouts count from the start.
    async fn deliver_all(
        self: &Arc<Self>,
        messages: Vec<RaftMessage>,
        first_timeout: Duration,
        rest_timeout: Duration,
    ) -> Vec<Option<Bytes>> {
        let mut responses = vec![None; messages.len()];
        let mut deliveries = FuturesUnordered::new();
        for (position, message) in messages.into_iter().enumerate() {
            deliveries.push(async move { (position, self.deliver_raft_message(message).await) });
        }
        let began = Instant::now();
        let mut until = began + first_timeout;
        // A message still takes effect if the wait for its response is abandoned.
        while let Ok(Some((position, response))) = timeout_at(until, deliveries.next()).await {
            responses[position] = response;
            until = began + rest_timeout;
        }
        responses
    }

    /// Delivers a batch of Raft heartbeats from one node and returns one combined response,
    /// omitting those that take longer than [`RAFT_HEARTBEAT_TIMEOUT`]. The batch runs as one task
    /// on the Raft runtime, so that each of the two threads is woken only once.
    pub(crate) async fn handle_raft_heartbeats(
        self: &Arc<Self>,
        messages: Vec<RaftMessage>,
    ) -> Result<PeerResponse> {
        let this = self.clone();
        let task = async move {
            let timeout = RAFT_HEARTBEAT_TIMEOUT;
            let responses = this.deliver_all(messages, timeout, timeout).await;
            Ok(PeerResponse::Raft(responses))
        };
        detach(self.raft_env(), "heartbeats", Box::pin(task)).await
    }
}
