//! Remembers between runs which leader served a client first, so that the next client dials that
//! node first. Consecutive commands mostly use the same shard.
//!
//! The file `leader` in the state directory has one line `NODE ADDRESS`. It only orders the nodes that
//! a client would dial anyway. So an outdated line, or one of another cluster, costs only time.

use crate::conn::address_cache::AddressCache;
use dfs_core::types::NodeId;
use dfs_env::Env;
use dfs_proto::NodeAddress;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The default remembers nothing.
#[derive(Debug, Default)]
pub(crate) struct LastLeader {
    file: Option<AddressCache>,
    loaded: OnceLock<(NodeId, SocketAddr)>,
    /// No leader has served this client yet.
    is_due: AtomicBool,
}

impl LastLeader {
    pub(crate) fn new(state_dir: Option<&Path>) -> LastLeader {
        LastLeader {
            file: state_dir.map(|dir| AddressCache::at(dir.join("leader"))),
            loaded: OnceLock::new(),
            is_due: AtomicBool::new(state_dir.is_some()),
        }
    }

    pub(crate) async fn load(&self, env: &Env) {
        let Some(file) = self.file.clone() else {
            return;
        };
        if let Some(line) = env.run_blocking(move || file.read()).await.pop()
            && let Ok(address) = line.address.parse()
        {
            self.loaded.get_or_init(|| (line.node, address));
        }
    }

    /// Returns the leader of the previous run, until this client has found one itself.
    pub(crate) fn to_dial_first(&self) -> Option<(NodeId, SocketAddr)> {
        let is_due = self.is_due.load(Ordering::Relaxed);
        self.loaded.get().copied().filter(|_| is_due)
    }

    /// Records a leader that has served a request. Writes the file only for the first one, and only if
    /// it differs.
    pub(crate) async fn record(&self, env: &Env, node: NodeId, address: SocketAddr) {
        if self.is_due.swap(false, Ordering::Relaxed)
            && self.loaded.get() != Some(&(node, address))
            && let Some(file) = self.file.clone()
        {
            let address = address.to_string();
            let write = move || file.write(&[NodeAddress { node, address }]);
            if let Err(error) = Box::pin(env.run_blocking(write)).await {
                tracing::debug!(%error, "cannot save the leader's address");
            }
        }
    }
}
