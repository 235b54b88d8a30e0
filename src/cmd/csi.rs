//! `dfs csi`: runs a plugin of the driver that gives Kubernetes pods volumes.

use crate::args::paths;
use crate::output::error::Outcome;
use crate::support::context::Context;
use crate::support::runtime::signals::stop_signal;
use dfs_core::error::{Error, Result};
use dfs_core::types::DfsPath;
use dfs_gateway_csi::{Controller, Layout, Node, NodeOptions, Plugin, Server};
use dfs_json::CsiReadyJson;
use futures::FutureExt;
use std::path::PathBuf;
use std::sync::Arc;

const SCHEME: &str = "unix://";

const EXAMPLES: &str = "\
# Manage volumes in /volumes, as an administrator
dfs csi controller --endpoint unix:///csi/csi.sock

# Mount the volumes of one host
dfs csi node --endpoint unix:///csi.sock --state-dir /srv/csi --node-name w1";

const CONTROLLER_EXAMPLES: &str = "\
# Also offer the existing directories at and below /datasets
dfs csi controller --endpoint unix:///csi/csi.sock --static /datasets";

const NODE_EXAMPLES: &str = "\
# In a privileged pod with hostPID
dfs csi node --on-host --endpoint unix:///s --state-dir /csi --node-name w1";

/// Give Kubernetes pods volumes, as a CSI driver
///
/// A plugin prints `ready endpoint=ENDPOINT` once it listens, and runs until SIGTERM. The Helm chart
/// starts both plugins.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Create, attach, expand, snapshot and delete volumes
    ///
    /// It needs the identity of a local administrator. Revoking that identity detaches all its volumes.
    #[command(after_help = CONTROLLER_EXAMPLES)]
    Controller {
        #[command(flatten)]
        common: Common,
        /// Remote directory in which volumes are created
        #[arg(long, value_name = "PATH", default_value = "/volumes", value_parser = paths::remote())]
        root: String,
        /// Allow existing directories at or below this remote one as volumes; may be repeated
        #[arg(long = "static", value_name = "PATH", value_parser = paths::remote())]
        statics: Vec<String>,
    },
    /// Mount the volumes that are attached to this host
    ///
    /// It needs root, but no identity: each volume comes with a certificate for its directory alone.
    #[command(after_help = NODE_EXAMPLES)]
    Node {
        #[command(flatten)]
        common: Common,
        /// Local directory for this host's key, and the certificates, logs and rescue copies of its volumes
        #[arg(long, value_name = "DIR", value_parser = paths::local())]
        state_dir: PathBuf,
        /// Name of this host in Kubernetes
        #[arg(long, value_name = "NAME")]
        node_name: String,
        /// Run the mounts outside this container, so that they outlive it. This needs a privileged
        /// container with hostPID, and --state-dir under its path on the host
        #[arg(long)]
        on_host: bool,
    },
}

#[derive(clap::Args)]
struct Common {
    /// Socket to listen on, as unix:///PATH
    #[arg(long, value_name = "URL", value_parser = parse_endpoint)]
    endpoint: String,
    /// Name of the driver in Kubernetes
    #[arg(long, value_name = "NAME", default_value = "csi.dfs.io")]
    driver_name: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let stop = stop_signal().shared();
    let (common, server, plugin) = tokio::select! {
        biased;
        () = stop.clone() => return Ok(()),
        prepared = prepare(args.verb, cx) => prepared?,
    };
    let endpoint = &format!("{SCHEME}{}", common.endpoint);
    cx.show(
        &CsiReadyJson {
            ready: true,
            endpoint,
        },
        format_args!("ready endpoint={endpoint}"),
    )?;
    cx.out.flush()?;
    server
        .run(&cx.env, &common.driver_name, plugin, stop.boxed())
        .await;
    Ok(())
}

async fn prepare(verb: Verb, cx: &Context) -> Outcome<(Common, Server, Arc<dyn Plugin>)> {
    match verb {
        Verb::Controller {
            common,
            root,
            statics,
        } => {
            let statics = statics.iter().map(|dir| DfsPath::parse(dir));
            let layout = Layout {
                root: DfsPath::parse(&root)?,
                statics: statics.collect::<Result<_>>()?,
            };
            let controller = Controller::new(cx.connect().await?, layout)?;
            let server = Server::bind(common.endpoint.as_ref()).await?;
            Ok((common, server, Arc::new(controller)))
        }
        Verb::Node {
            common,
            state_dir,
            node_name,
            on_host,
        } => {
            // This comes first, so that a second plugin leaves the state alone.
            let server = Server::bind(common.endpoint.as_ref()).await?;
            let options = NodeOptions {
                state_dir,
                name: node_name,
                is_on_host: on_host,
            };
            let node = Arc::new(Node::open(&cx.env, options)?);
            node.clone().keep_repaired()?;
            Ok((common, server, node))
        }
    }
}

/// Returns the path of the socket.
fn parse_endpoint(text: &str) -> Result<String> {
    let path = text
        .strip_prefix(SCHEME)
        .filter(|path| path.starts_with('/'));
    path.map(str::to_owned)
        .ok_or_else(|| Error::usage("not a Unix socket").hint("write unix:///PATH"))
}
