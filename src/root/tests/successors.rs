//! Tests the admission of a node that replaces another.

use super::*;
use dfs_proto::Predecessor;

fn successor_of(node: u64) -> Option<NodeInfo> {
    let mut new = NodeInfo {
        weight: 7,
        ..info(0, 0)
    };
    new.extensions.set(&Predecessor(NodeId(node)));
    Some(new)
}

fn remove(node: u64) -> RootCommand {
    RootCommand::SetState {
        node: NodeId(node),
        state: NodeState::Removed,
        view_version: None,
    }
}

#[test]
fn only_a_removed_node_gets_a_successor_and_only_one() {
    let mut records = Records::bootstrapped();
    for id in [5, 6] {
        records.apply_now(token(id, Role::Node)).unwrap();
    }
    for (node, code) in [(1, Code::Conflict), (9, Code::NotFound)] {
        let early = records.apply_now(spend(5, 9, successor_of(node)));
        assert_eq!(early.unwrap_err().code, code);
    }
    records.apply_now(remove(1)).unwrap();
    for _ in 0..2 {
        let joined = records.apply_now(spend(5, 1, successor_of(1)));
        assert_eq!(joined, Ok(RootOutput::Joined(NodeId(2))));
    }

    // A start changes neither the predecessor nor the inherited weight.
    records
        .apply_now(RootCommand::NodeStarted(info(2, 1)))
        .unwrap();
    let new = node(&records, NodeId(2)).unwrap().unwrap();
    assert_eq!((new.predecessor(), new.weight), (Some(NodeId(1)), 7));
    let second = records.apply_now(spend(6, 2, successor_of(1))).unwrap_err();
    assert!(second.message.contains("replaced by node 2"), "{second}");

    records.apply_now(remove(2)).unwrap();
    let joined = records.apply_now(spend(6, 2, successor_of(1)));
    assert_eq!(joined, Ok(RootOutput::Joined(NodeId(3))));
}
