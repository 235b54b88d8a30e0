//! Brings a watcher's request to a replica of its shard. The cached routes are only a first guess:
//! they lack the shards that are new, merged or removed, so the nodes name each other instead.

use crate::api::error::{invalid_response, is_transient, user_error};
use crate::client::Fs;
use crate::conn::retry::{Backoff, Retry};
use crate::rpc::component::RequestFrame;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::ClientRequest;
use dfs_proto::call::{ClientCall, client as call};
use dfs_proto::watch::{
    Answer, Point, Position, WatchQuery, WatchRequest, WatchResponse, WatchScope,
};
use std::time::Duration;

/// Time that a node has to respond, beyond the wait of a poll. It covers the wait for transactions
/// in doubt.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

impl Fs<'_> {
    /// Returns a shard's place in a scope.
    pub(super) async fn position(
        self,
        scope: &WatchScope,
        shard: GroupId,
        point: Point,
    ) -> Result<Position> {
        let request = WatchRequest {
            scope: scope.clone(),
            shard,
            query: WatchQuery::Position(point),
        };
        match self.ask_shard(request, None).await? {
            (Answer::Position(position), _) => Ok(position),
            _ => Err(invalid_response("the position of a shard")),
        }
    }

    /// Sends a request, first to the node `first` if there is one. Returns the answer, and the best
    /// node for the next request.
    ///
    /// # Errors
    /// `unavailable` if no replica serves it within the client's timeout.
    pub(super) async fn ask_shard(
        self,
        request: WatchRequest,
        first: Option<NodeId>,
    ) -> Result<(Answer, NodeId)> {
        let pool = self.rpc.pool();
        let shard = request.shard;
        let limit = match request.query {
            WatchQuery::Poll { wait_ms, .. } => Duration::from_millis(wait_ms.into()),
            _ => Duration::ZERO,
        } + RESPONSE_TIMEOUT;
        let frame = self.rpc.encode_request(&ClientRequest::Watch(request));
        let mut target = first.or_else(|| pool.reachable_leader(shard));
        let mut tried = Vec::new();
        let mut retry = None;
        loop {
            let sent = self.send_to(&mut target, tried.last().copied(), &frame, limit);
            // A watch changes nothing.
            let response = sent.await.map_err(Error::without_effect);
            let node = target.take();
            let cause = match (response, node) {
                (Ok(WatchResponse::Changes { page, leader }), Some(node)) => {
                    pool.learn_nodes(leader.as_slice());
                    return Ok((Answer::Changes(page), leader.map_or(node, |it| it.node)));
                }
                (Ok(WatchResponse::Position(position)), Some(node)) => {
                    return Ok((Answer::Position(position), node));
                }
                (Ok(WatchResponse::Elsewhere(others)), _) => {
                    pool.learn_nodes(&others);
                    let mut others = others.iter().map(|it| it.node);
                    target = others.find(|other| !tried.contains(other));
                    if target.is_none() {
                        tried.clear();
                    }
                    Error::unavailable(format!("no replica of shard {shard} can serve the watch"))
                }
                (Ok(_), None) => return Err(invalid_response("changes")),
                (Err(error), _) if is_transient(&error) => error,
                (Err(error), _) => return Err(error),
            };
            tried.retain(|it| Some(*it) != node);
            tried.extend(node);
            let retry =
                retry.get_or_insert_with(|| Retry::within(self.rpc.timeout()).with_warning());
            let backoff = target.map_or(Backoff::Quick, |_| Backoff::Immediate);
            let paused = retry.pause(&*self.client.env().rng, cause, backoff).await;
            paused.map_err(user_error)?;
        }
    }

    /// Makes one attempt at `target`, or else at any node but `except`, which it stores in `target`.
    async fn send_to(
        self,
        target: &mut Option<NodeId>,
        except: Option<NodeId>,
        frame: &RequestFrame,
        limit: Duration,
    ) -> Result<WatchResponse> {
        let pool = self.rpc.pool();
        let dial_timeout = pool.dial_timeout(RESPONSE_TIMEOUT);
        let conn = match *target {
            Some(node) => pool.connect_to(node, dial_timeout).await?,
            None => pool.connect_any(except, dial_timeout).await?,
        };
        *target = Some(conn.node);
        call::Watch::decode_response(&conn.poll(&*pool.dialer, frame.bytes(), limit).await?)
    }
}
