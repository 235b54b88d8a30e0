//! What every component may know about its own node. It does not change while the node runs.

use dfs_core::error::Error;
use dfs_core::types::{ClusterId, NodeId};
use dfs_env::Env;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Notify;

/// Terminates the process; the argument is the cause.
pub(crate) type OnExit = Arc<dyn Fn(&Error) + Send + Sync>;

/// The identity and fixed configuration of this node.
pub(crate) struct Local {
    pub env: Env,
    pub id: NodeId,
    pub cluster: ClusterId,
    /// The HOST:PORT advertised at startup; `Peers` has the current one.
    pub address: String,
    pub zone: String,
    pub rack: String,
    /// The capacity that this node declares, in units of weight.
    pub weight: u32,
    /// The `max_failures` setting.
    pub max_failures: u32,
    /// The data directory.
    pub data: PathBuf,
    /// Terminates the process after a fatal error.
    pub on_exit: OnExit,
    /// Triggers a node heartbeat ahead of schedule.
    pub heartbeat_now: Arc<Notify>,
}
