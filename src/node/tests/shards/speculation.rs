//! A speculation counts only if its command is committed directly after the state that it has read.

use crate::replica::state_machine::{GroupStateMachine, MachineContext};
use crate::tests::{DIR, Stores, run};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::types::{GroupId, NodeId, ShardTime, Timestamp};
use dfs_env::sim::SimDisk;
use dfs_raft::{Committed, CommittedPayload, StateMachine};
use dfs_shard::schema::command::{Command, Proposal};
use futures::FutureExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Returns a command that advances the shard's time to `time`, unless it is later already.
fn advance_time(time: u64) -> Bytes {
    codec::encode_exact(&Command::Propose(Proposal {
        time: ShardTime(time),
        wall: Timestamp::default(),
        requests: Vec::new(),
        tasks: Vec::new(),
        steps: Vec::new(),
    }))
}

fn machine_of(stores: &Stores) -> Arc<GroupStateMachine> {
    let store = stores.core.store.clone();
    let context = MachineContext::new(
        stores.env.clone(),
        store,
        NodeId(1),
        Path::new(DIR),
        4 << 10,
    );
    GroupStateMachine::new(context, GroupId::FIRST).unwrap()
}

async fn speculate(machine: &GroupStateMachine, time: u64) {
    machine.speculate(advance_time(time));
    // Time passes only once all tasks are idle.
    tokio::time::sleep(Duration::from_secs(1)).await;
}

async fn commit(machine: &GroupStateMachine, time: u64) {
    let mut position = machine.applied().position;
    position.index = position.index.next();
    let payload = CommittedPayload::Command(advance_time(time));
    let applied = machine.apply(vec![Committed { position, payload }], Arc::new(drop));
    applied.await.unwrap();
    assert_eq!(machine.applied().position, position);
}

#[test]
fn a_speculation_is_invisible_until_its_commit_and_then_needs_no_wait() {
    run(async {
        let stores = Stores::open(&SimDisk::new(1)).await.unwrap();
        let machine = machine_of(&stores);
        let before = machine.applied_time();
        speculate(&machine, 5_000).await;
        assert_eq!(machine.applied_time(), before);
        commit(&machine, 5_000).now_or_never().unwrap();
        assert_eq!(machine.applied_time(), ShardTime(5_000));
    });
}

#[test]
fn a_speculation_is_dropped_if_another_entry_is_committed() {
    run(async {
        let stores = Stores::open(&SimDisk::new(2)).await.unwrap();
        let machine = machine_of(&stores);
        speculate(&machine, 9_000).await;
        commit(&machine, 5_000).await;
        assert_eq!(machine.applied_time(), ShardTime(5_000));
    });
}

#[test]
fn a_speculation_is_dropped_if_the_state_has_changed() {
    run(async {
        let stores = Stores::open(&SimDisk::new(3)).await.unwrap();
        let machine = machine_of(&stores);
        speculate(&machine, 5_000).await;
        // Like a Raft snapshot, or an apply that had begun, this does not see the speculation.
        commit(&machine_of(&stores), 9_000).await;
        commit(&machine, 5_000).await;
        assert_eq!(machine.applied_time(), ShardTime(9_000));
    });
}
