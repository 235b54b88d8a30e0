//! Finds the nodes that an operator names by id, by name or by label.

use crate::output::error::Outcome;
use dfs_client::{Client, admin};
use dfs_core::error::{Error, Result};
use dfs_core::types::NodeId;
use dfs_proto::NodeLabels;

/// Each node that has a name, and whether it was removed.
type Names = Vec<(NodeId, String, bool)>;

/// Returns the ids of nodes. The cluster is asked only if one is given by name.
pub async fn resolve_all(client: &Client, nodes: &[String]) -> Outcome<Vec<NodeId>> {
    let names = if nodes.iter().all(|node| node.parse::<u64>().is_ok()) {
        Names::new()
    } else {
        client.admin().call(admin::Names).await?
    };
    let found = nodes.iter().map(|node| find(&names, node));
    Ok(found.collect::<Result<_>>()?)
}

/// Like [`resolve_all`], for one node.
pub async fn resolve(client: &Client, node: String) -> Outcome<NodeId> {
    Ok(resolve_all(client, &[node]).await?[0])
}

/// A removed node is found only while no other has its name, so that a machine can join again and
/// a removal can be repeated.
fn find(names: &Names, node: &str) -> Result<NodeId> {
    if let Ok(id) = node.parse() {
        return Ok(NodeId(id));
    }
    if let Some((id, name)) = NodeLabels::parse(node) {
        // The wrong node must never be removed because of a confusing name.
        if let Some((other, ..)) = names.iter().find(|it| it.0 != id && it.1 == node && !it.2) {
            let why = format!("`{node}` is also the name of node {other}");
            return Err(Error::usage(why).hint("give only the id"));
        }
        if name.is_none_or(|name| names.iter().any(|it| it.0 == id && it.1 == name)) {
            return Ok(id);
        }
    }
    let named = names.iter().filter(|(_, name, _)| name == node);
    let (removed, present): (Vec<_>, Vec<_>) = named.partition(|(_, _, removed)| *removed);
    match (&present[..], removed.last()) {
        ([(id, ..)], _) | ([], Some((id, ..))) => Ok(*id),
        ([], None) => {
            let error = Error::not_found(format!("no node is named `{node}`"));
            Err(error.hint("`dfs node ls` lists them"))
        }
        (several, _) => {
            let ids: Vec<String> = several.iter().map(|(id, ..)| id.to_string()).collect();
            let why = format!("nodes {} are all named `{node}`", ids.join(", "));
            Err(Error::usage(why).hint("give the id, or restart the nodes with their own --name"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_must_be_unique_among_the_nodes_that_were_not_removed() {
        let nodes = [
            ("a", true),
            ("a", false),
            ("b", false),
            ("b", false),
            ("c", true),
            ("node 1", false),
        ];
        let named = |((name, removed), id): ((&str, bool), u64)| (NodeId(id), name.into(), removed);
        let names: Names = nodes.into_iter().zip(1..).map(named).collect();
        for (text, id) in [
            ("a", 2),
            ("c", 5),
            ("7", 7),
            ("node 3", 3),
            ("node 2 (a)", 2),
        ] {
            assert_eq!(find(&names, text).unwrap(), NodeId(id));
        }
        assert!(
            find(&names, "b")
                .unwrap_err()
                .message
                .contains("nodes 3, 4")
        );
        for text in ["d", "node 2 (b)", "node 1"] {
            assert!(find(&names, text).is_err(), "{text}");
        }
    }
}
