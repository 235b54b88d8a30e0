//! Tests the record of groups whose replicas differ.

use super::*;
use crate::DisagreementChange::{self, Close, Keep, Open};
use dfs_core::types::{GroupId, ReplicaId};
use dfs_proto::{Disagreement, Disagreements};

const GROUP: GroupId = GroupId(7);

fn command(change: DisagreementChange) -> RootCommand {
    let group = GROUP;
    RootCommand::ChangeDisagreement { group, change }
}

fn recorded(records: &Records) -> Option<Disagreement> {
    let mut all = Disagreements::of(&view(records).unwrap().extensions);
    all.0.remove(&GROUP)
}

#[test]
fn a_disagreement_keeps_its_first_voters_and_the_choice_among_them() {
    let mut records = Records::bootstrapped();
    let voters = vec![(ReplicaId(4), NodeId(1)), (ReplicaId(5), NodeId(2))];
    let none = records.apply_now(command(Keep(NodeId(1))));
    assert_eq!(none.unwrap_err().code, Code::Conflict);
    records.apply_now(command(Open(voters.clone()))).unwrap();
    let stranger = records.apply_now(command(Keep(NodeId(3))));
    assert_eq!(stranger.unwrap_err().code, Code::NotFound);
    records.apply_now(command(Keep(NodeId(2)))).unwrap();
    let version = records.version();
    records.apply_now(command(Open(Vec::new()))).unwrap();
    let kept = Some(NodeId(2));
    assert_eq!(recorded(&records), Some(Disagreement { voters, kept }));
    assert_eq!(records.version(), version);
}

#[test]
fn a_disagreement_ends_when_it_is_closed_or_its_shard_is_destroyed() {
    let mut records = Records::bootstrapped();
    for end in [command(Close), RootCommand::DestroyShards(vec![GROUP])] {
        records.apply_now(command(Open(Vec::new()))).unwrap();
        assert!(recorded(&records).is_some());
        records.apply_now(end).unwrap();
        assert_eq!(recorded(&records), None);
    }
    // The report of its last leader may arrive later.
    records.apply_now(command(Open(Vec::new()))).unwrap();
    assert_eq!(recorded(&records), None);
}
