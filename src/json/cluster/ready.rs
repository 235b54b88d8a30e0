//! Pure: the JSON forms of the ready lines of `dfs serve`, `dfs mount` and `dfs demo`.

use dfs_core::types::{ClusterId, NodeId};
use serde::Serialize;
use std::net::SocketAddr;

/// The ready line of `dfs serve`.
#[derive(Serialize)]
pub struct NodeReadyJson {
    pub ready: bool,
    pub node: NodeId,
    pub listen: SocketAddr,
    #[serde(serialize_with = "crate::values::text")]
    pub cluster: ClusterId,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3: Option<SocketAddr>,
}

/// The ready line of `dfs csi`.
#[derive(Serialize)]
pub struct CsiReadyJson<'a> {
    pub ready: bool,
    pub endpoint: &'a str,
}

/// The ready line of `dfs mount`.
#[derive(Serialize)]
pub struct MountReadyJson<'a> {
    pub ready: bool,
    pub mount: &'a str,
}

/// The ready line of `dfs demo`.
#[derive(Serialize)]
pub struct DemoReadyJson<'a> {
    pub ready: bool,
    pub data: String,
    pub temporary: bool,
    pub identity: String,
    /// The value for `--cluster`.
    pub cluster: String,
    pub access_key: &'a str,
    pub secret_key: &'a str,
    pub nodes: Vec<DemoNodeJson<'a>>,
}

/// A node of a demo.
#[derive(Serialize)]
pub struct DemoNodeJson<'a> {
    pub node: NodeId,
    pub name: &'a str,
    pub zone: &'a str,
    pub pid: Option<u32>,
    #[serde(flatten)]
    pub addresses: DemoAddresses,
    pub console: String,
}

impl DemoNodeJson<'_> {
    /// Returns the document that reports an event of this node, such as its exit.
    pub fn event(&self, event: &str) -> serde_json::Value {
        serde_json::json!({"event": event, "node": self})
    }
}

/// The addresses of a node: UDP for nodes and clients, TCP for the gateways.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub struct DemoAddresses {
    pub listen: SocketAddr,
    pub http: SocketAddr,
    pub s3: SocketAddr,
}
