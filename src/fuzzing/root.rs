//! The fuzz target for the commands of the root group.

use crate::keyspace::MemoryKeyspace;
use crate::samples::{USER, node};
use crate::sharing::account_commands;
use crate::sign_in::sign_in_commands;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::types::{ClusterId, Epoch, NodeId, ShardTime, WallTime};
use dfs_proto::{ClusterEvent, EventRecord, EventSeverity, Fact, FactKey};
use dfs_proto::{ClusterView, NewUser, NodeState};
use dfs_root::{Role, RootCommand, RootEntry, TicketKey};
use std::collections::BTreeSet;

/// Returns the records of a new root group.
pub(crate) fn root_keyspace() -> MemoryKeyspace {
    let mut keyspace = MemoryKeyspace::default();
    keyspace.write(dfs_root::bootstrap(dfs_root::BootstrapParams {
        cluster: ClusterId([1; 16]),
        created: WallTime(5),
        ticket_key: [7; 32],
        ca: dfs_root::CaRecord {
            certificate: Bytes::from_static(b"ca"),
            encrypted: Bytes::from_static(b"sealed"),
        },
        node: node(0),
        admin: "admin".into(),
        replicas: 1,
        credentials: dfs_root::FirstCredentials::default(),
    }));
    keyspace
}

/// Returns the cluster view of a new cluster.
pub(crate) fn sample_view() -> ClusterView {
    dfs_root::view(&root_keyspace()).expect("a new root group")
}

/// Applies a command twice to a consistent root group. It must succeed if and only if the command
/// decodes.
pub(crate) fn root_command(bytes: &[u8]) {
    let mut keyspace = root_keyspace();
    for _ in 0..2 {
        match (
            dfs_root::apply(&keyspace, bytes),
            codec::decode::<RootEntry>(bytes),
        ) {
            (Ok((changes, _)), Ok(_)) => keyspace.write(changes),
            (Err(_), Err(_)) => return,
            (outcome, _) => panic!("a consistent root group returned {outcome:?}"),
        }
    }
    let view = dfs_root::view(&keyspace).expect("still consistent");
    assert!(view.ticket_keys.len() as u64 <= dfs_root::TICKET_KEYS_KEPT);
    let users = &view.accounts.users;
    let uids: BTreeSet<_> = users.iter().map(|user| user.uid).collect();
    assert_eq!(uids.len(), users.len(), "each uid has one user");
}

fn event_record() -> EventRecord {
    let event = ClusterEvent {
        time: WallTime(5),
        node: NodeId(1),
        severity: EventSeverity::Info,
        code: "node_joined".into(),
        subject: "node 2".into(),
        message: "node 2 has joined".into(),
        extensions: dfs_core::types::Extensions::default(),
    };
    let facts = vec![(FactKey::Member(NodeId(2)), Some(Fact::Version("1".into())))];
    EventRecord { event, facts }
}

pub(crate) fn root_commands() -> Vec<Vec<u8>> {
    let user = Role::User {
        name: "ann".into(),
        group: Some("staff".into()),
        admin: false,
    };
    let commands = [
        RootCommand::NodeStarted(node(3)),
        RootCommand::AddTicketKey(TicketKey {
            epoch: 2,
            key: [8; 32],
            created: ShardTime(4),
        }),
        RootCommand::AddToken {
            id: 5,
            secret: [6; 32],
            role: user,
            ttl_ms: 7,
        },
        RootCommand::SpendToken {
            token: 5,
            secret: [6; 32],
            key: [1; 32],
            node: None,
        },
        RootCommand::SetState {
            node: NodeId(1),
            state: NodeState::Removed,
            view_version: Some(1),
        },
        RootCommand::SetWeight {
            node: NodeId(1),
            weight: 0,
            view_version: Some(1),
        },
        RootCommand::AddUser(NewUser {
            name: "ann".into(),
            uid: Some(USER),
            groups: vec!["staff".into(), "admin".into()],
        }),
        RootCommand::RemoveUser("admin".into()),
        RootCommand::AllocateIds,
        RootCommand::NextReplica,
        RootCommand::OpenEpoch {
            after: Epoch(1),
            base: 1,
            members: Vec::new(),
        },
        RootCommand::CloseBefore(Epoch(2)),
        RootCommand::AppendEvents {
            after: 0,
            records: vec![event_record()],
        },
    ];
    let entry = |command| RootEntry {
        time: ShardTime(9),
        command,
    };
    let entries = commands.into_iter().chain(account_commands());
    let entries = entries.chain(sign_in_commands()).map(entry);
    entries.map(|entry| codec::encode(&entry)).collect()
}
