//! What the state machines of one node share.

use crate::replica::metrics::ReplicaMetrics;
use crate::replica::prefixes::PrefixTable;
use crate::replica::state_machine::marked::MarkedViews;
use crate::replica::state_machine::spool::SPOOL_DIR;
use crate::replica::state_machine::suspects::SuspectGroups;
use dfs_core::types::{GroupId, NodeId};
use dfs_env::Env;
use dfs_store::meta::MetaStore;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Notify;

/// The resources of all state machines of a node, and the listeners for their events.
pub struct MachineContext {
    /// Runs the Raft cores and timers, which must never wait for other work. Applies run on its
    /// blocking pool, so that reads cannot delay them.
    pub raft_env: Env,
    pub store: Arc<MetaStore>,
    /// This node.
    pub node: NodeId,
    /// Directory in which Raft snapshots are spooled.
    pub spool: PathBuf,
    /// Staged changes are published once they reach this many bytes.
    pub applied_bytes_max: usize,
    /// Groups whose records were found corrupt.
    pub suspects: SuspectGroups,
    /// Notified when the records of the local root replica change.
    pub root_changed: Notify,
    /// The shards whose records have changed there, until this node takes them as root leader.
    pub changed_shards: Mutex<BTreeSet<GroupId>>,
    /// The prefixes of the local shard replicas. It may list one that is not running.
    pub(crate) prefixes: RwLock<PrefixTable>,
    /// Notified when the store has a replica that is still to be started, as after a split.
    pub replica_added: Notify,
    pub metrics: ReplicaMetrics,
    pub(super) marked: MarkedViews,
}

impl MachineContext {
    /// `data` is the node's data directory.
    pub fn new(
        raft_env: Env,
        store: Arc<MetaStore>,
        node: NodeId,
        data: &Path,
        applied_bytes_max: usize,
    ) -> Arc<MachineContext> {
        Arc::new(MachineContext {
            raft_env,
            store,
            node,
            spool: data.join(SPOOL_DIR),
            applied_bytes_max,
            suspects: SuspectGroups::default(),
            root_changed: Notify::new(),
            changed_shards: Mutex::default(),
            prefixes: RwLock::default(),
            replica_added: Notify::new(),
            metrics: ReplicaMetrics::default(),
            marked: MarkedViews::default(),
        })
    }
}
