//! A client that reaches its node within the process, with the node's rights.

use dfs_client::{Client, ClientTls, ConnectOptions, MemoryPool};
use dfs_core::config::Congestion;
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_node::NodeHandle;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// Memory for the chunks that it reads, and for those that it sends. The gateways have their own.
const TRANSFER_BYTES: u64 = 32 * MIB;

/// Returns the options of such a client.
pub(super) fn local_client_options(node: &NodeHandle) -> Result<ConnectOptions> {
    let tls = ClientTls::new(&node.credentials())?;
    let local = node.local_endpoint()?;
    let mut options = ConnectOptions::new(vec![local.address().to_string()], tls);
    options.local_node = Some(local);
    Ok(options)
}

/// The client of a node's background work. It connects when there is work.
pub(super) struct LocalClient {
    pub(super) node: Arc<NodeHandle>,
    congestion: Congestion,
    /// With the changes of the node's certificate.
    client: Mutex<Option<(Client, watch::Receiver<()>)>>,
}

impl LocalClient {
    pub(super) fn new(node: Arc<NodeHandle>, congestion: Congestion) -> Arc<LocalClient> {
        Arc::new(LocalClient {
            node,
            congestion,
            client: Mutex::default(),
        })
    }

    /// Returns the client, with the node's current certificate.
    pub(super) async fn get(&self) -> Result<Client> {
        let mut connected = self.client.lock().await;
        if let Some((client, changes)) = &mut *connected {
            if changes.has_changed().unwrap_or(false) {
                changes.mark_unchanged();
                client.set_tls(ClientTls::new(&self.node.credentials())?);
            }
            return Ok(client.clone());
        }
        let changes = self.node.credential_changes();
        let mut options = local_client_options(&self.node)?;
        options.memory = MemoryPool::new(TRANSFER_BYTES, TRANSFER_BYTES);
        options.congestion = self.congestion;
        let client = Client::connect(self.node.env(), options).await?;
        *connected = Some((client.clone(), changes));
        Ok(client)
    }
}
