//! Access keys as a gateway uses them: from the id to the secret and a restricted caller.

use crate::caller::Caller;
use crate::node::Node;
use crate::rpc::mutate_many::Sender;
use crate::tests::support::ops::mutation;
use crate::tests::{TestProcess, run};
use dfs_core::codec;
use dfs_core::error::{Code, Result};
use dfs_core::types::{
    Ack, DfsPath, GroupId, LeaseId, Precondition, Replacement, SecretKey, UploadId,
};
use dfs_env::sim::SimDisk;
use dfs_net::Peer;
use dfs_proto::space::SpaceRequest;
use dfs_proto::{
    AccountRequest, AccountResponse, AdminRequest, AttrChanges, ClientRequest, ClientResponse,
    ImportedKey, KeyActions, LeaseOp, LockScope, MultipartQuery, NewKey, NewUser, ObjectOp,
    ObjectStep, Op, Removal, RequestHeader, ScanMode, ScanRequest, TokenRole, UserChange,
    VersionStep, key_id,
};
use dfs_root::RootCommand;
use dfs_shard::testing as ops;
use std::time::Duration;

fn path(text: &str) -> DfsPath {
    DfsPath::parse(text).unwrap()
}

fn new_key(nonce: u8, prefix: &str) -> NewKey {
    NewKey {
        nonce: [nonce; 16],
        user: None,
        prefix: path(prefix),
        actions: KeyActions::ALL,
        ttl_ms: None,
    }
}

async fn send(node: &Node, caller: &Caller, request: ClientRequest) -> Result<ClientResponse> {
    let header = RequestHeader::default();
    node.handle_client_request(caller, &header, request).await
}

/// Returns a header that names a new key of the first administrator.
pub(super) async fn header_of_read_only_key(node: &Node) -> RequestHeader {
    let new = NewKey {
        actions: KeyActions::READ_ONLY,
        ..new_key(1, "/")
    };
    header_of(&holder(node, new).await.key.unwrap().id)
}

fn header_of(key: &str) -> RequestHeader {
    RequestHeader {
        key: Some(key.to_owned()),
        ..RequestHeader::default()
    }
}

async fn create(node: &Node, caller: &Caller, new: NewKey) -> Result<(String, SecretKey)> {
    let request = ClientRequest::Account(AccountRequest::CreateKey(new));
    match send(node, caller, request).await? {
        ClientResponse::Account(AccountResponse::KeyCreated(key, secret)) => Ok((key.id, secret)),
        other => panic!("{other:?}"),
    }
}

/// Returns the caller that a new key of the first administrator stands for.
async fn holder(node: &Node, new: NewKey) -> Caller {
    let (id, _) = create(node, &Caller::first_admin(), new).await.unwrap();
    node.auth.open_access_key(&id).await.unwrap().1
}

async fn is_denied(node: &Node, caller: &Caller, request: ClientRequest) -> bool {
    let response = send(node, caller, request).await;
    last_failure(response.unwrap_or_else(ClientResponse::Failed)) == Some(Code::Denied)
}

/// Returns the code with which a request, or its last path, has failed.
fn last_failure(response: ClientResponse) -> Option<Code> {
    Some(match response {
        ClientResponse::Failed(error) => error.code,
        ClientResponse::Mutated { mut results, .. } => results.pop()?.err()?.reason.code(),
        ClientResponse::Resolved(mut results) => results.pop()?.err()?.code,
        ClientResponse::StatMany(mut results) => results.pop()?.err()?.code,
        _ => return None,
    })
}

fn change(seq: u64, op: Op) -> ClientRequest {
    ClientRequest::Mutate {
        shard: GroupId::FIRST,
        mutation: mutation(seq, vec![op]),
        proofs: Vec::new(),
        ack: Ack::default(),
    }
}

async fn add_carol(process: &TestProcess) -> Caller {
    let name = "carol".to_owned();
    let uid = None;
    let groups = Vec::new();
    let carol = Peer::User {
        name: name.clone(),
        group: name.clone(),
        admin: false,
        serial: 1,
        expires: dfs_core::types::WallTime(i64::MAX),
    };
    let add = RootCommand::AddUser(NewUser { name, uid, groups });
    process.root().propose(add).await.unwrap();
    process.node.cluster.identify(&carol, None).await.unwrap()
}

#[test]
fn a_key_stands_for_its_user_until_it_expires_or_is_removed() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let node = &process.node;
        let carol = add_carol(&process).await;
        let open = async |id: &str| node.auth.open_access_key(id).await;
        let (id, secret) = create(node, &carol, new_key(1, "/")).await.unwrap();
        let retried = create(node, &carol, new_key(1, "/")).await.unwrap();
        assert_eq!(retried, (id.clone(), secret.clone()));
        let view = codec::encode(&node.cluster.view().cluster);
        assert!(!String::from_utf8_lossy(&view).contains(secret.expose()));

        let change = RootCommand::SetUser(UserChange {
            name: "carol".into(),
            add_groups: vec!["admin".into()],
            requests_per_second: Some(9),
            ..UserChange::default()
        });
        process.root().propose(change).await.unwrap();
        node.status.send_heartbeat().await.unwrap();
        let (opened, caller) = open(&id).await.unwrap();
        assert_eq!(
            (opened, caller.uid, caller.admin),
            (secret, carol.uid, false)
        );
        assert_eq!(
            (caller.groups.len(), caller.limits.requests_per_second),
            (1, 9)
        );

        let mut short = new_key(2, "/");
        short.ttl_ms = Some(60_000);
        let (short, _) = create(node, &carol, short).await.unwrap();
        let (last, _) = create(node, &carol, new_key(3, "/")).await.unwrap();
        open(&short).await.unwrap();
        tokio::time::sleep(Duration::from_secs(60)).await;
        let remove = ClientRequest::Account(AccountRequest::RemoveKey(id.clone()));
        send(node, &carol, remove).await.unwrap();
        node.status.send_heartbeat().await.unwrap();
        for id in [&id, &short, ""] {
            assert_eq!(open(id).await.unwrap_err().code, Code::Denied);
        }

        // No worker runs, so the root leader does not confirm the view again.
        tokio::time::sleep(Duration::from_secs(3_600)).await;
        assert_eq!(open(&last).await.unwrap_err().code, Code::Unavailable);
        let remove = RootCommand::RemoveUser("carol".into());
        process.root().propose(remove).await.unwrap();
        node.status.send_heartbeat().await.unwrap();
        assert_eq!(open(&last).await.unwrap_err().code, Code::Denied);
        process.stop();
    });
}

#[test]
fn only_a_key_with_settings_and_no_prefix_administers() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let node = &process.node;
        let with = |nonce, actions| NewKey {
            actions,
            ..new_key(nonce, "/")
        };
        let callers = [
            holder(node, with(1, KeyActions::READ_ONLY)).await,
            holder(node, with(2, KeyActions::default_for(&path("/"), true))).await,
            holder(node, new_key(3, "/a")).await,
            holder(node, new_key(4, "/")).await,
        ];
        let token = ClientRequest::Admin(AdminRequest::CreateToken {
            role: TokenRole::Node,
            ttl_ms: 1_000,
        });
        for (seq, caller) in (1..).zip(&callers) {
            assert!(is_denied(node, caller, token.clone()).await);
            for request in [
                ClientRequest::Gc { now: false },
                ClientRequest::Admin(AdminRequest::Users),
                ClientRequest::Account(AccountRequest::CreateKey(new_key(5, "/"))),
                ClientRequest::Account(AccountRequest::RemoveKey("NONE".into())),
                change(2 * seq, ops::set_quota("/", Default::default())),
                change(2 * seq + 1, ops::set_policy("/", Default::default())),
            ] {
                let found = is_denied(node, caller, request.clone()).await;
                assert_eq!(found, seq < 4, "{request:?} with {:?}", caller.key);
            }
        }
        process.stop();
    });
}

fn reads_of(at: &str) -> Vec<ClientRequest> {
    use ClientRequest as R;
    let at = || path(at);
    // One request reads either live paths or snapshots.
    let first = || {
        if at().is_snapshot_path() {
            at()
        } else {
            path("/a/f")
        }
    };
    let resolve = |as_owner| R::Resolve {
        files: vec![(first(), None), (at(), None)],
        as_owner,
    };
    let scan = ScanRequest {
        bucket: at(),
        prefix: String::new(),
        delimiter: String::new(),
        from: Vec::new(),
        limit: 9,
    };
    vec![
        R::Stat {
            path: at(),
            known: None,
        },
        R::StatMany {
            paths: vec![first(), at()],
        },
        R::StatVersion {
            path: at(),
            version: None,
        },
        R::List {
            path: at(),
            after: None,
            limit: 9,
            attrs: false,
            known: None,
            with_position: false,
        },
        R::Scan {
            request: Box::new(scan),
            mode: ScanMode::Keys,
        },
        resolve(false),
        resolve(true),
        R::Xattrs { path: at() },
        R::Policy { path: at() },
        R::Documents { path: at() },
        R::Versions { path: at() },
        R::Deleted { path: at() },
        R::Snapshots { path: at() },
        R::ShardRoots {
            path: at(),
            from: None,
        },
        R::Lifecycle { bucket: at() },
        R::Multipart(MultipartQuery::Uploads {
            dir: at(),
            from: None,
        }),
        R::Multipart(MultipartQuery::Parts {
            path: at(),
            upload: UploadId([1; 16]),
            after: 0,
            limit: 9,
        }),
        R::Space(SpaceRequest::Quotas(at())),
        R::Space(SpaceRequest::QuotasBelow {
            path: at(),
            from: None,
        }),
    ]
}

fn changes_of(at: &str) -> Vec<Op> {
    let on_object = |step| Op::from(ObjectOp::new(&path("/"), &path(at), step));
    let precondition = Precondition::Any;
    let scope = LockScope::Name;
    vec![
        ops::mkdir(at),
        ops::mkdir_all(at),
        ops::put(at, "x", Precondition::Supersede),
        ops::remove(at, Removal::Tree),
        ops::rename(at, "/a/new", Replacement::Never),
        ops::rename("/a/f", at, Replacement::Never),
        ops::undelete(at),
        ops::set_attrs(at, AttrChanges::default()),
        ops::set_policy(at, Default::default()),
        ops::set_quota(at, Default::default()),
        ops::create_snapshot(at, "s"),
        ops::remove_snapshot(at, "s"),
        on_object(ObjectStep::Delete {
            precondition,
            version: None,
        }),
        on_object(ObjectStep::DeleteDirMarker),
        on_object(ObjectStep::Version(None, VersionStep::SetLegalHold(true))),
        Op::Check {
            path: path(at),
            precondition,
            posix: None,
        },
        Op::Lease(Box::new(LeaseOp::Acquire {
            path: path(at),
            scope,
            id: LeaseId([1; 16]),
            ttl_ms: 9_000,
        })),
        Op::Lease(Box::new(LeaseOp::ForceRelease {
            path: path(at),
            scope,
        })),
    ]
}

#[test]
fn a_key_of_an_administrator_learns_and_changes_nothing_outside_its_prefix() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let node = &process.node;
        let mut seq = 0;
        let mut next = |op| {
            seq += 1;
            change(seq, op)
        };
        let caller = holder(node, new_key(1, "/a")).await;
        for (dir, creator) in [("/a", &caller), ("/ab", &Caller::first_admin())] {
            for op in [
                ops::mkdir(dir),
                ops::put(&format!("{dir}/f"), "x", Precondition::Absent),
            ] {
                assert_eq!(
                    last_failure(send(node, creator, next(op)).await.unwrap()),
                    None
                );
            }
        }
        let mut admitted = Vec::new();
        for at in [
            "/ab",
            "/ab/f",
            "/ab/f/below",
            "/missing",
            "/missing/below",
            "/.snap/s/a",
        ] {
            for request in reads_of(at)
                .into_iter()
                .chain(changes_of(at).into_iter().map(&mut next))
            {
                if !is_denied(node, &caller, request.clone()).await {
                    admitted.push(request);
                }
            }
        }
        // Whatever the key, a snapshot has no version ids.
        let path = path("/.snap/s/a");
        assert_eq!(
            admitted,
            [ClientRequest::StatVersion {
                path,
                version: None
            }]
        );
        process.stop();
    });
}

#[test]
fn a_key_has_no_rights_that_its_creator_or_its_user_lacks() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let node = &process.node;
        let carol = add_carol(&process).await;
        let for_user = |nonce, name: &str| NewKey {
            user: Some(name.into()),
            ..new_key(nonce, "/")
        };
        let foreign = create(node, &carol, for_user(1, "admin")).await;
        assert_eq!(foreign.unwrap_err().code, Code::Denied);
        assert!(!holder(node, for_user(2, "carol")).await.admin);
        let lesser_certificate = Caller {
            admin: false,
            ..Caller::first_admin()
        };
        let (id, _) = (create(node, &lesser_certificate, new_key(3, "/")).await).unwrap();
        let (_, caller) = node.auth.open_access_key(&id).await.unwrap();
        assert!(!caller.admin);
        process.stop();
    });
}

#[test]
fn a_user_cannot_flood_the_root_group_with_changes_of_keys() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(9)).await.unwrap();
        let node = &process.node;
        let mut carol = add_carol(&process).await;
        carol.account = Some(Default::default());
        let changes = (0..30).map(|nonce| {
            let change = match nonce % 2 {
                0 => AccountRequest::CreateKey(new_key(nonce, "/")),
                _ => AccountRequest::RemoveKey("NONE".into()),
            };
            send(node, &carol, ClientRequest::Account(change))
        });
        let results = futures::future::join_all(changes).await;
        let codes = results.into_iter().filter_map(|it| Some(it.err()?.code));
        assert_eq!(Vec::from_iter(codes), [Code::Busy; 20]);
        process.stop();
    });
}

#[test]
fn each_mutation_of_a_shared_request_stays_within_the_scope_of_its_key() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let node = &process.node;
        let key = holder(node, new_key(2, "/a")).await.key.unwrap();
        let peer = Peer::Node {
            id: node.local.id,
            serial: 1,
        };
        let sender = Sender {
            peer: &peer,
            remote: "127.0.0.1:1".parse().unwrap(),
            account: None,
            cancellation: Default::default(),
        };
        let change = |seq, paths: &[&str]| ClientRequest::Mutate {
            shard: GroupId::FIRST,
            mutation: mutation(
                seq,
                paths
                    .iter()
                    .copied()
                    .map(dfs_shard::testing::mkdir)
                    .collect(),
            ),
            proofs: Vec::new(),
            ack: Ack::default(),
        };
        for (request, expected) in [
            (change(1, &["/a"]), None),
            (change(2, &["/b"]), Some(Code::Denied)),
            (change(3, &["/a/b", "/a/c"]), Some(Code::Usage)),
            (ClientRequest::MutateMany(Vec::new()), Some(Code::Usage)),
        ] {
            let frame = request.encode_with(&header_of(&key.id));
            let mut caller = None;
            let served = node.serve_mutation(&sender, frame, &mut caller).await;
            let code = last_failure(served.response);
            assert_eq!(code, expected, "{request:?}");
        }
        process.stop();
    });
}

#[test]
fn a_request_for_a_removed_key_does_not_act_as_a_later_key_with_its_id() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let node = &process.node;
        let admin = Caller::first_admin();
        let import = async |secret: &str| {
            let key = ImportedKey {
                id: "app".into(),
                secret: SecretKey::new(secret),
                new: new_key(0, "/"),
            };
            let key = node.auth.import_access_key(&admin, key).await.unwrap();
            key_id::reference(&key.id, key.created)
        };
        let leaked = import("leaked secret").await;
        node.auth.identify_key_reference(&leaked).await.unwrap();
        let remove = ClientRequest::Account(AccountRequest::RemoveKey("app".into()));
        send(node, &admin, remove).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let replaced = import("another secret").await;
        node.auth.identify_key_reference(&replaced).await.unwrap();
        for reference in [leaked.as_str(), "app"] {
            let caller = node.auth.identify_key_reference(reference).await;
            assert_eq!(caller.unwrap_err().code, Code::Denied);
        }
    });
}
