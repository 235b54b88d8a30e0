//! Sends follower and bounded reads to the followers of their shard. `call` asks the leader if
//! none of them serves a read.
//!
//! Each follower read goes to a random one of the nearest followers. Bounded reads stay with one
//! until the list of replicas is fetched again: followers apply entries at different moments, so a
//! client that alternated would often find the next one behind its read watermark.

use crate::api::error::is_transient;
use crate::conn::retry::Retry;
use crate::rpc::call::{Destination, fail_if_first_is_transient};
use crate::rpc::component::Rpc;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, NodeId, ReadLevel};
use dfs_proto::{ClientRequest, ClientResponse, RequestHeader};
use std::time::Duration;

/// The number of nodes that are asked for the replicas of a shard, if the first does not respond.
const LIST_ATTEMPTS_MAX: usize = 2;

impl Rpc {
    /// Tries each follower at most once. Returns `None` if the leader must be asked.
    pub(super) async fn ask_followers(
        &self,
        shard: GroupId,
        level: ReadLevel,
        request: &ClientRequest,
        retry: &Retry,
        attempt_timeout: Duration,
    ) -> Option<Result<ClientResponse>> {
        let limit = || retry.attempt_timeout(attempt_timeout);
        self.refresh_replicas(shard, limit).await;
        let pool = self.pool();
        let mut followers = pool.state.lock().replicas.get(shard).to_vec();
        let leader = pool.routes(|routes| routes.leader_of(shard));
        followers.retain(|node| Some(*node) != leader);
        if level == ReadLevel::Follower {
            self.rotate_randomly(&mut followers);
        }
        let frame = self.encode_with(RequestHeader::at_level(level), request);
        while let Some(node) = self.nearest_follower(&followers, leader).await {
            let (_, result) = self.attempt(Destination::Node(node), &frame, limit()).await;
            let result = result.and_then(|response| self.state.watermarks.accept(level, response));
            let error = match result.map(fail_if_first_is_transient) {
                Ok(ClientResponse::Failed(error)) | Err(error) => error,
                Ok(response) => return Some(Ok(response)),
            };
            if !is_transient(&error) {
                return Some(Err(error));
            }
            tracing::debug!(%error, %node, %shard, "a follower did not serve a read");
            followers.retain(|other| *other != node);
            pool.state.lock().replicas.remove(shard, node);
        }
        None
    }

    /// Returns the first of the nearest live followers; `None` if the leader is the better choice.
    async fn nearest_follower(
        &self,
        followers: &[NodeId],
        leader: Option<NodeId>,
    ) -> Option<NodeId> {
        if followers.is_empty() {
            return None;
        }
        let nodes: Vec<NodeId> = followers.iter().copied().chain(leader).collect();
        let mut order = self.pool().rank_by_liveness(&nodes);
        self.pool().put_nearest_first(&mut order).await;
        order.first().copied().filter(|node| Some(*node) != leader)
    }

    /// Fetches the replicas of a shard if their list has expired. Keeps the old list, which may be
    /// empty, if no node sends one.
    async fn refresh_replicas(&self, shard: GroupId, limit: impl Fn() -> Duration) {
        let pool = self.pool();
        let now = self.env().clock.now();
        if !pool.state.lock().replicas.begin_refresh(shard, now) {
            return;
        }
        let frame = self.encode_request(&ClientRequest::Replicas { shard });
        for _ in 0..LIST_ATTEMPTS_MAX {
            let (recipient, result) = self.attempt(Destination::Any, &frame, limit()).await;
            match result {
                Ok(ClientResponse::Replicas(addresses)) => {
                    pool.learn_nodes(&addresses);
                    let mut nodes: Vec<NodeId> = addresses.iter().map(|one| one.node).collect();
                    // Every follower must be as likely to come first.
                    nodes.sort_by_cached_key(|_| self.env().rng.u64());
                    pool.state.lock().replicas.set(shard, nodes);
                    return;
                }
                Ok(response) => {
                    tracing::debug!(?response, %shard, "the node does not list replicas");
                    return;
                }
                Err(error) => _ = self.fail_over(recipient, &error).await,
            }
        }
    }

    fn rotate_randomly(&self, nodes: &mut [NodeId]) {
        if let Some(by) = self.env().rng.u64().checked_rem(nodes.len() as u64) {
            nodes.rotate_left(by as usize);
        }
    }
}
