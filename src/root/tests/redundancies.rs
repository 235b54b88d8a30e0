//! Tests the list of redundancies in use.

use super::*;
use dfs_core::types::{ClusterIncarnation, Redundancy};
use dfs_proto::RedundanciesInUse;

const CODE: Redundancy = Redundancy { data: 4, parity: 2 };

fn set(listed: &[Redundancy], view_version: u64) -> RootCommand {
    let new = RedundanciesInUse {
        listed: listed.iter().copied().collect(),
        registrations: 1,
    };
    RootCommand::SetRedundancies { new, view_version }
}

#[test]
fn the_list_changes_only_from_the_checked_view_and_survives_a_recovery() {
    codec::golden::value("root-redundancies", &set(&[CODE], 7));
    let mut records = Records::bootstrapped();
    let version = records.version();
    for _ in 0..2 {
        records.apply_now(set(&[CODE], version)).unwrap();
        assert_eq!(records.version(), version + 1);
    }
    let stale = records.apply_now(set(&[], version));
    assert_eq!(stale.unwrap_err().code, Code::Conflict);

    let rollback = crate::Rollback {
        view: view(&records).unwrap(),
        replica: ReplicaId(1),
        group: GroupId::FIRST,
        ids_end: 0,
    };
    let recover = RootCommand::Recover {
        incarnation: ClusterIncarnation(rollback.view.incarnation.0 + 1),
        lost: Vec::new(),
        rollback: Some(Box::new(rollback)),
    };
    let mut survivor = Records::bootstrapped();
    survivor.apply_now(recover).unwrap();
    assert_eq!(
        view(&survivor).unwrap().redundancies(),
        [Redundancy::DEFAULT, CODE]
    );
}

#[test]
fn the_messages_that_find_unused_redundancies_are_stable() {
    let request = dfs_proto::PeerRequest::PolicyRedundancies {
        group: GroupId(2),
        from: Inode(3),
    };
    let response = dfs_proto::PeerResponse::PolicyRedundancies(vec![CODE], Some(Inode(4)));
    codec::golden::value("peer-policy-redundancies", &(request, response));
}
