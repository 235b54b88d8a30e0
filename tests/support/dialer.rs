//! Connects to real nodes from the test process, to send requests that the command line does not.

use dfs_core::error::Error;
use dfs_core::types::Credentials;
use dfs_env::{Env, real};
use dfs_identity::Identity;
use dfs_net::{ClientTls, Connection, Endpoint};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// Timeout of a connection attempt to a node on loopback.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A client endpoint inside the test process.
pub struct Dialer {
    pub runtime: tokio::runtime::Runtime,
    pub env: Env,
    pub endpoint: Endpoint,
}

impl Dialer {
    pub fn new() -> Dialer {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let env = real::env(runtime.handle().clone());
        let any: SocketAddr = "0.0.0.0:0".parse().unwrap();
        let endpoint = runtime.block_on(Endpoint::bind(&env, any, None)).unwrap();
        Dialer {
            runtime,
            env,
            endpoint,
        }
    }

    pub fn dial(
        &self,
        to: &str,
        alpn: &'static [u8],
        with: &Credentials,
    ) -> Result<Connection, Error> {
        self.dial_as(to, alpn, &ClientTls::new(with).unwrap())
    }

    pub fn dial_as(
        &self,
        to: &str,
        alpn: &'static [u8],
        tls: &ClientTls,
    ) -> Result<Connection, Error> {
        let to = to.parse().unwrap();
        let dialled = self.endpoint.connect(to, alpn, tls, DIAL_TIMEOUT);
        self.runtime.block_on(dialled)
    }
}

pub fn load_credentials(file: &Path) -> Credentials {
    Identity::load(file).unwrap().credentials
}
