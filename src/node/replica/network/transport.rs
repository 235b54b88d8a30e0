//! Carries Raft messages over the peer connections. Messages queued for the same node are batched
//! into one request with one response. Raft heartbeats of all groups wait briefly for each other
//! and are sent together.

use crate::peers::{Peers, ensure_result_count};
use crate::replica::network::snapshot_transfer;
use bytes::Bytes;
use dfs_core::codec::segments::Segments;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{MIB, RAFT_MESSAGES_MAX};
use dfs_core::types::NodeId;
use dfs_env::Env;
use dfs_env::worker::detach;
use dfs_proto::call::{self, PeerCall};
use dfs_proto::{OutgoingRaftMessage, PeerRequest};
use dfs_raft::{BuiltRaftSnapshot, PeerTransport, Route, SendMode};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// How often the Raft thread yields to collect heartbeats for the same node: all leaders send
/// theirs in the same tick, and each takes a few polls to get here. It is not a timed delay,
/// because a read that arrives while a heartbeat is in flight waits for its response.
const HEARTBEAT_YIELDS: usize = 2;
/// Maximum bytes in one batch; a single message may be larger.
const BATCH_BYTES_MAX: usize = 4 * MIB as usize;
/// Maximum number of queued messages per node; beyond it the node is reported as unreachable.
const QUEUED_MAX: usize = 4_096;
/// Maximum number of batches in flight to one node. Appends of different groups wait for different
/// disk writes.
const IN_FLIGHT_MAX: usize = 64;

type ResponseSender = oneshot::Sender<Result<Bytes>>;

struct QueuedMessage {
    message: OutgoingRaftMessage,
    timeout: Duration,
    response_tx: ResponseSender,
}

/// The send queues for one node.
#[derive(Clone)]
struct Queues {
    immediate: mpsc::Sender<QueuedMessage>,
    heartbeats: mpsc::Sender<QueuedMessage>,
}

/// [`PeerTransport`] over [`Peers`].
pub struct Transport {
    env: Env,
    raft_env: Env,
    peers: Arc<Peers>,
    queues: Mutex<BTreeMap<NodeId, Queues>>,
}

impl Transport {
    /// Tasks run on `env`, except those that batch heartbeats, which run on `raft_env`. Sending
    /// must not run on `raft_env`, because it does the work of the whole connection.
    pub fn new(env: Env, raft_env: Env, peers: Arc<Peers>) -> Arc<Transport> {
        Arc::new(Transport {
            env,
            raft_env,
            peers,
            queues: Mutex::default(),
        })
    }

    fn queues(&self, node: NodeId) -> Queues {
        let mut all = self.queues.lock();
        if !all.contains_key(&node) {
            // The tasks for nodes that have left the cluster end with their queues.
            let members = self.peers.addresses();
            all.retain(|id, _| members.iter().any(|member| member.node == *id));
        }
        let made = all.entry(node).or_insert_with(|| Queues {
            immediate: self.queue(node, SendMode::Immediate),
            heartbeats: self.queue(node, SendMode::Heartbeat),
        });
        made.clone()
    }

    fn queue(&self, node: NodeId, kind: SendMode) -> mpsc::Sender<QueuedMessage> {
        let (send, receive) = mpsc::channel(QUEUED_MAX);
        let home = match kind {
            SendMode::Immediate | SendMode::Unbatched => &self.env,
            SendMode::Heartbeat => &self.raft_env,
        };
        let env = self.env.clone();
        let batcher = batch_loop(env, home.clone(), self.peers.clone(), node, kind, receive);
        home.spawn.spawn("raft messages", Box::pin(batcher));
        send
    }
}

impl PeerTransport for Transport {
    fn call(
        &self,
        route: Route,
        mode: SendMode,
        message: Segments,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let Route {
                node, group, to, ..
            } = route;
            let (response_tx, response_rx) = oneshot::channel();
            let message = OutgoingRaftMessage {
                group,
                to,
                encoded: message,
            };
            let queued = QueuedMessage {
                message,
                timeout,
                response_tx,
            };
            let full =
                |_| Error::unavailable(format!("too many messages are queued for node {node}"));
            let queues = self.queues(node);
            match mode {
                SendMode::Immediate => queues.immediate.try_send(queued).map_err(full)?,
                SendMode::Heartbeat => queues.heartbeats.try_send(queued).map_err(full)?,
                SendMode::Unbatched => {
                    let env = self.env.clone();
                    let peers = self.peers.clone();
                    send(env, peers, node, mode, vec![queued]).await;
                }
            }
            let dropped = |_| Error::unavailable("the node is stopping");
            response_rx.await.map_err(dropped)?
        })
    }

    fn round_trip(&self, node: NodeId) -> Duration {
        self.peers.round_trip(node)
    }

    fn queue_allowance(&self, node: NodeId) -> Duration {
        self.peers.queue_allowance(node)
    }

    fn is_silent(&self, node: NodeId, wait: Duration) -> BoxFuture<'_, bool> {
        Box::pin(self.peers.is_silent(node, wait))
    }

    fn send_raft_snapshot<'a>(
        &'a self,
        route: Route,
        header: Bytes,
        snapshot: &'a BuiltRaftSnapshot,
    ) -> BoxFuture<'a, Result<Bytes>> {
        let file = &snapshot.file;
        Box::pin(snapshot_transfer::send(
            &self.env,
            &self.peers,
            route,
            header,
            file,
        ))
    }
}

/// Batches the messages queued for one node and sends them, until its queue is dropped.
/// Connection work runs on `env`; this task and those that wait for responses run on `home`.
async fn batch_loop(
    env: Env,
    home: Env,
    peers: Arc<Peers>,
    node: NodeId,
    kind: SendMode,
    mut queue: mpsc::Receiver<QueuedMessage>,
) {
    let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let yields = match kind {
        SendMode::Immediate | SendMode::Unbatched => 0,
        SendMode::Heartbeat => HEARTBEAT_YIELDS,
    };
    let mut carried_over = None;
    loop {
        let first = match carried_over.take() {
            None => queue.recv().await,
            carried_over => carried_over,
        };
        let Some(first) = first else {
            return;
        };
        for _ in 0..yields {
            tokio::task::yield_now().await;
        }
        let permit = in_flight.clone().acquire_owned().await;
        let permit = permit.expect("never closed");
        let mut bytes = first.message.encoded.bytes();
        let mut batch = vec![first];
        while batch.len() < RAFT_MESSAGES_MAX
            && let Ok(more) = queue.try_recv()
        {
            bytes += more.message.encoded.bytes();
            if bytes > BATCH_BYTES_MAX {
                carried_over = Some(more);
                break;
            }
            batch.push(more);
        }
        let sending = send(env.clone(), peers.clone(), node, kind, batch);
        let sending = async move {
            sending.await;
            drop(permit);
        };
        home.spawn.spawn("raft messages", Box::pin(sending));
    }
}

/// Sends a batch and distributes the responses. Heartbeats are sent from a task on `env`, so that
/// all their responses wake the Raft thread only once.
async fn send(
    env: Env,
    peers: Arc<Peers>,
    node: NodeId,
    kind: SendMode,
    batch: Vec<QueuedMessage>,
) {
    let timeout = batch.iter().map(|queued| queued.timeout).max();
    let timeout = timeout.unwrap_or_default();
    let mut messages = Vec::with_capacity(batch.len());
    let mut senders = Vec::with_capacity(batch.len());
    for queued in batch {
        messages.push(queued.message);
        senders.push(queued.response_tx);
    }
    let responded = match kind {
        SendMode::Immediate | SendMode::Unbatched => {
            let frame = OutgoingRaftMessage::encode_all(PeerRequest::Raft, messages);
            peers.call_encoded(node, &frame, timeout).await
        }
        SendMode::Heartbeat => {
            let frame = OutgoingRaftMessage::encode_all(PeerRequest::RaftHeartbeats, messages);
            let task = async move { peers.call_encoded(node, &frame, timeout).await };
            detach(&env, "heartbeats", Box::pin(task)).await
        }
    };
    let replies = responded
        .and_then(call::Raft::response)
        .and_then(|replies| {
            ensure_result_count(&replies, senders.len())?;
            Ok(replies)
        });
    match replies {
        Ok(replies) => {
            for (channel, reply) in senders.into_iter().zip(replies) {
                let missing = || {
                    Error::unavailable(format!(
                        "the replica on node {node} is missing, or did not respond in time"
                    ))
                };
                // The receiver may have given up.
                let _ = channel.send(reply.ok_or_else(missing));
            }
        }
        Err(error) => {
            for channel in senders {
                let _ = channel.send(Err(error.clone()));
            }
        }
    }
}
