//! `dfs disk ls`: prints the disks that the nodes have last reported.

use crate::admin::node_names::resolve;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::context::Context;
use dfs_client::Client;
use dfs_core::config::units::human_size;
use dfs_core::error::Error;
use dfs_json::Time;
use dfs_json::admin::NodeDisksJson;
use dfs_proto::{DiskStatus, NodeStatus};

const HEADER: [&str; 11] = [
    "NODE",
    "NAME",
    "PATH",
    "STATE",
    "SIZE",
    "USED",
    "CHUNKS",
    "I/O ERRORS",
    "CORRUPT",
    "LAST SCRUB",
    "REASON",
];

pub async fn run(node: Option<String>, client: &Client, cx: &Context) -> Outcome {
    let mut nodes = client.admin().status().await?.nodes;
    if let Some(node) = node {
        let node = resolve(client, node).await?;
        nodes.retain(|it| it.node == node);
        if nodes.is_empty() {
            let error = Error::not_found(format!("the cluster has no node {node}"));
            return Err(error.hint("`dfs node ls` lists them").into());
        }
    }
    if cx.json() {
        return cx
            .out
            .json(&Vec::from_iter(nodes.iter().map(NodeDisksJson)));
    }
    let mut table = Table::new(&HEADER);
    for node in &nodes {
        let name = node.name.as_deref().unwrap_or("-");
        let start = [node.node.to_string(), name.to_owned()];
        for disk in &node.disks {
            table.row([&start[..], &cells(node, disk)].concat());
        }
        if node.disks.is_empty() {
            let mut row = [&start[..], &["-".into(), format!("node {}", node.state)]].concat();
            row.resize(HEADER.len(), "-".into());
            table.row(row);
        }
    }
    cx.out.text(table)
}

fn cells(node: &NodeStatus, disk: &DiskStatus) -> [String; 9] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    let mut state = disk.state.as_str().to_owned();
    if node.is_down {
        state = format!("node {} (was {state})", node.state);
    }
    let scrubbed = match disk.scrubbed {
        Some(at) => Some(Time::human(at).to_string()),
        None => disk.chunks.map(|_| "never".into()),
    };
    [
        or_dash(Some(disk.path.clone()).filter(|path| !path.is_empty())),
        state,
        or_dash(disk.total.map(human_size)),
        or_dash(disk.used().map(human_size)),
        or_dash(disk.chunks.map(|chunks| chunks.to_string())),
        disk.io_errors.to_string(),
        disk.corrupt_chunks.to_string(),
        or_dash(scrubbed),
        or_dash(disk.reason.clone()),
    ]
}
