//! Connects a simulated client process to the cluster, through the client library or directly.

use crate::harness::config::PORT;
use crate::harness::network::address_of;
use crate::harness::socket::Sockets;
use dfs_client::{Client, ConnectOptions};
use dfs_core::error::{Code, Result};
use dfs_env::Env;
use dfs_net::{ALPN_CLIENT, ClientTls, Connection, Endpoint};
use std::time::Duration;

/// How far the port of a process's second client is above that of its first.
const SECOND_PORT_OFFSET: u16 = 10_000;

/// Connects a client process to the cluster.
#[derive(Clone)]
pub struct Connector {
    pub env: Env,
    options: ConnectOptions,
    sockets: Sockets,
}

impl Connector {
    pub fn new(env: Env, options: ConnectOptions, sockets: Sockets) -> Connector {
        Connector {
            env,
            options,
            sockets,
        }
    }

    /// Returns the connector of a second client in the same process, with another identity.
    pub fn with_identity(&self, tls: ClientTls) -> Connector {
        let mut second = self.on_next_port();
        second.options.tls = tls;
        second
    }

    /// Returns the connector of another client in the same process. Two clients cannot share a port.
    pub fn on_next_port(&self) -> Connector {
        let mut second = self.clone();
        let port = self.sockets.at.port() + SECOND_PORT_OFFSET;
        second.sockets.at.set_port(port);
        second
    }

    /// Makes the client wait for a lost quorum, as a mount does.
    pub fn waiting_for_quorum(mut self) -> Connector {
        self.options.wait_for_quorum = true;
        self
    }

    /// Connects, retrying until it succeeds.
    pub async fn connect(&self) -> Client {
        loop {
            let connecting = Client::connect_with_sockets(
                self.env.clone(),
                self.options.clone(),
                Box::new(self.sockets.clone()),
            );
            match connecting.await {
                Ok(client) => return client,
                // Clock skew can make certificates invalid, which is also temporary.
                Err(error) => assert!(
                    matches!(error.code, Code::Unavailable | Code::Denied),
                    "{error}"
                ),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Raw access to nodes, bypassing the client library.
impl Connector {
    pub fn endpoint(&self) -> Result<Endpoint> {
        self.sockets.endpoint(&self.env, None)
    }

    /// Opens an authenticated connection that can carry arbitrary bytes.
    pub async fn connection(&self, endpoint: &Endpoint, to: usize) -> Result<Connection> {
        let timeout = Duration::from_secs(2);
        let to = address_of(to, PORT);
        let tls = &self.options.tls;
        endpoint.connect(to, ALPN_CLIENT, tls, timeout).await
    }
}
