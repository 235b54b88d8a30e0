//! What a demo prints once it is ready: its addresses, its credentials and things to try.

use super::cluster::Access;
use super::directory::Directory;
use super::node::Node;
use crate::output::table::Table;
use dfs_core::config::units::human_duration;
use dfs_json::{DemoNodeJson, DemoReadyJson};
use std::time::Duration;

pub fn node_json(node: &Node) -> DemoNodeJson<'_> {
    DemoNodeJson {
        node: node.id,
        name: node.name,
        zone: &node.zone,
        pid: node.pid(),
        addresses: node.addresses,
        console: format!("http://{}/", node.addresses.http),
    }
}

pub fn document<'a>(
    directory: &Directory,
    nodes: &'a [Node],
    access: &'a Access,
) -> DemoReadyJson<'a> {
    let mut nodes = Vec::from_iter(nodes.iter().map(node_json));
    nodes.sort_by_key(|node| node.node);
    let addresses = Vec::from_iter(nodes.iter().map(|it| it.addresses.listen.to_string()));
    DemoReadyJson {
        ready: true,
        data: directory.path.display().to_string(),
        temporary: directory.is_temporary(),
        identity: access.identity.display().to_string(),
        cluster: addresses.join(","),
        access_key: &access.access_key,
        secret_key: &access.secret_key,
        nodes,
    }
}

/// Returns the text, whose last line is `ready`. `bin` is a directory to add to the `PATH`.
pub fn text(demo: &DemoReadyJson<'_>, bin: Option<&str>, restart_after: Duration) -> String {
    let mut table = Table::new(&["NODE", "NAME", "ZONE", "PID", "ADDRESS", "CONSOLE", "S3"]);
    for node in &demo.nodes {
        table.row(vec![
            node.node.to_string(),
            node.name.to_owned(),
            node.zone.to_owned(),
            node.pid.unwrap_or_default().to_string(),
            node.addresses.listen.to_string(),
            node.console.clone(),
            format!("http://{}", node.addresses.s3),
        ]);
    }
    // The user is sent to one node and kills another.
    let first = &demo.nodes[0];
    let last = &demo.nodes[demo.nodes.len() - 1];
    let DemoReadyJson {
        data,
        cluster,
        access_key,
        secret_key,
        ..
    } = demo;
    let console = &last.console;
    let s3 = last.addresses.s3;
    let identity = quote(&demo.identity);
    let path = bin.map(|bin| format!("  export PATH={}:\"$PATH\"\n", quote(bin)));
    let path = path.unwrap_or_default();
    let failure = match demo.nodes.len() {
        ..3 => String::new(),
        _ => format!(
            "\nThen kill a node. Everything keeps working, and the node is restarted after {}:\n\
                 \x20 kill -9 {}; dfs cat /docs/plan.md; sleep 5; dfs status\n",
            human_duration(restart_after),
            first.pid.unwrap_or_default(),
        ),
    };
    let fate = if demo.temporary { "removes" } else { "keeps" };
    format!(
        "{table}
Open the console at {console} and log in:
  access key: {access_key}
  secret key: {secret_key}

Paste this into another terminal:
{path}  export DFS_IDENTITY={identity}
  export DFS_CLUSTER={cluster}
  export AWS_ENDPOINT_URL=http://{s3} AWS_DEFAULT_REGION=us-east-1
  export AWS_ACCESS_KEY_ID={access_key} AWS_SECRET_ACCESS_KEY={secret_key}

Things to try there:
  dfs status
  dfs versions /docs/plan.md
  date | dfs put --overwrite - /s3/demo/date.txt
  aws s3 ls s3://demo/
  mkdir -p dfs-mnt; dfs mount --daemon / dfs-mnt; ls -R dfs-mnt; fusermount3 -u dfs-mnt
{failure}
Ctrl-C stops the nodes and {fate} their data and logs in {data}
ready"
    )
}

/// Quotes a word for a POSIX shell, if it needs that.
fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    if word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
