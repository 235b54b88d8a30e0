//! What other parts of the process, namely the gateways, may ask of a running node.

use crate::auth::access_keys::invalid_key;
use crate::auth::audit::event::{Action, Actor, Event};
use crate::auth::audit::request::key_id;
use crate::cluster::accounts::parse_version;
use crate::node::Node;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ClusterId, Credentials, NodeId, SecretKey};
use dfs_env::Env;
use dfs_proto::{CallerInfo, NodeState};
use prometheus_client::registry::Registry;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The first release that can decode `ClientRequest::ForKey`.
const GATEWAYS_SINCE: [u64; 3] = [0, 17, 0];

/// A running node.
pub struct NodeHandle {
    node: Arc<Node>,
    listen: SocketAddr,
    /// All nodes have been seen to serve gateways. There are no downgrades.
    is_cluster_upgraded: AtomicBool,
}

impl NodeHandle {
    pub(crate) fn new(node: Arc<Node>, listen: SocketAddr) -> NodeHandle {
        NodeHandle {
            node,
            listen,
            is_cluster_upgraded: false.into(),
        }
    }

    /// Returns this node's id.
    pub fn id(&self) -> NodeId {
        self.node.local.id
    }

    /// Returns the cluster that the node belongs to.
    pub fn cluster(&self) -> ClusterId {
        self.node.local.cluster
    }

    /// Returns the node's environment, whose wall clock follows the majority of the nodes.
    pub fn env(&self) -> Env {
        self.node.env.clone()
    }

    /// Returns the UDP address that the node is bound to.
    pub fn listen(&self) -> SocketAddr {
        self.listen
    }

    /// Returns the node's current certificate and key. The node renews them from time to time.
    pub fn credentials(&self) -> Credentials {
        self.node.auth.identity().credentials()
    }

    /// Returns the secret of an access key, and the caller that the key stands for.
    ///
    /// # Errors
    /// `denied` if the key is unknown, removed or expired; `unavailable` if this node cannot tell, or
    /// if some node is too old to serve a gateway.
    pub async fn open_key(&self, id: &str) -> Result<(SecretKey, CallerInfo)> {
        self.ensure_upgraded()?;
        let (secret, caller) = self.node.auth.open_access_key(id).await?;
        Ok((secret, self.node.describe(&caller)))
    }

    /// Records in the audit log that a client of a gateway failed to authenticate with this key.
    pub fn audit_rejection(&self, id: &str, remote: SocketAddr) {
        let actor = Actor {
            remote: Some(remote),
            ..Actor::default()
        };
        let action = Action::new("key check").with(json!({"key": key_id(id)}));
        let event = Event::new(actor, action, Some(&invalid_key()));
        self.node.auth.audit().record(&event);
    }

    /// Returns the node's metrics in Prometheus text format. Some are for administrators only.
    pub fn metrics(&self, is_admin: bool) -> String {
        self.node.status.metrics_text(is_admin)
    }

    /// Has every later scrape call `register`, which adds metrics from outside the node.
    pub fn add_metrics(&self, register: impl Fn(&mut Registry) + Send + Sync + 'static) {
        self.node.status.metrics().add_source(Box::new(register));
    }

    /// Checks that this node can serve a gateway: it has no fault that hinders one, the root group
    /// and the shard of `/` have a quorum, and all nodes are upgraded.
    ///
    /// # Errors
    /// `unavailable`, with the cause.
    pub fn ensure_ready(&self) -> Result<()> {
        self.node.cluster.ensure_ready()?;
        self.ensure_upgraded()
    }

    fn ensure_upgraded(&self) -> Result<()> {
        if self.is_cluster_upgraded.load(Ordering::Relaxed) {
            return Ok(());
        }
        let view = self.node.cluster.view();
        let old = view.cluster.nodes.iter().find(|info| {
            info.state != NodeState::Removed && parse_version(&info.version) < Some(GATEWAYS_SINCE)
        });
        if let Some(old) = old {
            let (node, version) = (old.node, &old.version);
            let why = format!("cannot serve S3 or HTTP while node {node} runs dfs {version}");
            return Err(Error::unavailable(why).hint("upgrade all nodes to 0.17 or newer"));
        }
        self.is_cluster_upgraded.store(true, Ordering::Relaxed);
        Ok(())
    }
}
