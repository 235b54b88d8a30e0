//! Runs the conversion of cold files inside `dfs serve`. It is a client of its own node.

use dfs_client::{
    Client, ClientTls, ColdConverter, ColdDir, ConnectOptions, ConverterHost, MemoryPool,
};
use dfs_core::config::Congestion;
use dfs_core::config::cluster::Setting;
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_node::NodeHandle;
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// Memory for the chunks that it reads, and for those that it sends. The gateways have their own.
const TRANSFER_BYTES: u64 = 32 * MIB;

/// Converts the cold files of the node's directories until the future is dropped.
pub(super) fn convert_cold_files(
    node: &Arc<NodeHandle>,
    congestion: Congestion,
) -> BoxFuture<'static, ()> {
    let host = Host {
        node: node.clone(),
        congestion,
        client: Mutex::default(),
    };
    let converter = ColdConverter::new(node.env(), Arc::new(host));
    // Weak, because the converter holds the node.
    let observed = Arc::downgrade(&converter);
    node.add_metrics(move |registry| {
        if let Some(converter) = observed.upgrade() {
            converter.register(registry);
        }
    });
    converter.run(node.runner())
}

/// Returns the options of a client that reaches the node within this process, with its rights.
pub(super) fn local_client_options(node: &NodeHandle) -> Result<ConnectOptions> {
    let tls = ClientTls::new(&node.credentials())?;
    let local = node.local_endpoint()?;
    let mut options = ConnectOptions::new(vec![local.address().to_string()], tls);
    options.local_node = Some(local);
    Ok(options)
}

struct Host {
    node: Arc<NodeHandle>,
    congestion: Congestion,
    /// With the changes of the node's certificate. `None` until there is work.
    client: Mutex<Option<(Client, watch::Receiver<()>)>>,
}

impl ConverterHost for Host {
    fn cold_dirs(&self) -> Vec<ColdDir> {
        self.node.cold_dirs()
    }

    fn setting(&self, setting: Setting) -> u64 {
        self.node.setting(setting)
    }

    fn client(&self) -> BoxFuture<'_, Result<Client>> {
        Box::pin(async move {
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
        })
    }
}
