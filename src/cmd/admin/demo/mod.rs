//! `dfs demo`: runs a cluster on this machine until a signal arrives, and restarts nodes that are
//! killed. `directory` holds its files, `node` is one process, `cluster` forms the cluster, and
//! `welcome` is what the user reads.

mod cluster;
mod directory;
mod node;
mod welcome;

use crate::args::paths;
use crate::output::error::{Outcome, print_note};
use crate::support::context::Context;
use crate::support::runtime::signals::stop_signal;
use dfs_core::config::units::{human_duration, parse_duration};
use dfs_core::error::Error;
use directory::Directory;
use futures::future::try_join_all;
use node::{NAMES, Node, POLL_INTERVAL, start_nodes};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A start takes about two seconds; this allows for a slow disk and a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Time that the nodes get to shut down gracefully before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks whether a node has exited.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

const EXAMPLES: &str = "\
# Run three nodes until Ctrl-C, then remove their data
dfs demo

# Run five nodes, and keep their data for the next run
dfs demo --nodes 5 --data ~/dfs-demo";

/// Run a cluster on this machine, to try dfs
///
/// Starts nodes in different zones, each with S3, the HTTP API and the web console, on loopback
/// addresses only. Prints their addresses, an access key and things to try, and then `ready`. From
/// then on a cluster of three or more survives the death of any node. A node that is killed is
/// restarted a little later. Ctrl-C stops all nodes.
///
/// Your own identity and settings are not changed, and the nodes do not use them. Each node takes
/// about 300MiB on disk, by default in $TMPDIR or /var/tmp.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Number of nodes, from 1 to 9 (default: 3, or as many as --data holds)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=NAMES.len() as i64))]
    nodes: Option<u8>,
    /// Keep the data in this directory, which is new, empty or that of an earlier demo
    #[arg(long, value_name = "DIR", value_parser = paths::local())]
    data: Option<PathBuf>,
    /// How long a node that has exited stays down
    #[arg(long, value_name = "DUR", default_value = "20s", value_parser = parse_duration)]
    restart_after: Duration,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    // Polled once here, so that the handlers are installed before there is anything to clean up.
    let mut stop = Box::pin(stop_signal());
    if futures::poll!(&mut stop).is_ready() {
        return Ok(());
    }
    let directory = Directory::open(&cx.env, args.data.as_deref(), args.nodes)?;
    // Declared after the directory, so that the nodes are killed before it is removed.
    let count = directory.saved.nodes.clamp(1, NAMES.len() as u8);
    let mut nodes = Vec::from_iter((0..count).map(|index| Node::new(&directory.path, index)));
    let outcome = tokio::select! {
        () = stop => Ok(()),
        outcome = serve(cx, &directory, &mut nodes, args.restart_after) => outcome,
    };
    if !directory.is_temporary() {
        tokio::select! {
            () = stop_signal() => {}
            _ = timeout(STOP_TIMEOUT, shut_down(&mut nodes)) => {}
        }
    }
    outcome
}

/// Starts the cluster and keeps it running. Returns only with an error.
async fn serve(
    cx: &Context,
    directory: &Directory,
    nodes: &mut [Node],
    restart_after: Duration,
) -> Outcome {
    let started = timeout(START_TIMEOUT, cluster::start(&cx.env, directory, nodes)).await;
    let access = started.map_err(|_| {
        let error = Error::unavailable(format!("the demo is not ready after {START_TIMEOUT:?}"));
        error.hint("run `dfs doctor`; with --data DIR, the nodes' logs stay in DIR")
    })??;
    let welcome = welcome::document(directory, nodes, &access);
    cx.show(
        &welcome,
        welcome::text(&welcome, own_directory().as_deref(), restart_after),
    )?;
    cx.out.flush()?;
    let all = Vec::from_iter(nodes.iter().map(|node| node.addresses.listen));
    let supervisors = nodes
        .iter_mut()
        .map(|it| supervise(cx, it, &all, restart_after));
    try_join_all(supervisors).await?;
    let error = Error::failed("no node is left");
    Err(error
        .hint("with --data DIR, the nodes' logs stay in DIR")
        .into())
}

/// Restarts a node whenever it exits. Returns if it cannot start, as when it has been removed.
async fn supervise(cx: &Context, node: &mut Node, all: &[SocketAddr], delay: Duration) -> Outcome {
    let announce = |node: &Node, event: &str, text: String| {
        if cx.json() {
            cx.out.json(&welcome::node_json(node).event(event))?
        } else if cx.quiet() {
        } else {
            print_note(format_args!("node {} ({}) {text}", node.id, node.name))
        }
        cx.out.flush()
    };
    let mut others = all.to_vec();
    others.retain(|address| *address != node.addresses.listen);
    loop {
        let Some(status) = node.exited() else {
            sleep(WATCH_INTERVAL).await;
            continue;
        };
        let pause = human_duration(delay);
        announce(
            node,
            "down",
            format!("is down ({status}); restarting it in {pause}"),
        )?;
        sleep(delay).await;
        if let Err(error) = start_nodes(&mut [node], &others, None).await {
            return announce(node, "failed", format!("stays down: {error}"));
        }
        let pid = node.pid().unwrap_or_default();
        let http = node.addresses.http;
        announce(
            node,
            "up",
            format!("is back as process {pid}, at http://{http}/"),
        )?;
    }
}

async fn shut_down(nodes: &mut [Node]) {
    nodes.iter().for_each(Node::terminate);
    for node in nodes {
        while node.pid().is_some() && node.exited().is_none() {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the directory of this program, unless it was found on the `PATH`.
fn own_directory() -> Option<String> {
    let name = std::env::args_os().next()?;
    let program = std::env::current_exe().ok()?;
    let directory = program.parent()?.display().to_string();
    name.as_encoded_bytes().contains(&b'/').then_some(directory)
}
