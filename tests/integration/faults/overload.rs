//! A node under more load than it can take, from a sender that neither waits nor retries, and the
//! memory that it keeps afterwards.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN};
use crate::support::dialer::{Dialer, load_credentials};
use crate::support::{bytes, until};
use dfs_core::codec;
use dfs_core::error::Code;
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{
    Ack, DfsPath, GroupId, OpSeq, Precondition, SessionId, SessionSlot, ShardTime,
};
use dfs_net::{ALPN_CLIENT, Connection};
use dfs_proto::{AttrChanges, ClientRequest, ClientResponse, Mutation, Op};
use futures::future::join_all;
use std::collections::BTreeSet;

/// Requests that are sent at once: three times the operations that a shard queues.
const BURST_REQUESTS: u32 = 384;

/// Encodes a full batch that creates `/load/NUMBER`. Its other operations only take time.
fn batch(number: u32) -> Vec<u8> {
    let check = Op::Check {
        path: DfsPath::parse("/load/absent").unwrap(),
        precondition: Precondition::Absent,
        posix: None,
    };
    let mut ops = vec![check; BATCH_ITEMS_MAX];
    ops[0] = Op::Mkdir {
        path: DfsPath::parse(&format!("/load/{number}")).unwrap(),
        parents: false,
        attrs: AttrChanges::default(),
        posix: None,
    };
    let request = ClientRequest::Mutate {
        shard: GroupId::FIRST,
        mutation: Mutation {
            session: SessionId(u128::from(number).to_le_bytes()),
            slot: SessionSlot(0),
            seq: OpSeq(1),
            first_contact: ShardTime(0),
            digest: 0,
            atomic: false,
            ops,
            extensions: Default::default(),
        },
        proofs: Vec::new(),
        ack: Ack::Quorum,
    };
    request.encode().into()
}

/// Returns true if the node has applied the batch, and false if it was busy.
async fn is_applied(connection: &Connection, batch: &[u8]) -> bool {
    let response = connection.call(batch, HEALTHY_WITHIN).await.unwrap();
    match codec::decode(&response).unwrap() {
        ClientResponse::Mutated { results, .. } if results[0].is_ok() => true,
        ClientResponse::Failed(error) if error.code == Code::Busy => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_flood_of_changes_gets_busy_and_only_the_acknowledged_ones_are_applied() {
    let cluster = Cluster::start(1);
    cluster.dfs(&["mkdir", "--mode", "777", "/load"]).ok();
    let to = cluster.members[0].address.clone();
    let token = cluster.token(&["--client", "--user", "bob"]);
    let login = ["--identity", "bob.dfs", "login", &to, "--token", &token];
    cluster.dfs(&login).ok();
    let dialer = Dialer::new();
    let bob = load_credentials(&cluster.path("bob.dfs"));
    let connection = dialer.dial(&to, ALPN_CLIENT, &bob).unwrap();

    let mut acknowledged = BTreeSet::new();
    let mut rejected = Vec::new();
    let mut first = 0;
    until(HEALTHY_WITHIN, "the node is busy", || {
        let numbers = first..first + BURST_REQUESTS;
        let batches: Vec<_> = numbers.clone().map(batch).collect();
        let sending = batches.iter().map(|batch| is_applied(&connection, batch));
        for (number, applied) in numbers.zip(dialer.runtime.block_on(join_all(sending))) {
            if applied {
                acknowledged.extend([number])
            } else {
                rejected.push(number)
            }
        }
        first += BURST_REQUESTS;
        !rejected.is_empty()
    });

    let listing = cluster.dfs(&["ls", "/load"]).ok();
    let names = listing.lines().map(|name| name.trim_end_matches('/'));
    let created: BTreeSet<u32> = names.map(|name| name.parse().unwrap()).collect();
    assert_eq!(created, acknowledged);
    let retry = batch(rejected[0]);
    assert!(dialer.runtime.block_on(is_applied(&connection, &retry)));
}

fn anonymous_mib(pid: impl std::fmt::Display) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:"));
    let kib = line.unwrap().split_whitespace().nth(1).unwrap();
    kib.parse::<u64>().unwrap() >> 10
}

mod slow {
    use super::*;

    #[test]
    fn an_idle_node_is_small_and_returns_the_memory_of_a_burst() {
        let cluster = Cluster::start(1);
        let memory = || anonymous_mib(cluster.pid(0));
        until(HEALTHY_WITHIN, "a new node is small", || memory() < 25);
        cluster.write("f", &bytes(1, 128 << 20));
        cluster.dfs(&["put", "f", "/f"]).ok();
        cluster.dfs(&["get", "/f", "g"]).ok();
        until(HEALTHY_WITHIN, "it is small again", || memory() < 40);
    }
}
