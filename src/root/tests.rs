//! Tests each command of the root group against in-memory records.

mod accounts;
mod disagreements;
mod events;
mod history;
mod join_secret;
mod redundancies;
mod rotation;
mod settings;
mod shard_count;
mod sign_in;
mod successors;
mod upgrade;
mod user_shards;

use super::*;
use crate::records::{Spent, TOKENS, encoded, key};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::limits::AUTOMATIC_ID_MIN;
use dfs_core::types::{
    ClusterId, DfsPath, Epoch, Extensions, Gid, GroupId, Inode, NodeId, ReplicaId, ShardTime, Uid,
    WallTime,
};
use dfs_proto::volume::NextAttachment;
use dfs_proto::{Incarnation, NewUser, NodeInfo, NodeState, UserInfo};
use dfs_store::{KeyspaceRead, RecordChange, VisitRecord};
use std::collections::BTreeMap;

#[derive(Default)]
struct Records(BTreeMap<Bytes, Bytes>);

impl Records {
    fn bootstrapped() -> Records {
        let mut records = Records::default();
        records.write(bootstrap(BootstrapParams {
            cluster: ClusterId([1; 16]),
            created: WallTime(5),
            ticket_key: [7; 32],
            ca: CaRecord {
                certificate: Bytes::from_static(b"ca"),
                encrypted: Bytes::from_static(b"sealed"),
            },
            node: info(1, 0),
            admin: "admin".into(),
            replicas: 1,
            credentials: FirstCredentials::default(),
        }));
        records
    }

    fn write(&mut self, changes: Vec<RecordChange>) {
        for (key, value) in changes {
            match value {
                Some(value) => self.0.insert(key, value),
                None => self.0.remove(&key),
            };
        }
    }

    fn apply_at(&mut self, time: u64, command: RootCommand) -> RootReply {
        let time = ShardTime(time);
        let entry = codec::encode(&RootEntry { time, command });
        let (changes, reply) = apply(self, &entry).unwrap();
        self.write(changes);
        reply
    }

    fn apply_now(&mut self, command: RootCommand) -> RootReply {
        self.apply_at(0, command)
    }

    fn user_after(&mut self, command: RootCommand) -> UserInfo {
        match self.apply_now(command) {
            Ok(RootOutput::User(user)) => user,
            other => panic!("{other:?}"),
        }
    }

    fn version(&self) -> u64 {
        view(self).unwrap().version
    }
}

impl KeyspaceRead for Records {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        for (key, value) in self.0.range(Bytes::copy_from_slice(from)..) {
            if to.is_some_and(|to| key[..] >= *to) || !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }
}

fn info(node: u64, start: u64) -> NodeInfo {
    NodeInfo {
        node: NodeId(node),
        address: "127.0.0.1:1".into(),
        zone: String::new(),
        rack: String::new(),
        incarnation: Incarnation {
            start,
            nonce: 100 + start,
        },
        version: "0".into(),
        weight: 1,
        state: NodeState::Member,
        extensions: Extensions::default(),
    }
}

fn token(id: u64, role: Role) -> RootCommand {
    RootCommand::AddToken {
        id,
        secret: [id as u8; 32],
        role,
        ttl_ms: 1_000,
    }
}

fn spend(id: u64, key: u8, node: Option<NodeInfo>) -> RootCommand {
    RootCommand::SpendToken {
        token: id,
        secret: [id as u8; 32],
        key: [key; 32],
        node,
    }
}

fn ann(admin: bool) -> Role {
    Role::User {
        name: "ann".into(),
        group: Some("staff".into()),
        admin,
    }
}

#[test]
fn old_copy_and_clone_of_a_data_directory_are_rejected() {
    let mut records = Records::bootstrapped();
    records
        .apply_now(RootCommand::NodeStarted(info(1, 3)))
        .unwrap();
    let version = records.version();
    records
        .apply_now(RootCommand::NodeStarted(info(1, 3)))
        .unwrap();
    assert_eq!(
        records.version(),
        version,
        "the same incarnation registers again"
    );
    let old = records.apply_now(RootCommand::NodeStarted(info(1, 2)));
    assert!(old.unwrap_err().message.contains("old copy"));
    let mut clone = info(1, 3);
    clone.incarnation.nonce = 9;
    let rejection = records
        .apply_now(RootCommand::NodeStarted(clone))
        .unwrap_err();
    assert!(rejection.message.contains("another copy"), "{rejection}");
    assert_eq!(
        nodes(&records).unwrap()[0].incarnation,
        info(1, 3).incarnation
    );
    let unknown_node = records.apply_now(RootCommand::NodeStarted(info(9, 1)));
    assert_eq!(unknown_node.unwrap_err().code, Code::Denied);
}

#[test]
fn token_is_spent_on_one_key_which_may_retry_until_expiry() {
    let mut records = Records::bootstrapped();
    records.apply_now(token(5, Role::Node)).unwrap();
    records.apply_now(token(5, Role::Node)).unwrap();
    let joined = Ok(RootOutput::Joined(NodeId(2)));
    assert_eq!(records.apply_now(spend(5, 1, Some(info(0, 0)))), joined);
    assert_eq!(records.apply_now(spend(5, 1, Some(info(0, 0)))), joined);
    assert_eq!(nodes(&records).unwrap().len(), 2);
    let other = records
        .apply_now(spend(5, 2, Some(info(0, 0))))
        .unwrap_err();
    assert!(other.message.contains("used already"), "{other}");
    let late = records.apply_at(1_000, spend(5, 1, Some(info(0, 0))));
    assert!(late.unwrap_err().message.contains("expired"));
    let unknown = records.apply_at(0, spend(6, 1, None)).unwrap_err();
    assert_eq!(unknown.code, Code::Denied);
}

#[test]
fn wrong_secret_is_indistinguishable_from_unknown_token() {
    let mut records = Records::bootstrapped();
    records.apply_now(token(5, Role::Node)).unwrap();
    let wrong = RootCommand::SpendToken {
        token: 5,
        secret: [0; 32],
        key: [1; 32],
        node: Some(info(0, 0)),
    };
    assert_eq!(
        records.apply_now(wrong),
        records.apply_now(spend(77, 1, Some(info(0, 0))))
    );
    assert_eq!(nodes(&records).unwrap().len(), 1);
}

#[test]
fn node_token_admits_no_user_and_user_token_no_node() {
    let mut records = Records::bootstrapped();
    records.apply_now(token(1, Role::Node)).unwrap();
    records.apply_now(token(2, ann(false))).unwrap();
    assert!(records.apply_now(spend(1, 1, None)).is_err());
    assert!(records.apply_now(spend(2, 1, Some(info(0, 0)))).is_err());
    let ann = records.user_after(spend(2, 1, None));
    assert_eq!(
        (&*ann.name, &*ann.group, ann.admin),
        ("ann", "staff", false)
    );
    assert_eq!(records.user_after(spend(2, 1, None)), ann, "a retry");
    assert_eq!(user_infos(&records).unwrap().len(), 2);
}

/// Adds `TOKENS_MAX` tokens with ids from `first` on, which expire in the order of their ids.
fn fill(records: &mut Records, first: u64, spent: bool) {
    let spent = spent.then_some(Spent {
        key: [1; 32],
        node: None,
    });
    for number in 0..TOKENS_MAX as u64 {
        let token = TokenRecord {
            id: first + number,
            secret: [7; 32],
            role: ann(false),
            expires: ShardTime(1 + number),
            spent: spent.clone(),
        };
        records.write(vec![(key(TOKENS, token.id), encoded(&token))]);
    }
}

/// A user who logs in with a new token each time must not exhaust the limit for others.
#[test]
fn spent_tokens_do_not_count_toward_the_limit() {
    let mut records = Records::bootstrapped();
    fill(&mut records, 100, true);
    records.apply_now(token(5, ann(false))).unwrap();
    let is_there = |records: &Records, id| crate::read::token(records, id).unwrap().is_some();
    assert!(
        is_there(&records, 100),
        "the spent tokens are within their limit"
    );
    records.apply_now(spend(5, 1, None)).unwrap();
    records.apply_now(token(6, ann(false))).unwrap();
    let there = [5, 6, 100, 101].map(|id| is_there(&records, id));
    assert_eq!(there, [true, true, false, true]);

    fill(&mut records, 5_000, false);
    let full = records.apply_now(token(7, ann(false))).unwrap_err();
    assert!(full.message.contains("1000 tokens"), "{full}");
}

#[test]
fn a_node_is_a_member_only_from_its_first_start_on() {
    let mut records = Records::bootstrapped();
    for id in 2..=3 {
        records.apply_now(token(id, Role::Node)).unwrap();
        records.apply_now(spend(id, 1, Some(info(0, 0)))).unwrap();
    }
    let set = |state| RootCommand::SetState {
        node: NodeId(3),
        state,
        view_version: None,
    };
    assert!(records.apply_now(set(NodeState::Member)).is_err());
    let started = RootCommand::NodeStarted(info(2, 1));
    records.apply_now(started).unwrap();
    let states: Vec<_> = nodes(&records).unwrap().iter().map(|it| it.state).collect();
    assert_eq!(states[1..], [NodeState::Member, NodeState::Joining]);
    records.apply_now(set(NodeState::Removed)).unwrap();
    let again = records.apply_now(spend(3, 1, Some(info(0, 0))));
    assert_eq!(again.unwrap_err().code, Code::Denied);
}

#[test]
fn a_removed_node_stays_removed() {
    let mut records = Records::bootstrapped();
    records.apply_now(token(1, Role::Node)).unwrap();
    records.apply_now(spend(1, 1, Some(info(0, 0)))).unwrap();
    let started = RootCommand::NodeStarted(info(2, 1));
    records.apply_now(started).unwrap();
    let set = |state| RootCommand::SetState {
        node: NodeId(2),
        state,
        view_version: None,
    };
    records.apply_now(set(NodeState::Draining)).unwrap();
    records.apply_now(set(NodeState::Member)).unwrap();
    records.apply_now(set(NodeState::Removed)).unwrap();
    assert!(records.apply_now(set(NodeState::Member)).is_err());
    let back = records.apply_now(RootCommand::NodeStarted(info(2, 7)));
    assert!(back.unwrap_err().is(Reason::NodeRemoved));
}

#[test]
fn second_change_decided_on_the_same_view_is_rejected() {
    let mut records = Records::bootstrapped();
    for node in 2..=3 {
        records.apply_now(token(node, Role::Node)).unwrap();
        records.apply_now(spend(node, 1, Some(info(0, 0)))).unwrap();
        let started = RootCommand::NodeStarted(info(node, 1));
        records.apply_now(started).unwrap();
    }
    let view_version = records.version();
    let remove = |node, view_version| RootCommand::SetState {
        node: NodeId(node),
        state: NodeState::Removed,
        view_version: Some(view_version),
    };
    records.apply_now(remove(2, view_version)).unwrap();
    let second = records.apply_now(remove(3, view_version)).unwrap_err();
    assert_eq!(second.code, Code::Conflict);
    assert!(second.message.contains("changed meanwhile"), "{second}");
    // A retry after a lost reply succeeds.
    records.apply_now(remove(2, view_version)).unwrap();
    let view_version = records.version();
    let set_weight = |node, view_version| RootCommand::SetWeight {
        node: NodeId(node),
        weight: 0,
        view_version: Some(view_version),
    };
    records.apply_now(set_weight(1, view_version)).unwrap();
    let second = records.apply_now(set_weight(3, view_version)).unwrap_err();
    assert!(second.message.contains("changed meanwhile"), "{second}");
    records.apply_now(set_weight(1, view_version)).unwrap();
    let of_removed = records
        .apply_now(set_weight(2, records.version()))
        .unwrap_err();
    assert!(of_removed.message.contains("removed"), "{of_removed}");
    records.apply_now(remove(3, records.version())).unwrap();
}

#[test]
fn last_administrator_cannot_be_removed_and_removed_users_are_revoked() {
    let mut records = Records::bootstrapped();
    let remove = |name: &str| RootCommand::RemoveUser(name.into());
    assert_eq!(
        records.apply_now(remove("admin")).unwrap_err().code,
        Code::Conflict
    );
    records.apply_now(token(2, ann(true))).unwrap();
    records.apply_now(spend(2, 1, None)).unwrap();
    records.apply_now(remove("admin")).unwrap();
    assert!(view(&records).unwrap().accounts.is_revoked("admin"));
    assert!(records.apply_now(remove("ann")).is_err());
    assert_eq!(
        records.apply_now(remove("bob")).unwrap_err().code,
        Code::NotFound
    );
}

#[test]
fn administrator_stays_one_after_getting_a_non_admin_certificate() {
    let mut records = Records::bootstrapped();
    for (id, admin) in [(1, true), (2, false)] {
        records.apply_now(token(id, ann(admin))).unwrap();
        records.apply_now(spend(id, id as u8, None)).unwrap();
    }
    let users = user_infos(&records).unwrap();
    let ann = users.iter().find(|user| user.name == "ann").unwrap();
    assert_eq!((ann.admin, ann.certificates), (true, 2));
}

fn add(name: &str, uid: Option<u32>, groups: &[&str]) -> RootCommand {
    RootCommand::AddUser(NewUser {
        name: name.into(),
        uid: uid.map(Uid),
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
    })
}

#[test]
fn a_uid_is_never_given_to_another_user() {
    let mut records = Records::bootstrapped();
    let admin = &user_infos(&records).unwrap()[0];
    assert_eq!((admin.uid, admin.gid), (Uid(0), Gid(0)));
    let first = AUTOMATIC_ID_MIN;
    assert_eq!(records.user_after(add("a", None, &[])).uid, Uid(first));
    records.user_after(add("b", Some(first + 1), &[]));
    for name in ["a", "b"] {
        records
            .apply_now(RootCommand::RemoveUser(name.into()))
            .unwrap();
    }
    assert_eq!(records.user_after(add("c", None, &[])).uid, Uid(first + 2));
    let before = view(&records).unwrap();
    for (rejected, code) in [
        (add("d", Some(0), &["new"]), Code::Exists),
        (add("d", Some(first), &[]), Code::Exists),
        (add("d", Some(u32::MAX), &[]), Code::Usage),
        (add("d", Some(Uid::ANONYMOUS.0), &[]), Code::Usage),
        (add("d", Some(Uid::LIFECYCLE.0), &[]), Code::Usage),
        (
            add("d", None, &["g"; SUPPLEMENTARY_GROUPS_MAX + 2]),
            Code::Usage,
        ),
        (add("a", None, &[]), Code::Denied),
        (add("c", Some(7), &[]), Code::Exists),
        (add("c", None, &["new"]), Code::Exists),
    ] {
        assert_eq!(records.apply_now(rejected).unwrap_err().code, code);
    }
    assert_eq!(view(&records).unwrap(), before);
}

#[test]
fn an_added_user_keeps_the_ids_at_login_and_groups_are_shared() {
    let mut records = Records::bootstrapped();
    let add_ann = || add("ann", Some(1_000), &["staff", "dev", "staff"]);
    let added = records.user_after(add_ann());
    assert_eq!(
        (added.gid, &added.groups[..]),
        (Gid(AUTOMATIC_ID_MIN), &["dev".to_owned()][..])
    );
    let version = records.version();
    assert_eq!(records.user_after(add_ann()), added, "a retry");
    let role = Role::User {
        name: "ann".into(),
        group: None,
        admin: false,
    };
    records.apply_now(token(1, role)).unwrap();
    let logged_in = records.user_after(spend(1, 1, None));
    assert_eq!(
        logged_in,
        UserInfo {
            certificates: 1,
            ..added
        }
    );
    assert_eq!(records.version(), version, "nodes need not fetch the view");
    let bob = records.user_after(add("bob", None, &["dev"]));
    assert!(records.version() > version);
    let accounts = view(&records).unwrap().accounts;
    assert_eq!(accounts.user("ann").unwrap().groups, [bob.gid]);
}

#[test]
fn the_view_with_the_most_accounts_leaves_a_third_of_a_frame_for_the_nodes() {
    let name = "n".repeat(dfs_core::limits::USER_NAME_BYTES_MAX);
    let mut accounts = (*view(&Records::bootstrapped()).unwrap().accounts).clone();
    let user = &mut accounts.users[0];
    let group = &mut accounts.groups[0];
    user.name = name.clone();
    group.name = name;
    user.uid = Uid(u32::MAX);
    user.gid = Gid(u32::MAX);
    group.gid = Gid(u32::MAX);
    user.groups = vec![group.gid; SUPPLEMENTARY_GROUPS_MAX];
    let bytes =
        USERS_MAX * codec::encode(user).len() + USER_GROUPS_MAX * codec::encode(group).len();
    assert!(
        bytes <= dfs_core::limits::FRAME_BYTES_MAX / 3 * 2,
        "{bytes}"
    );
}

#[test]
fn three_ticket_keys_are_kept_and_a_repeated_one_changes_nothing() {
    let mut records = Records::bootstrapped();
    for epoch in 2..=5 {
        let add = || {
            RootCommand::AddTicketKey(TicketKey {
                epoch,
                key: [epoch as u8; 32],
                created: ShardTime(epoch),
            })
        };
        records.apply_now(add()).unwrap();
        records.apply_now(add()).unwrap();
    }
    let kept: Vec<_> = ticket_keys(&records).unwrap();
    let kept: Vec<_> = kept.iter().map(|key| key.epoch).collect();
    assert_eq!(kept, [3, 4, 5]);
}

#[test]
fn replica_ids_are_never_reused() {
    let mut records = Records::bootstrapped();
    let mut next = || records.apply_now(RootCommand::NextReplica).unwrap();
    assert_eq!(next(), RootOutput::Replica(ReplicaId(2)));
    assert_eq!(next(), RootOutput::Replica(ReplicaId(3)));
}

#[test]
fn at_most_eight_epochs_are_open_and_the_newest_stays_open() {
    let mut records = Records::bootstrapped();
    let open = |after| RootCommand::OpenEpoch {
        after: Epoch(after),
        base: 1,
        members: Vec::new(),
    };
    for after in 1..EPOCHS_OPEN_MAX as u64 {
        records.apply_now(open(after)).unwrap();
        // The same command from another leader is rejected with the current epoch.
        assert_eq!(
            records.apply_now(open(after)).unwrap_err().code,
            Code::Conflict
        );
    }
    let full = records.apply_now(open(EPOCHS_OPEN_MAX as u64)).unwrap_err();
    assert_eq!(full.code, Code::Busy);
    records
        .apply_now(RootCommand::CloseBefore(Epoch(99)))
        .unwrap();
    let left = ring_epochs(&records).unwrap();
    assert_eq!(left.len(), 1);
    assert_eq!(left[0].epoch, Epoch(EPOCHS_OPEN_MAX as u64));
}

#[test]
fn rejected_command_changes_only_the_time() {
    let mut records = Records::bootstrapped();
    let before = view(&records).unwrap();
    records
        .apply_at(50, RootCommand::RemoveUser("bob".into()))
        .unwrap_err();
    let after = view(&records).unwrap();
    assert_eq!(after.time, ShardTime(50));
    assert_eq!(after.version, before.version);
    records.apply_at(20, RootCommand::NextReplica).unwrap();
    assert_eq!(
        view(&records).unwrap().time,
        ShardTime(50),
        "time never goes back"
    );
}

#[test]
fn staged_commands_see_each_other() {
    let records = Records::bootstrapped();
    let mut staged = StagedRecords::new(&records);
    for _ in 0..3 {
        let entry = codec::encode(&RootEntry {
            time: ShardTime(1),
            command: RootCommand::NextReplica,
        });
        let (changes, reply) = apply(&staged, &entry).unwrap();
        reply.unwrap();
        staged.write(changes);
    }
    assert_eq!(cluster(&staged).unwrap().next_replica, ReplicaId(5));
    let mut after = Records::bootstrapped();
    after.write(staged.finish());
    assert_eq!(cluster(&after).unwrap().next_replica, ReplicaId(5));
}

#[test]
fn an_unknown_command_stops_the_replica() {
    assert!(apply(&Records::bootstrapped(), &[codec::encode(&())[0], 0, 99]).is_err());
}

#[test]
fn new_shard_gets_ids_that_were_never_used() {
    let mut records = Records::bootstrapped();
    let mut groups = Vec::new();
    let mut replicas = Vec::new();
    let mut end = Inode::FIRST_END.0;
    for _ in 0..3 {
        let nodes = vec![NodeId(1), NodeId(2)];
        let done = records.apply_now(RootCommand::AllocateShard { nodes });
        let Ok(RootOutput::Shard { group, voters, ids }) = done else {
            panic!("{done:?}");
        };
        let Ok(RootOutput::Ids(more)) = records.apply_now(RootCommand::AllocateIds) else {
            panic!("no ids");
        };
        for range in [ids, more] {
            assert!(range.start >= end && !range.is_empty());
            end = range.end;
        }
        replicas.extend(voters.iter().map(|(replica, _)| *replica));
        groups.push(group.0);
    }
    assert_eq!(groups, [2, 3, 4]);
    replicas.push(match records.apply_now(RootCommand::NextReplica) {
        Ok(RootOutput::Replica(replica)) => replica,
        other => panic!("{other:?}"),
    });
    assert!(replicas.windows(2).all(|pair| pair[0] < pair[1]));
}

#[test]
fn latest_registration_of_a_shard_wins() {
    let mut records = Records::bootstrapped();
    for prefix in ["/a", "/b"] {
        let shard = ShardRecord {
            group: GroupId(2),
            parent: GroupId::FIRST,
            prefix: String::from(prefix),
        };
        records
            .apply_now(RootCommand::RegisterShard(shard.clone()))
            .unwrap();
        assert_eq!(shards(&records).unwrap(), [shard]);
    }
}

fn recovery(incarnation: u32, rollback: Option<dfs_proto::ClusterView>) -> RootCommand {
    let rollback = rollback.map(|view| Rollback {
        view,
        replica: ReplicaId(1),
        group: GroupId::FIRST,
        ids_end: 0,
    });
    RootCommand::Recover {
        incarnation: dfs_core::types::ClusterIncarnation(incarnation),
        lost: vec![NodeId(1)],
        rollback: rollback.map(Box::new),
    }
}

#[test]
fn a_recovered_root_group_issues_nothing_that_its_lost_entries_have_issued() {
    let issue = |records: &mut Records, id| {
        records.apply_now(token(id, Role::Node)).unwrap();
        let joined = records.apply_now(spend(id, 1, Some(info(0, 0))));
        let shard = records.apply_now(RootCommand::AllocateShard {
            nodes: vec![NodeId(1)],
        });
        records.apply_now(token(id + 1, ann(false))).unwrap();
        let user = records.user_after(spend(id + 1, 1, None));
        let (Ok(RootOutput::Joined(node)), Ok(RootOutput::Shard { group, voters, ids })) =
            (joined, shard)
        else {
            panic!("unexpected replies");
        };
        let uid = user.uid.0.into();
        let gid = user.gid.0.into();
        let version = records.version();
        [node.0, group.0, voters[0].0.0, ids.start, uid, gid, version]
    };
    let mut lost = Records::bootstrapped();
    let mut survivor = Records::bootstrapped();
    survivor.apply_now(token(9, Role::Node)).unwrap();
    let before = issue(&mut lost, 1);
    let own = view(&survivor).unwrap();
    survivor.apply_now(recovery(1, Some(own))).unwrap();
    let after = issue(&mut survivor, 1);
    assert!(before.iter().zip(after).all(|(old, new)| *old < new));
    assert!(survivor.apply_now(spend(9, 1, Some(info(0, 0)))).is_err());
}

#[test]
fn a_root_group_without_survivors_is_rebuilt_from_a_cached_view() {
    let mut lost = Records::bootstrapped();
    lost.apply_now(token(1, Role::Node)).unwrap();
    lost.apply_now(spend(1, 1, Some(info(0, 0)))).unwrap();
    lost.apply_now(token(2, ann(false))).unwrap();
    lost.user_after(spend(2, 1, None));
    (lost.apply_now(RootCommand::RemoveUser("ann".into()))).unwrap();
    let mut cached = view(&lost).unwrap();
    let mut rebuilt = Records::default();
    rebuilt.write(bootstrap_for_recovery(&cached, WallTime(6)));
    (rebuilt.apply_now(recovery(1, Some(cached.clone())))).unwrap();
    let found = view(&rebuilt).unwrap();
    assert!(found.version > cached.version && found.recovery.is_open);
    cached.version = found.version;
    cached.recovery = found.recovery.clone();
    cached.incarnation.0 = 1;
    cached.nodes[0].state = NodeState::Removed;
    let next = NextAttachment::of(&found.extensions);
    assert!(next > NextAttachment::of(&cached.extensions));
    cached.extensions.set(&NextAttachment(next));
    assert_eq!(found, cached);
}

#[test]
fn a_recovery_gives_no_uid_to_two_users() {
    let with_user = |name: &str| {
        let mut records = Records::bootstrapped();
        records.user_after(RootCommand::AddUser(dfs_proto::NewUser {
            name: name.into(),
            uid: Some(dfs_core::types::Uid(1_000)),
            groups: Vec::new(),
        }));
        records
    };
    let mut stale = with_user("ann");
    let mut newer = view(&with_user("bob")).unwrap();
    newer.version += 1;

    let mut damaged = newer.clone();
    let users = &mut std::sync::Arc::make_mut(&mut damaged.accounts).users;
    users[1].uid = users[0].uid;
    assert!(stale.apply_now(recovery(1, Some(damaged))).is_err());

    stale.apply_now(recovery(1, Some(newer.clone()))).unwrap();
    assert_eq!(view(&stale).unwrap().accounts, newer.accounts);
}

#[test]
fn a_finished_recovery_is_not_opened_by_a_duplicate() {
    let mut records = Records::bootstrapped();
    let finish = |number| RootCommand::FinishRecovery(dfs_core::types::ClusterIncarnation(number));
    records.apply_now(recovery(2, None)).unwrap();
    assert_eq!(cluster(&records).unwrap().next_node, NodeId(2));
    assert!(records.apply_now(finish(1)).is_err());
    assert!(view(&records).unwrap().recovery.is_open);
    records.apply_now(finish(2)).unwrap();
    records.apply_now(recovery(2, None)).unwrap();
    assert!(!view(&records).unwrap().recovery.is_open);
}
