//! `dfs serve`: runs a node with the given settings, prints the ready line, and stops the node on a
//! signal.

mod first_start;
mod gateways;
mod local_client;
mod systemd;
mod workers;

use crate::args::paths;
use crate::output::error::Outcome;
use crate::support::context::{Context, env_var};
use crate::support::secret::TokenFlags;
use dfs_core::config::{Config, LogFormat, Memory, ServerSettings, log_format, memory};
use dfs_core::config::{GatewayConfig, gateway_address, node_id, node_name};
use dfs_core::config::{ServerConfig, address, advertise, capacity, failure_domain, listen};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::NodeId;
use dfs_gateway_server::Tls;
use dfs_json::NodeReadyJson;
use dfs_node::NodeHandle;
use futures::FutureExt;
use gateways::Gateways;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::signal::unix::{Signal, SignalKind, signal};

const EXAMPLES: &str = "\
# Start a one-node cluster, or restart the node
dfs serve --data /var/lib/dfs

# Add a node on another machine, with a token from `dfs token create`
dfs serve --data /var/lib/dfs --join 10.0.0.1:7440 --token \"$TOKEN\"

# Replace the dead node 3, and keep the chunks on its disk
dfs serve --join 10.0.0.1:7440 --token \"$TOKEN\" --replace 3 --chunks /mnt/d1

# Start three nodes that share DFS_JOIN_SECRET; only one has --founder
dfs serve --data /var/lib/dfs --join dfs1,dfs2,dfs3 --founder

# Keep metadata on an SSD and chunks on two other disks
dfs serve --data /var/lib/dfs --chunks /mnt/disk1/dfs --chunks /mnt/disk2/dfs

# Also serve S3, over TLS
dfs serve --s3 0.0.0.0:7480 --tls-cert cert.pem --tls-key key.pem

# Start a node for local experiments, on a free port
dfs serve --data /tmp/dfs-test --listen 127.0.0.1:0";

/// Run a storage node
///
/// With an empty data directory, this creates a new cluster, or joins an existing one if --join and
/// --token are given. A restart needs neither flag. When the node is ready, it prints one line to
/// standard output: `ready node=ID listen=ADDR:PORT cluster=ID`, followed by `http=ADDR:PORT` and
/// `s3=ADDR:PORT` if it serves those. SIGTERM or Ctrl-C shuts it down gracefully. More settings are
/// in the settings file; for chunk size and retention see `dfs policy`.
///
/// A first start can run unattended. DFS_JOIN_SECRET, at least 32 random characters that all nodes
/// share, replaces --token, and makes the node wait for its cluster. A new cluster gets an
/// administrator's key from DFS_BOOTSTRAP_ACCESS_KEY and DFS_BOOTSTRAP_SECRET_KEY, and buckets from
/// DFS_BOOTSTRAP_BUCKETS. Append _FILE to the name of a key or secret to read it from a file.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Data directory of the node (default: ~/.local/share/dfs)
    #[arg(long, value_name = "DIR", value_parser = paths::local())]
    data: Option<PathBuf>,
    /// Store chunks in this directory instead of the data directory; repeat it for each disk. A
    /// restart with the same list, or without one, changes no disk. A directory that is new in the list
    /// is added, and one that has left it is drained
    #[arg(long, value_name = "DIR", value_parser = paths::local())]
    chunks: Vec<PathBuf>,
    /// UDP address to listen on (default: `[::]:7440`, all interfaces with IPv4 and IPv6). An
    /// address without a port has port 7440, here and everywhere; port 0 picks a free port
    #[arg(long, value_name = "ADDR:PORT", value_parser = listen)]
    listen: Option<SocketAddr>,
    /// Address at which other nodes and clients reach this node. Defaults to the listen address. If
    /// that is a wildcard, defaults to the local address that routes to the other nodes (for the
    /// first node, that of the default route)
    #[arg(long, value_name = "HOST:PORT", value_parser = advertise)]
    advertise: Option<String>,
    /// Name of the node, which commands accept in place of its id (default: its name so far, at first
    /// the host name)
    #[arg(long, value_name = "NAME", value_parser = node_name)]
    name: Option<String>,
    /// Zone (failure domain) that the node is in
    #[arg(long, value_name = "Z", value_parser = failure_domain)]
    zone: Option<String>,
    /// Rack that the node is in
    #[arg(long, value_name = "R", value_parser = failure_domain)]
    rack: Option<String>,
    /// Space that the node offers for chunks (default: the size of its disks). Applies only
    /// when the node first joins; change it later with `dfs node weight`
    #[arg(long, value_name = "SIZE", value_parser = capacity)]
    capacity: Option<u64>,
    /// Memory that the node divides among its buffers and caches, at least 256MiB (default: 1GiB).
    /// It takes only what its load needs
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    memory: Option<Memory>,
    /// Serve the HTTP API on this TCP address; port 0 picks a free port
    #[arg(long, value_name = "ADDR:PORT", value_parser = gateway_address)]
    http: Option<SocketAddr>,
    /// Serve S3 on this TCP address; port 0 picks a free port. Clients need a key from `dfs key
    /// create`
    #[arg(long, value_name = "ADDR:PORT", value_parser = gateway_address)]
    s3: Option<SocketAddr>,
    /// Serve --http and --s3 over TLS, with this certificate chain in PEM format. It is reloaded when
    /// it changes
    #[arg(long, value_name = "FILE", value_parser = paths::local())]
    tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert, in PEM format
    #[arg(long, value_name = "FILE", value_parser = paths::local())]
    tls_key: Option<PathBuf>,
    /// Write the log as `text` (the default) or as `json`, one object per line
    #[arg(long, value_name = "FORMAT", value_parser = log_format)]
    log_format: Option<LogFormat>,
    /// Start even if the tail of the write-ahead log is corrupt; the changes in it are discarded.
    /// A group with an earlier corrupt entry and no other replica stays closed until `dfs recover`
    #[arg(long)]
    accept_lost_tail: bool,
    /// Nodes of the cluster to join. On a restart, needed only if all nodes have changed address:
    /// give some of the new ones
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = address)]
    join: Vec<String>,
    /// Create the cluster once every node of --join has proved the join secret and has no cluster.
    /// If one has a cluster, join it. Give this flag to one node only
    #[arg(long)]
    founder: bool,
    /// Remove the offline node with this id for good, and join in its place, so that the other nodes
    /// move no data. Its zone, rack and capacity are the defaults. Its disks among --chunks are
    /// verified and kept
    #[arg(long, value_name = "NODE", value_parser = node_id)]
    replace: Option<NodeId>,
    #[command(flatten)]
    token: TokenFlags,
    /// Start no node, but ask the running one with the same --http and --tls-cert whether it is
    /// ready. Exits with 0 if so, and otherwise with 6
    #[arg(long)]
    health_check: bool,
}

impl Args {
    /// Returns the settings that are needed before anything else: those of the log and the threads.
    /// An error in the settings is reported later.
    pub fn early_settings(&self, settings_file: Option<&std::path::Path>) -> ServerConfig {
        let loaded = Config::load(settings_file, &env_var);
        let configured = loaded.map(|config| config.server).unwrap_or_default();
        ServerConfig {
            log_format: self.log_format.or(configured.log_format),
            ..configured
        }
    }
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    if args.health_check {
        let config = apply_flags(args, cx.config.server.clone());
        return Ok(gateways::check_health(&config.gateway).await?);
    }
    let is_alone = args.join.is_empty() && cx.config.server.join.is_empty();
    if args.token.is_given() && is_alone {
        return Err(Error::usage("--token was given without a node to join")
            .hint("add --join HOST:PORT")
            .into());
    }
    // DFS_TOKEN may be meant for another command.
    let token = if is_alone {
        None
    } else {
        args.token.read(cx).await?
    };
    let config = ServerConfig {
        token,
        ..apply_flags(args, cx.config.server.clone())
    };
    let has_default_dir = config.data.is_none();
    let (mut settings, tls) = check(&config)?;
    let gateways = Gateways::bind(&config, tls)?;
    let congestion = config.congestion.unwrap_or_default();
    // The node checks this too, but an error about the secrets of a first start would hide it.
    dfs_identity::ensure_dir_format(&settings.data)?;
    settings.default_name = node_name(&rustix::system::uname().nodename().to_string_lossy()).ok();
    settings.first_start = first_start::read(cx, &settings).await?;
    if has_default_dir {
        let dir = settings.data.display();
        tracing::info!("using the default data directory {dir}; choose another with --data");
    }
    // Install the handlers first, so that from here on a signal cannot kill the process directly.
    let mut signals = Signals::new()?;
    systemd::starting();
    let (stop_tx, stop_rx) = tokio::sync::oneshot::channel::<()>();
    // The sender is dropped only when the command has ended.
    let stop = stop_rx.map(drop).shared();
    let stop_starting = stop.clone();
    let run = async move |node: NodeHandle| {
        let ready = NodeReadyJson {
            ready: true,
            node: node.id(),
            listen: node.listen(),
            cluster: node.cluster(),
            http: gateways.http.as_ref().map(|it| it.address()),
            s3: gateways.s3.as_ref().map(|it| it.address()),
        };
        let ready = || show_ready(cx, &ready);
        let env = node.env();
        let node = Arc::new(node);
        let working = workers::run(&node, congestion);
        tokio::select! {
            served = gateways.serve(&env, node, ready, stop) => served,
            _ = working => unreachable!("the workers are never done"),
        }
    };
    let serving = dfs_node::serve(cx.env.clone(), settings, run, stop_starting);
    tokio::pin!(serving);
    tokio::select! {
        result = &mut serving => return Ok(result?),
        () = signals.next() => {}
    }
    systemd::stopping();
    let _ = stop_tx.send(());
    tokio::select! {
        result = &mut serving => Ok(result?),
        () = signals.next() => {
            let error = Error::new(Code::Interrupted, "a second signal interrupted the shutdown");
            let hint = "no acknowledged write is lost; the next start takes a little longer";
            Err(error.hint(hint).into())
        }
    }
}

/// Checks the settings as far as that opens no directory and no port. Returns them with their defaults,
/// and the certificate of the gateways.
pub(super) fn check(config: &ServerConfig) -> Result<(ServerSettings, Option<Arc<Tls>>)> {
    let tls = gateways::check(&config.gateway)?;
    let settings = config.clone().settings(&env_var)?;
    dfs_node::separate_dirs(&settings)?;
    Ok((settings, tls))
}

/// Overrides the server settings with the flags.
fn apply_flags(args: Args, settings: ServerConfig) -> ServerConfig {
    ServerConfig {
        data: args.data.or(settings.data),
        chunks: if args.chunks.is_empty() {
            settings.chunks
        } else {
            args.chunks
        },
        listen: args.listen.or(settings.listen),
        advertise: args.advertise.or(settings.advertise),
        name: args.name.or(settings.name),
        zone: args.zone.or(settings.zone),
        rack: args.rack.or(settings.rack),
        capacity: args.capacity.or(settings.capacity),
        memory: args.memory.or(settings.memory),
        gateway: GatewayConfig {
            http: args.http.or(settings.gateway.http),
            s3: args.s3.or(settings.gateway.s3),
            tls_cert: args.tls_cert.or(settings.gateway.tls_cert),
            tls_key: args.tls_key.or(settings.gateway.tls_key),
            ..settings.gateway
        },
        join: if args.join.is_empty() {
            settings.join
        } else {
            args.join
        },
        founder: args.founder || settings.founder,
        replace: args.replace.or(settings.replace),
        accept_lost_tail: args.accept_lost_tail,
        ..settings
    }
}

/// Prints the ready line, which the parent process waits for. A closed standard output does not
/// stop the node.
fn show_ready(cx: &Context, ready: &NodeReadyJson) {
    let node = ready.node;
    let listen = ready.listen;
    let cluster = ready.cluster;
    let [http, s3] = [("http", ready.http), ("s3", ready.s3)]
        .map(|(name, at)| at.map(|at| format!(" {name}={at}")).unwrap_or_default());
    let line = format!("ready node={node} listen={listen} cluster={cluster}{http}{s3}");
    systemd::ready(&line);
    let written = cx.show(ready, line);
    if written.and_then(|()| cx.out.flush()).is_err() {
        tracing::warn!("cannot write the ready line to standard output");
    }
}

/// SIGTERM and SIGINT.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> Result<Signals> {
        let listen = |kind| {
            signal(kind).map_err(|e| Error::failed(format!("cannot listen for signals ({e})")))
        };
        Ok(Signals {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
