//! `dfs disk`: lists, adds and drains the disks of nodes.

mod list;
mod wait;

use crate::admin::node::show_done;
use crate::admin::node_names::resolve;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_client::{Client, admin};
use dfs_core::error::Error;
use dfs_proto::{DiskAction, DiskRequest};
use std::path::PathBuf;

const LS_EXAMPLES: &str = "\
# List the disks of all nodes
dfs disk ls

# List those of the node named store-4
dfs disk ls store-4";

const ADD_EXAMPLES: &str = "\
# Give node 4 another disk, or replace the one that has failed there
dfs disk add 4 /mnt/disk3/dfs";

const DRAIN_EXAMPLES: &str = "\
# Empty a disk of node 4, and wait until it can be unmounted
dfs disk drain 4 /mnt/disk3/dfs --wait";

/// List, add or drain the disks of nodes
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// List disks with their state, use, errors and last scrub
    ///
    /// The first disk of each node is its data directory. Errors are counted since the node opened
    /// the disk. A node that is down is shown as it last reported.
    #[command(after_help = LS_EXAMPLES)]
    Ls {
        /// Id or name of a node, as shown by `dfs node ls` (default: all nodes)
        node: Option<String>,
    },
    /// Store chunks on another disk, or replace a failed one
    ///
    /// The directory must exist and be empty, and the node's user must own it. The node moves a share
    /// of its chunks there, and keeps the disk after a restart. For a draining disk, this cancels the
    /// drain.
    #[command(after_help = ADD_EXAMPLES)]
    Add(Disk),
    /// Move all chunks off a disk, or forget a failed one
    ///
    /// The chunks go to the node's other disks, and must fit there. The node does not use the disk
    /// again after a restart, even if --chunks still names it.
    #[command(after_help = DRAIN_EXAMPLES)]
    Drain {
        #[command(flatten)]
        disk: Disk,
        /// Show the progress until the disk can be unmounted; Ctrl-C leaves the drain running
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

#[derive(clap::Args)]
struct Disk {
    /// Id or name of the node, as shown by `dfs node ls`
    node: String,
    /// Absolute path of the chunk directory on the node's machine
    #[arg(value_name = "DIR", value_parser = paths::local())]
    dir: PathBuf,
    /// Leave the node's weight as it is. Otherwise a weight that equals the node's capacity follows it
    #[arg(long)]
    keep_weight: bool,
}

impl Disk {
    async fn call(&self, client: &Client, action: DiskAction) -> Outcome<admin::Disk> {
        let not_utf8 = || Error::usage("the path is not UTF-8").at(self.dir.display());
        let path = self.dir.to_str().ok_or_else(not_utf8)?.to_owned();
        Ok(admin::Disk {
            node: resolve(client, self.node.clone()).await?,
            request: DiskRequest { path, action },
        })
    }
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = &cx.connect().await?;
    match args.verb {
        Verb::Ls { node } => list::run(node, client, cx).await,
        Verb::Add(disk) => {
            let keeps_weight = disk.keep_weight;
            let call = disk.call(client, DiskAction::Add { keeps_weight }).await?;
            show_done(cx, &client.admin().call(call).await?.message)
        }
        Verb::Drain {
            disk,
            wait,
            confirm,
        } => {
            if confirm.shows_action() {
                let call = disk.call(client, DiskAction::CheckDrain).await?;
                let action = client.admin().call(call).await?.message;
                if !confirm.allow(cx, &action).await? {
                    return Ok(());
                }
            }
            let keeps_weight = disk.keep_weight;
            let call = disk
                .call(client, DiskAction::Drain { keeps_weight })
                .await?;
            let started = client.admin().call(call).await?;
            if !wait {
                return show_done(cx, &started.message);
            }
            let show = disk.call(client, DiskAction::Show).await?;
            show_done(cx, &wait::until_drained(cx, client, show, started).await?)
        }
    }
}
