//! Tests the counter of shards and their limit.

use super::*;
use crate::limits::SHARDS_MAX;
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
    assert_eq!(shard_count(&records).unwrap(), 0);
    for command in [
        register(2),
        register(3),
        register(4),
        RootCommand::DetachShard(GroupId(2)),
        RootCommand::DestroyShards([2, 3, 3, 9].map(GroupId).into()),
        register(3),
    ] {
        for _ in 0..2 {
            records.apply_now(command.clone()).unwrap();
            let rows = shards(&records).unwrap().len();
            assert_eq!(shard_count(&records).unwrap(), rows, "{command:?}");
        }
    }
    let record = records
        .0
        .get_key_value(&singleton_key(SHARD_COUNT))
        .unwrap();
    let stored = (record.0.clone(), record.1.clone());
    codec::golden::value("root-shard-count", &stored);
}

#[test]
fn no_shard_is_allocated_at_the_limit() {
    let mut records = Records::bootstrapped();
    let allocate = || RootCommand::AllocateShard { nodes: Vec::new() };
    records.apply_now(allocate()).unwrap();
    records.write(vec![(singleton_key(SHARD_COUNT), encoded(&SHARDS_MAX))]);
    let error = records.apply_now(allocate()).unwrap_err();
    assert_eq!(error.message, "there are 100000 shards already");
}
