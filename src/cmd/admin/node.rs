//! `dfs node`: lists nodes and changes their state or weight.

use crate::output::error::{Failure, Outcome};
use crate::output::table::Table;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_core::config::units::human_size;
use dfs_core::types::NodeId;
use dfs_proto::{AdminRequest, AdminResponse, MemberInfo};
use serde::Serialize;

const LS_EXAMPLES: &str = "\
# List the nodes with their ids, state and free space
dfs node ls";

const DRAIN_EXAMPLES: &str = "\
# Start to move all data off node 4, then check the progress
dfs node drain 4
dfs node ls";

const UNDRAIN_EXAMPLES: &str = "\
# Return node 4 to service
dfs node undrain 4";

const REMOVE_EXAMPLES: &str = "\
# Remove node 4 after it has been drained
dfs node remove 4

# Remove a node whose machine is lost
dfs node remove 5 --force";

const WEIGHT_EXAMPLES: &str = "\
# Give node 2 the share of a 4 TiB disk
dfs node weight 2 4096";

/// List, drain, remove or reweight nodes
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// List the nodes of the cluster
    #[command(after_help = LS_EXAMPLES)]
    Ls,
    /// Move all data off a node, so that it can be removed
    #[command(after_help = DRAIN_EXAMPLES)]
    Drain {
        /// Node id, as shown by `dfs node ls`
        node: u64,
    },
    /// Stop draining a node and return it to service
    #[command(after_help = UNDRAIN_EXAMPLES)]
    Undrain {
        /// Node id, as shown by `dfs node ls`
        node: u64,
    },
    /// Remove a node from the cluster permanently
    #[command(after_help = REMOVE_EXAMPLES)]
    Remove {
        /// Node id, as shown by `dfs node ls`
        node: u64,
        /// Remove the node even if it was not drained; data that only this node holds is lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
    /// Set a node's weight, which determines its share of the chunks
    #[command(after_help = WEIGHT_EXAMPLES)]
    Weight {
        /// Node id, as shown by `dfs node ls`
        node: u64,
        /// Weight relative to the other nodes, in GiB of capacity; a node of weight 0 stores no
        /// chunks
        weight: u32,
    },
}

#[derive(Serialize)]
struct DoneJson<'a> {
    done: &'a str,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let request = match args.verb {
        Verb::Ls => AdminRequest::Nodes,
        Verb::Drain { node } => AdminRequest::Drain(NodeId(node)),
        Verb::Undrain { node } => AdminRequest::Undrain(NodeId(node)),
        Verb::Remove {
            node,
            force,
            confirm,
        } => {
            let (node, mut action) = (NodeId(node), format!("remove node {node} for good"));
            if confirm.dry_run
                && let AdminResponse::Done(checked) =
                    (client.admin(AdminRequest::CheckRemove { node, force })).await?
            {
                action += &format!("; {checked}");
            }
            if !confirm.allow(cx, &action).await? {
                return Ok(());
            }
            AdminRequest::Remove { node, force }
        }
        Verb::Weight { node, weight } => AdminRequest::Weight {
            node: NodeId(node),
            weight,
        },
    };
    match client.admin(request).await? {
        AdminResponse::Nodes(nodes) => show(cx, &nodes),
        AdminResponse::Done(text) => show_done(cx, &text),
        _ => Err(Failure::unexpected_response("node")),
    }
}

/// Prints the confirmation message of an administrative request.
pub(crate) fn show_done(cx: &Context, text: &str) -> Outcome {
    match cx.json() {
        true => cx.out.json(&DoneJson { done: text }),
        false => cx.out.line(text),
    }
}

fn show(cx: &Context, nodes: &[MemberInfo]) -> Outcome {
    if cx.json() {
        return cx.out.json(&nodes);
    }
    let mut table = Table::new(&[
        "NODE", "STATE", "ADDRESS", "ZONE", "RACK", "WEIGHT", "REPLICAS", "CHUNKS", "BYTES",
        "FREE", "VERSION",
    ]);
    for node in nodes {
        table.row(vec![
            node.node.to_string(),
            node.state.clone(),
            node.address.clone(),
            node.zone.clone(),
            node.rack.clone(),
            node.weight.to_string(),
            node.groups.len().to_string(),
            node.chunks.to_string(),
            human_size(node.chunk_bytes),
            human_size(node.disk_available),
            node.version.clone(),
        ]);
    }
    cx.out.write(|out| write!(out, "{table}"))
}
