//! Runs the S3 gateway and the HTTP API inside `dfs serve`.

use super::first_start::create_buckets;
use super::local_client::local_client_options;
use dfs_client::{CallerInfo, Client, ClientTls, MemoryPool};
use dfs_core::config::cluster::Setting;
use dfs_core::config::{Congestion, GatewayConfig, Memory, ServerConfig};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, FileId, SecretKey};
use dfs_env::Env;
use dfs_env::real::limits::spare_open_files;
use dfs_gateway_s3::S3Options;
use dfs_gateway_server::bucket::Cors;
use dfs_gateway_server::expiry::run_on_schedule;
use dfs_gateway_server::{Gateway, Listener, LocalNode, Tls};
use dfs_node::NodeHandle;
use dfs_proto::notification::Subscription;
use dfs_proto::sign_in::{SignInRequest, SignInResponse};
use futures::future::{BoxFuture, OptionFuture, join_all};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// The connections of one gateway, if the limit on open files allows. Each may buffer 64 KiB.
const CONNECTIONS_MAX: u64 = 4_096;
/// With fewer, one S3 client could fill them all.
const CONNECTIONS_MIN: u64 = 64;

/// The gateways of a node, bound but not yet serving.
pub(super) struct Gateways {
    pub(super) http: Option<Listener>,
    pub(super) s3: Option<Listener>,
    tls: Option<Arc<Tls>>,
    config: GatewayConfig,
    memory: Memory,
    congestion: Congestion,
}

impl Gateways {
    /// Binds the ports, so that a mistake shows before the node starts. `tls` is from [`check`].
    pub(super) fn bind(server: &ServerConfig, tls: Option<Arc<Tls>>) -> Result<Gateways> {
        let config = server.gateway.clone();
        // The gateways must leave the node the files that it needs.
        let connections = (spare_open_files() / 2).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX) as u32;
        let bind = |flag: &str, address: SocketAddr| {
            let listener = Listener::bind(address, tls.clone(), connections)?;
            if tls.is_none() && !address.ip().to_canonical().is_loopback() {
                tracing::warn!(
                    "{flag} {address} is not encrypted, so others on the network can read its \
                     traffic; add --tls-cert and --tls-key"
                );
            }
            Ok::<_, Error>(listener)
        };
        Ok(Gateways {
            http: config.http.map(|at| bind("--http", at)).transpose()?,
            s3: config.s3.map(|at| bind("--s3", at)).transpose()?,
            tls,
            config,
            memory: server.memory.unwrap_or_default(),
            congestion: server.congestion.unwrap_or_default(),
        })
    }

    /// Creates a new cluster's buckets. Returns the client of the gateways; `None` if there are none.
    async fn prepare(
        &self,
        env: &Env,
        node: &NodeHandle,
        memory: &MemoryPool,
        directory: &DfsPath,
    ) -> Result<Option<Client>> {
        let has_gateway = self.http.is_some() || self.s3.is_some();
        if !has_gateway && node.first_buckets()?.is_empty() {
            return Ok(None);
        }
        let mut options = local_client_options(node)?;
        options.memory = memory.clone();
        options.congestion = self.congestion;
        let client = Client::connect(env.clone(), options).await?;
        create_buckets(node, &client, directory).await?;
        Ok(has_gateway.then_some(client))
    }

    /// Calls `ready` once requests can be served. Serves them until `stop` completes, and then waits
    /// for those in flight.
    pub(super) async fn serve(
        self,
        env: &Env,
        node: Arc<NodeHandle>,
        ready: impl FnOnce(),
        stop: impl Future<Output = ()>,
    ) -> Result<()> {
        tokio::pin!(stop);
        let changes = node.credential_changes();
        let memory = MemoryPool::new(
            self.memory.gateway_read_bytes(),
            self.memory.gateway_upload_bytes(),
        );
        let directory = self.config.buckets();
        let client = tokio::select! {
            prepared = self.prepare(env, &node, &memory, &directory) => prepared?,
            () = &mut stop => return Ok(()),
        };
        let Some(client) = client else {
            ready();
            stop.await;
            return Ok(());
        };
        let gateway = Gateway::new(
            env.clone(),
            Arc::new(Local(node.clone())),
            client.clone(),
            self.memory.gateway_request_bytes(),
            directory,
        );
        let metrics = gateway.metrics().clone();
        node.add_metrics(move |registry, is_admin| metrics.register(registry, &memory, is_admin));
        let cors = Cors::of_origins(&self.config.cors_origins);
        let mut servers = Vec::new();
        if let Some(listener) = self.http {
            let handler = dfs_gateway_http::handler(gateway.clone()).with_cors(cors.clone());
            servers.push(("http", listener, handler));
        }
        if let Some(listener) = self.s3 {
            let options = S3Options {
                domains: self.config.s3_domains,
                cors,
            };
            servers.push((
                "s3",
                listener,
                dfs_gateway_s3::handler(gateway.clone(), options)?,
            ));
        }
        let mut serving = Vec::new();
        for (name, listener, handler) in servers {
            let meter = gateway.metrics().meter(name);
            serving.push(listener.serve(env, handler, meter, gateway.stopping()));
        }
        let expiring = run_on_schedule(&gateway, node.runner());
        let directory = gateway.buckets().directory();
        let measuring =
            gateway
                .metrics()
                .buckets()
                .measure_on_demand(env, &client, directory, node.runner());
        ready();
        let until_stop = async {
            let reloading = OptionFuture::from(self.tls.map(|tls| tls.watch(env.clone())));
            let renewing = follow_renewals(&node, &client, changes);
            tokio::select! {
                () = stop => {}
                _ = futures::future::join4(reloading, renewing, expiring, measuring) => {}
            }
            gateway.stopping().cancel();
        };
        tokio::join!(until_stop, join_all(serving));
        Ok(())
    }
}

/// Checks the settings of the gateways without binding a port. Returns their certificate.
pub(super) fn check(config: &GatewayConfig) -> Result<Option<Arc<Tls>>> {
    if let Some(address) = config.s3 {
        dfs_gateway_s3::check_domains(&config.s3_domains)?;
        if config.http.is_some_and(|http| share_port(http, address)) {
            let error = Error::usage(format!("S3 and the HTTP API both listen on {address}"));
            return Err(error.hint("give each a port of its own"));
        }
    }
    match (&config.tls_cert, &config.tls_key) {
        (Some(_), Some(_)) if config.http.or(config.s3).is_none() => {
            let error = Error::usage("a TLS certificate was given without a gateway to use it");
            Err(error.hint("add --s3 or --http; other traffic is always encrypted"))
        }
        (Some(certificate), Some(key)) => Ok(Some(Arc::new(Tls::load(certificate, key)?))),
        (None, None) => Ok(None),
        _ => {
            let error = Error::usage("TLS needs both a certificate and its key");
            Err(error.hint("give --tls-cert and --tls-key"))
        }
    }
}

/// Returns whether only one of two addresses can be bound. `[::]` includes the IPv4 addresses.
fn share_port(one: SocketAddr, other: SocketAddr) -> bool {
    let includes = |wide: SocketAddr, narrow: SocketAddr| {
        let wide = wide.ip().to_canonical();
        let narrow = narrow.ip().to_canonical();
        wide == narrow || (wide.is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4()))
    };
    one.port() != 0 && one.port() == other.port() && (includes(one, other) || includes(other, one))
}

/// Implements `--health-check`.
pub(super) async fn check_health(config: &GatewayConfig) -> Result<()> {
    let Some(address) = config.http else {
        let error = Error::usage("the health check needs the address of the node's HTTP API");
        return Err(error.hint("give --http, or set DFS_HTTP"));
    };
    dfs_gateway_server::check_health(address, config.tls_cert.is_some()).await
}

/// Gives the client each new certificate of the node. Never returns.
async fn follow_renewals(node: &NodeHandle, client: &Client, mut changes: watch::Receiver<()>) {
    while changes.changed().await.is_ok() {
        match ClientTls::new(&node.credentials()) {
            Ok(tls) => client.set_tls(tls),
            Err(error) => tracing::warn!(%error, "the gateways cannot use the new certificate"),
        }
    }
}

struct Local(Arc<NodeHandle>);

impl LocalNode for Local {
    fn open_key<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(SecretKey, CallerInfo)>> {
        Box::pin(self.0.open_key(id))
    }

    fn audit_rejection(&self, id: &str, remote: SocketAddr) {
        self.0.audit_rejection(id, remote);
    }

    fn sign_in(
        &self,
        request: SignInRequest,
        remote: SocketAddr,
    ) -> BoxFuture<'_, Result<SignInResponse>> {
        Box::pin(self.0.sign_in(request, remote))
    }

    fn subscriptions(&self, bucket: FileId) -> BoxFuture<'_, Result<Vec<Subscription>>> {
        Box::pin(self.0.subscriptions(bucket))
    }

    fn subscribe<'a>(
        &'a self,
        caller: (&'a str, SocketAddr),
        bucket: (FileId, &'a DfsPath),
        subscriptions: Vec<Subscription>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.0.subscribe(caller, bucket, subscriptions))
    }

    fn setting(&self, setting: Setting) -> u64 {
        self.0.setting(setting)
    }

    fn metrics(&self, is_admin: bool) -> String {
        self.0.metrics(is_admin)
    }

    fn ensure_ready(&self) -> Result<()> {
        self.0.ensure_ready()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_takes_the_port_of_every_address_that_it_includes() {
        for (one, other, expected) in [
            ("127.0.0.1:80", "0.0.0.0:80", true),
            ("127.0.0.1:80", "[::]:80", true),
            ("127.0.0.1:80", "[::ffff:127.0.0.1]:80", true),
            ("127.0.0.1:80", "127.0.0.2:80", false),
            ("[::1]:80", "0.0.0.0:80", false),
            ("0.0.0.0:80", "0.0.0.0:81", false),
            ("0.0.0.0:0", "0.0.0.0:0", false),
        ] {
            let one: SocketAddr = one.parse().unwrap();
            let other: SocketAddr = other.parse().unwrap();
            assert_eq!(share_port(one, other), expected, "{one} {other}");
            assert_eq!(share_port(other, one), expected, "{other} {one}");
        }
    }
}
