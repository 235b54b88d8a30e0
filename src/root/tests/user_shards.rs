//! Tests the limit on the shards of one user.

use super::*;
use crate::limits::SHARD_REGISTRATION_MS_MAX as WAIT;
use crate::records::UserShard;

fn allocation(user: u32) -> RootCommand {
    RootCommand::AllocateUserShard {
        nodes: vec![NodeId(1)],
        user: Uid(user),
        max: 1,
    }
}

fn allocate(records: &mut Records, time: u64, user: u32) -> Option<GroupId> {
    match records.apply_at(time, allocation(user)) {
        Ok(RootOutput::Shard { group, .. }) => Some(group),
        Err(error) if error.is(Reason::TooManyUserShards { max: 1 }) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_shard_counts_for_its_user_from_its_allocation_until_it_is_destroyed() {
    let mut records = Records::bootstrapped();
    allocate(&mut records, 0, 7).unwrap();
    assert_eq!(allocate(&mut records, WAIT - 1, 7), None);
    allocate(&mut records, WAIT - 1, 8).unwrap();
    // The first split has failed.
    let group = allocate(&mut records, WAIT, 7).unwrap();
    let shard = ShardRecord {
        group,
        parent: GroupId::FIRST,
        prefix: String::from("/a"),
    };
    for command in [
        RootCommand::RegisterShard(shard),
        RootCommand::DetachShard(group),
    ] {
        records.apply_now(command).unwrap();
        assert_eq!(allocate(&mut records, 9 * WAIT, 7), None);
    }
    records
        .apply_now(RootCommand::DestroyShards(vec![group]))
        .unwrap();
    allocate(&mut records, 9 * WAIT, 7).unwrap();
}

#[test]
fn the_encodings_of_user_shards_are_stable() {
    let row = UserShard {
        group: GroupId(2),
        user: Uid(7),
        allocated: ShardTime(3),
    };
    codec::golden::value("root-user-shards", &(allocation(7), row));
}

#[test]
fn home_shards_have_a_limit_of_their_own() {
    let command = RootCommand::AllocateHomeShard {
        nodes: vec![NodeId(2)],
        user: Uid(7),
        max: 1,
    };
    codec::golden::value("root-home-shards", &command);
    let mut records = Records::bootstrapped();
    allocate(&mut records, 0, 7).unwrap();
    let Ok(RootOutput::Shard { group, .. }) = records.apply_at(0, command.clone()) else {
        panic!("no shard was allocated");
    };
    let error = records.apply_at(0, command.clone()).unwrap_err();
    assert!(error.is(Reason::TooManyHomeShards { max: 1 }));
    records
        .apply_at(0, RootCommand::DestroyShards(vec![group]))
        .unwrap();
    records.apply_at(0, command).unwrap();
}
