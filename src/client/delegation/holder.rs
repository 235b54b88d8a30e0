//! [`Holder`]: the state behind its lock, and waiting for a change of it.

use super::queue::QueuedChange;
use super::state::State;
use crate::client::Client;
use crate::download::cache::ChunkCache;
use crate::rpc::component::Rpc;
use crate::state::lease_time::lease_clock;
use dfs_core::error::{Error, Result};
use dfs_core::types::DfsPath;
use dfs_proto::delegation::HolderId;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Options for [`Client::with_delegations`](crate::Client::with_delegations).
#[derive(Clone, Debug)]
pub struct DelegationOptions {
    /// The client asks only for delegations at or below this directory.
    pub root: DfsPath,
    /// It also asks for write delegations, and reports small changes as done once they are queued.
    pub write_behind: bool,
    /// The cache of its file handles, into which it prefetches small files.
    pub cache: ChunkCache,
}

/// The delegations of one client. Cloning is cheap.
#[derive(Clone)]
pub(super) struct Holder {
    /// Its requests are not intercepted.
    pub rpc: Rpc,
    /// The client without this holder, for prefetching.
    pub client: Client,
    pub options: DelegationOptions,
    state: Arc<Mutex<State>>,
    changed: Arc<Notify>,
}

impl Holder {
    pub fn new(client: &Client, options: DelegationOptions) -> Holder {
        let rpc = client.rpc.as_holder(None);
        let state = State::new(HolderId(rpc.env().rng.bytes16()));
        Holder {
            rpc,
            client: client.clone(),
            options,
            state: Arc::new(Mutex::new(state)),
            changed: Arc::default(),
        }
    }

    /// Returns the time of the lease clock.
    pub fn now(&self) -> Duration {
        lease_clock(self.rpc.env())
    }

    /// Runs `work` under the lock, with the time of the lease clock.
    pub fn locked<T>(&self, work: impl FnOnce(&mut State, Duration) -> T) -> T {
        let mut state = self.state.lock();
        state.tree.limit_memory();
        work(&mut state, self.now())
    }

    /// Like [`locked`](Self::locked), for a change that a task may be waiting for.
    pub fn update<T>(&self, work: impl FnOnce(&mut State, Duration) -> T) -> T {
        let output = self.locked(work);
        self.wake();
        output
    }

    pub fn wake(&self) {
        self.changed.notify_waiters();
    }

    /// Calls `poll` after each update, until it returns a value.
    pub async fn wait_for<T>(&self, mut poll: impl FnMut(&mut State, Duration) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(output) = self.locked(&mut poll) {
                return output;
            }
            changed.await;
        }
    }

    pub async fn wait_until(&self, holds: impl Fn(&mut State) -> bool) {
        self.wait_for(|state, _| holds(state).then_some(())).await;
    }

    /// Has the queue sent at once, up to the last change that `matters`, and waits until that is
    /// committed or lost.
    pub async fn drain(&self, matters: impl Fn(&QueuedChange) -> bool) {
        let last = self.locked(|state, _| state.queue.last_where(matters));
        if last > 0 {
            self.update(|state, _| state.queue.wanted = state.queue.wanted.max(last));
            self.wait_until(|state| state.queue.is_past(last)).await;
        }
    }

    /// Limits a wait for the queue to the client's timeout.
    pub async fn in_time<T>(&self, wait: impl Future<Output = T>) -> Result<T> {
        tokio::time::timeout(self.rpc.timeout(), wait)
            .await
            .map_err(|_| {
                Error::unavailable(
                    "earlier changes are still queued, because the cluster does not respond",
                )
                .hint("run `dfs status` to see what is down")
            })
    }
}
