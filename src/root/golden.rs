//! Golden bytes of the root group's records and commands. Any change to a stored format fails these
//! tests.

use super::*;
use crate::records::Spent;
use bytes::Bytes;
use dfs_core::codec::golden;
use dfs_core::types::{
    ClusterId, ClusterIncarnation, Epoch, Extensions, Gid, GroupId, NodeId, ReplicaId, ShardTime,
    Uid, WallTime,
};
use dfs_proto::{
    GroupAccount, Incarnation, NewUser, NodeInfo, NodeState, RingEpoch, RingMember, UserAccount,
};

fn info() -> NodeInfo {
    NodeInfo {
        node: NodeId(300),
        address: "10.0.0.1:7440".into(),
        zone: "z".into(),
        rack: "r".into(),
        incarnation: Incarnation {
            start: 2,
            nonce: 0x0102_0304_0506_0708,
        },
        version: "0.1.0".into(),
        weight: 931,
        state: NodeState::Draining,
        extensions: Extensions::default(),
    }
}

fn role() -> Role {
    Role::User {
        name: "ann".into(),
        group: Some("staff".into()),
        admin: true,
    }
}

fn members() -> Vec<RingMember> {
    vec![RingMember {
        node: NodeId(3),
        weight: 931,
        zone: "z".into(),
        rack: "r".into(),
        host: NodeId(2),
        place: NodeId(1),
        vacated: Some(Epoch(6)),
        lender: Some(NodeId(4)),
    }]
}

fn ticket_key() -> TicketKey {
    TicketKey {
        epoch: 4,
        key: [9; 32],
        created: ShardTime(86_400_000),
    }
}

fn shard() -> ShardRecord {
    ShardRecord {
        group: GroupId(4),
        parent: GroupId::FIRST,
        prefix: String::from("/a"),
    }
}

#[test]
fn account_encoding_is_stable() {
    let account = UserAccount {
        name: "ann".into(),
        uid: Uid(1_000),
        gid: Gid(1 << 30),
        groups: vec![Gid(0)],
        admin: false,
        revoked: true,
        extensions: Extensions::default(),
    };
    golden::value(
        "root-user",
        &UserRecord {
            account,
            certificates: 2,
            confirmed_at: WallTime(3),
        },
    );
    let group = GroupAccount {
        name: "staff".into(),
        gid: Gid(1 << 30),
        extensions: Extensions::default(),
    };
    golden::value("root-user-group", &group);
}

#[test]
fn record_encoding_is_stable() {
    golden::value(
        "root-cluster",
        &ClusterRecord {
            id: ClusterId([1; 16]),
            created: WallTime(1_700_000_000_000),
            incarnation: ClusterIncarnation(3),
            recovery: dfs_proto::RecoveryInfo {
                lost: vec![NodeId(2)],
                is_open: true,
            },
            state_machine: 1,
            time: ShardTime(12_345),
            view: 6,
            next_node: NodeId(4),
            next_replica: ReplicaId(9),
            next_group: GroupId(5),
            next_id: 1 << 40,
            next_uid: Uid(1 << 30),
            next_gid: Gid((1 << 30) + 1),
            extensions: Extensions::default(),
        },
    );
    golden::value("root-node", &info());
    golden::value("root-ticket-key", &ticket_key());
    golden::value(
        "root-ca",
        &CaRecord {
            certificate: Bytes::from_static(b"certificate"),
            encrypted: Bytes::from_static(b"sealed"),
        },
    );
    golden::value(
        "root-token",
        &TokenRecord {
            id: u64::MAX,
            secret: [2; 32],
            role: Role::Node,
            expires: ShardTime(3_600_000),
            spent: Some(Spent {
                key: [3; 32],
                node: Some(NodeId(2)),
            }),
        },
    );
    golden::value("root-shard", &shard());
    golden::value(
        "root-epoch",
        &RingEpoch {
            epoch: Epoch(7),
            base: 931,
            members: members(),
            extensions: Extensions::default(),
        },
    );
}

#[test]
fn command_encoding_is_stable() {
    let all = [
        RootCommand::NodeStarted(info()),
        RootCommand::AddTicketKey(ticket_key()),
        RootCommand::AddToken {
            id: 77,
            secret: [2; 32],
            role: role(),
            ttl_ms: 3_600_000,
        },
        RootCommand::SpendToken {
            token: 77,
            secret: [2; 32],
            key: [3; 32],
            node: None,
        },
        RootCommand::SetState {
            node: NodeId(3),
            state: NodeState::Removed,
            view_version: Some(41),
        },
        RootCommand::SetWeight {
            node: NodeId(3),
            weight: 0,
            view_version: None,
        },
        RootCommand::AddUser(NewUser {
            name: "ann".into(),
            uid: Some(Uid(1_000)),
            groups: vec!["staff".into()],
        }),
        RootCommand::RemoveUser("ann".into()),
        RootCommand::NextReplica,
        RootCommand::OpenEpoch {
            after: Epoch(6),
            base: 931,
            members: members(),
        },
        RootCommand::CloseBefore(Epoch(7)),
        RootCommand::AllocateShard {
            nodes: vec![NodeId(3)],
        },
        RootCommand::AllocateIds,
        RootCommand::RegisterShard(shard()),
        RootCommand::DetachShard(GroupId(4)),
        RootCommand::DestroyShards(vec![GroupId(4)]),
        RootCommand::IsShardDestroyed(GroupId(4)),
    ];
    let entries = all.into_iter().map(|command| RootEntry {
        time: ShardTime(5),
        command,
    });
    golden::value("root-entries", &entries.collect::<Vec<_>>());
}

#[test]
fn quota_command_encoding_is_stable() {
    let change = dfs_core::types::QuotaChange {
        bytes: Some(Some(3)),
        entries: Some(None),
    };
    let user = "ann".into();
    golden::value(
        "root-set-user-quota",
        &RootCommand::SetUserQuota { user, change },
    );
}
