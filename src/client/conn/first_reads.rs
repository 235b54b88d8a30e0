//! Sends the reads with which a command starts together with the client's first hello, which saves a
//! round trip. Part of the connection pool.
//!
//! A request later takes the response only if it is the same frame, and would go over the same
//! connection. So routing, retries and the check of the node's incarnation work as for any request.
//!
//! Invariants of [`FirstReads`]:
//! 1. A response is used at most once.
//! 2. None is used after the client has started any other request, which may be a change.

use crate::api::options::FirstRead;
use crate::conn::retry::READ_ATTEMPT_TIMEOUT;
use crate::conn::transport::Transport;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_env::Env;
use dfs_proto::RequestHeader;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The reads that were announced for a new client.
#[derive(Default)]
pub(crate) struct FirstReads {
    unsent: Mutex<Vec<Bytes>>,
    sent: Mutex<Vec<SentRead>>,
    /// The time that a node has for each.
    timeout: Duration,
}

/// A read that is in flight, or whose response has arrived.
pub(crate) struct SentRead {
    frame: Bytes,
    transport: Arc<dyn Transport>,
    response: oneshot::Receiver<Result<Bytes>>,
}

impl FirstReads {
    pub(crate) fn new(reads: Vec<FirstRead>, client_timeout: Duration) -> FirstReads {
        let encode = |read: FirstRead| {
            let (level, request) = read.into_request();
            request.encode_with(&RequestHeader::at_level(level))
        };
        FirstReads {
            unsent: Mutex::new(reads.into_iter().map(encode).collect()),
            sent: Mutex::default(),
            timeout: READ_ATTEMPT_TIMEOUT.min(client_timeout),
        }
    }

    /// Sends the reads on a new connection, unless an earlier one has got them.
    pub(crate) fn send(&self, env: &Env, transport: &Arc<dyn Transport>) {
        let frames = std::mem::take(&mut *self.unsent.lock());
        for frame in frames {
            let (sender, response) = oneshot::channel();
            self.sent.lock().push(SentRead {
                frame: frame.clone(),
                transport: Arc::clone(transport),
                response,
            });
            let transport = Arc::clone(transport);
            let timeout = self.timeout;
            let call = async move {
                // The read may have been discarded.
                let _ = sender.send(transport.call(&frame, timeout).await);
            };
            env.spawn.spawn("first read", Box::pin(call));
        }
    }

    /// Removes and returns the read with this frame. If there is none, discards all (invariant 2).
    pub(crate) fn take(&self, frame: &[u8]) -> Option<SentRead> {
        let mut sent = self.sent.lock();
        let position = sent.iter().position(|read| read.frame == frame);
        if position.is_none() {
            sent.clear();
        }
        position.map(|position| sent.swap_remove(position))
    }
}

impl SentRead {
    pub(crate) fn is_on(&self, transport: &Arc<dyn Transport>) -> bool {
        Arc::ptr_eq(&self.transport, transport)
    }

    pub(crate) async fn response(self) -> Result<Bytes> {
        let stopped = |_| Error::unavailable("this process is stopping");
        self.response.await.map_err(stopped)?
    }
}
