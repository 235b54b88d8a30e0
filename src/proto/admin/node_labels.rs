//! Pure: how a node is shown to an operator, and read back.
//!
//! Every text calls a node `node 3`, because only the id is unique, permanent and known everywhere.
//! Its label adds the name, as in `node 3 (store-3)`, if that tells it from the other members.

use dfs_core::types::NodeId;
use std::collections::BTreeMap;

const PREFIX: &str = "node ";

/// The names that tell the members of a cluster apart.
#[derive(Clone, Debug, Default)]
pub struct NodeLabels(BTreeMap<NodeId, String>);

impl NodeLabels {
    /// Takes all members, each with its name.
    pub fn new(members: Vec<(NodeId, Option<String>)>) -> NodeLabels {
        if members.len() < 2 {
            return NodeLabels::default();
        }
        let mut by_name = BTreeMap::new();
        for (node, name) in members {
            let only = by_name.entry(name).and_modify(|only| *only = None);
            only.or_insert(Some(node));
        }
        let named = by_name
            .into_iter()
            .filter_map(|(name, only)| only.zip(name));
        NodeLabels(named.collect())
    }

    /// Returns the label of a node.
    pub fn of(&self, node: NodeId) -> String {
        match self.0.get(&node) {
            Some(name) => format!("{PREFIX}{node} ({name})"),
            None => format!("{PREFIX}{node}"),
        }
    }

    /// Replaces each `node ID` in a message with its label. Stops at the first path or quotation,
    /// which must stay as it is.
    pub fn apply(&self, message: &mut String) {
        let prose = &message[..message.find(['/', '`']).unwrap_or(message.len())];
        let mut mentions = Vec::new();
        for (start, _) in prose.rmatch_indices(PREFIX) {
            let mut words = prose[start + PREFIX.len()..].split(|c: char| !c.is_alphanumeric());
            let id = words.next().unwrap_or_default();
            if !prose[..start].ends_with(char::is_alphanumeric)
                && let Ok(node) = id.parse()
            {
                mentions.push((start..start + PREFIX.len() + id.len(), NodeId(node)));
            }
        }
        for (range, node) in mentions {
            message.replace_range(range, &self.of(node));
        }
    }

    /// Returns the id in a label, and the name if it has one.
    pub fn parse(label: &str) -> Option<(NodeId, Option<&str>)> {
        let rest = label.strip_prefix(PREFIX)?;
        let (id, name) = match rest.split_once(" (") {
            Some((id, name)) => (id, Some(name.strip_suffix(')')?)),
            None => (rest, None),
        };
        Some((NodeId(id.parse().ok()?), name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(names: &[&str]) -> NodeLabels {
        let names = names.iter().map(|name| Some((*name).to_owned()));
        NodeLabels::new((1..).map(NodeId).zip(names).collect())
    }

    #[test]
    fn a_label_has_only_a_name_that_tells_nodes_apart() {
        let three = labels(&["a (b)", "host", "host"]);
        let label = three.of(NodeId(1));
        assert_eq!(NodeLabels::parse(&label), Some((NodeId(1), Some("a (b)"))));
        assert_eq!(three.of(NodeId(2)), "node 2");
        assert_eq!(labels(&["a"]).of(NodeId(1)), "node 1");
    }

    #[test]
    fn only_the_nodes_of_a_message_get_labels() {
        let mut message = "node 1: node 2, node 12, inode 1, a node at /my node 1".to_owned();
        labels(&["a", "node 1"]).apply(&mut message);
        assert_eq!(
            message,
            "node 1 (a): node 2 (node 1), node 12, inode 1, a node at /my node 1"
        );
    }
}
