//! What a node takes from the root group and keeps without it: users, and cluster time.

use crate::caller::Caller;
use crate::tests::support::ops::mutation;
use crate::tests::{TestProcess, run};
use dfs_access::Facts;
use dfs_core::error::Code;
use dfs_core::types::{Ack, DfsPath, FeatureLevel, GroupId, NodeId, ShardTime, Uid};
use dfs_env::sim::SimDisk;
use dfs_net::Peer;
use dfs_proto::{
    ClientRequest, HandshakeRequest, NewUser, RequestContext, RequestHeader, RequestedRole,
};
use dfs_root::RootCommand;
use std::time::Duration;

fn user(name: &str) -> Peer {
    Peer::User {
        name: name.into(),
        group: "admin".into(),
        admin: false,
        serial: 1,
        expires: dfs_core::types::WallTime(i64::MAX),
    }
}

#[test]
fn a_new_user_is_known_at_once_and_stays_known_without_the_root_group() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let cluster = &process.node.cluster;
        let root = process.root();
        for name in ["carol", "dave"] {
            let uid = (name == "carol").then_some(Uid(1_000));
            let groups = vec!["staff".into(), "dev".into()];
            let name = name.into();
            root.propose(RootCommand::AddUser(NewUser { name, uid, groups }))
                .await
                .unwrap();
        }
        root.propose(RootCommand::RemoveUser("dave".into()))
            .await
            .unwrap();
        assert!(cluster.view().cluster.accounts.user("carol").is_none());
        let carol = cluster.identify(&user("carol"), None).await.unwrap();
        assert_eq!((carol.uid, carol.groups.len()), (Uid(1_000), 1));
        let hello = cluster.hello(&carol, Default::default(), Vec::new());
        assert_eq!(hello.group.1, "staff", "not the group in the certificate");

        process.node.replicas.shutdown().await.unwrap();
        let again = cluster.identify(&user("carol"), None).await.unwrap();
        assert_eq!(again.principal(), carol.principal());
        for (name, code) in [("dave", Code::Denied), ("eve", Code::Unavailable)] {
            assert_eq!(
                cluster.identify(&user(name), None).await.unwrap_err().code,
                code
            );
        }
        assert!(
            cluster
                .accounts()
                .users
                .contains(&(Uid(1_000), "carol".into()))
        );
        process.stop();
    });
}

#[test]
fn cluster_time_follows_the_highest_count_that_a_node_hears() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let node = &process.node;
        let hour = 3_600_000;
        let handshake = |time| {
            let request = HandshakeRequest {
                time,
                ..HandshakeRequest::default()
            };
            node.cluster
                .peers()
                .handle_handshake(NodeId(2), &request)
                .time
        };
        assert_eq!(handshake(ShardTime(hour)), ShardTime(hour));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(handshake(ShardTime(0)), ShardTime(hour + 1_000));

        let mut heartbeat = node.status.build_heartbeat().await;
        heartbeat.time = ShardTime(2 * hour);
        let root = process.root();
        let response = node
            .cluster
            .handle_node_heartbeat(&root, NodeId(1), heartbeat);
        assert!(response.await.unwrap().time >= ShardTime(2 * hour));
        assert!(node.cluster.ticket_time() >= ShardTime(2 * hour));
        process.assert_no_failures();
        process.stop();
    });
}

#[test]
fn after_an_hour_without_the_root_group_only_administrators_are_served_and_change_no_files() {
    run(async {
        // No worker runs, so the registration has sent the only heartbeat.
        let process = TestProcess::start(&SimDisk::new(9)).await.unwrap();
        let node = process.node.clone();
        let admin = Caller::first_admin();
        let user = Caller {
            admin: false,
            ..admin.clone()
        };
        let hello = ClientRequest::Hello {
            feature_level: FeatureLevel::OLDEST,
        };
        let stat = ClientRequest::Stat {
            path: DfsPath::root(),
            known: None,
        };
        let change = ClientRequest::Mutate {
            shard: GroupId::FIRST,
            mutation: mutation(1, Vec::new()),
            proofs: Vec::new(),
            ack: Ack::default(),
        };
        let served = |caller| {
            [&hello, &stat, &change].map(|it| node.cluster.ensure_trusted(caller, it).is_ok())
        };
        tokio::time::sleep(Duration::from_secs(59 * 60)).await;
        assert_eq!((served(&user), served(&admin)), ([true; 3], [true; 3]));
        tokio::time::sleep(Duration::from_secs(2 * 60)).await;
        assert_eq!(served(&user), [true, false, false]);
        assert_eq!(served(&admin), [true, true, false]);
        node.status.send_heartbeat().await.unwrap();
        assert_eq!(served(&user), [true; 3]);
        process.stop();
    });
}

#[test]
fn a_user_claims_neither_facts_nor_another_caller() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let carol = NewUser {
            name: "carol".into(),
            uid: None,
            groups: Vec::new(),
        };
        process
            .root()
            .propose(RootCommand::AddUser(carol))
            .await
            .unwrap();
        let remote = "10.1.2.3:9".parse().unwrap();
        let identify = async |role, facts| {
            let header = RequestHeader {
                context: RequestContext { role, facts },
                ..RequestHeader::default()
            };
            process
                .node
                .identify(&user("carol"), remote, None, &header)
                .await
        };
        let own = identify(RequestedRole::User, None).await.unwrap();
        assert_eq!(own.principal().facts.address, "10.1.2.3".parse().ok());
        let as_root = RequestedRole::SharedMount {
            uid: Uid(0),
            gid: own.gid,
        };
        for (role, facts) in [
            (RequestedRole::User, Some(Facts::default())),
            (RequestedRole::Anonymous, None),
            (as_root, None),
        ] {
            assert_eq!(identify(role, facts).await.unwrap_err().code, Code::Denied);
        }
    });
}
