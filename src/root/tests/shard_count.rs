//! Tests the counter of shards and their limit.

use super::*;
use crate::limits::{SHARDS_MAX, UNCOUNTED_SHARDS_MAX};
use crate::read::{shard_count, shards};
use crate::records::{SHARD_COUNT, encoded, singleton_key};

fn register(group: u64) -> RootCommand {
    RootCommand::RegisterShard(ShardRecord {
        group: GroupId(group),
        parent: GroupId::FIRST,
        prefix: String::from("/a"),
    })
}

#[test]
fn the_counter_follows_the_table_when_commands_are_repeated() {
    let mut records = Records::bootstrapped();
    records.apply_now(register(2)).unwrap();
    assert_eq!(shard_count(&records).unwrap(), None, "as on an older node");
    for command in [
        RootCommand::CountShards,
        register(3),
        register(4),
        RootCommand::DetachShard(GroupId(2)),
        RootCommand::DestroyShards([2, 3, 3, 9].map(GroupId).into()),
        register(3),
    ] {
        for _ in 0..2 {
            records.apply_now(command.clone()).unwrap();
            let rows = shards(&records).unwrap().len();
            assert_eq!(shard_count(&records).unwrap(), Some(rows), "{command:?}");
        }
    }
    let record = records
        .0
        .get_key_value(&singleton_key(SHARD_COUNT))
        .unwrap();
    let stored = (RootCommand::CountShards, record.0.clone(), record.1.clone());
    codec::golden::value("root-shard-count", &stored);
}

#[test]
fn the_limit_rises_only_with_the_counter() {
    let mut records = Records::bootstrapped();
    for group in (2..).take(UNCOUNTED_SHARDS_MAX) {
        records.apply_now(register(group)).unwrap();
    }
    let allocate = || RootCommand::AllocateShard { nodes: Vec::new() };
    let error = records.apply_now(allocate()).unwrap_err();
    assert_eq!(error.message, "there are 10000 shards already");
    records.apply_now(RootCommand::CountShards).unwrap();
    records.apply_now(allocate()).unwrap();
    records.write(vec![(singleton_key(SHARD_COUNT), encoded(&SHARDS_MAX))]);
    let error = records.apply_now(allocate()).unwrap_err();
    assert_eq!(error.message, "there are 100000 shards already");
}
