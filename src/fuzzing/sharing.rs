//! Well-formed messages and commands about locks, watches and accounts, as seeds of several targets.

use crate::samples::{USER, etag, path, time};
use bytes::Bytes;
use dfs_core::error::{Reason, WatchEnd};
use dfs_core::types::{
    CaGeneration, DfsPath, DirTag, DirVersion, FileId, FileVersion, Gid, GroupId, Kind, LeaseId,
    NodeId, Revision, SecretKey, TxnId, WallTime,
};
use dfs_proto::ca::{CaRequest, TrustedCa};
use dfs_proto::delegation::{
    DelegationMode, DelegationRequest, DelegationResponse, HolderId, TreeValidator,
};
use dfs_proto::load::TopQuery;
use dfs_proto::watch::ObjectChange;
use dfs_proto::watch::{
    Boundary, ChangePage, EntryChange, EventKind, Item, Pairing, Point, Position, Role, WatchQuery,
    WatchRequest, WatchResponse, WatchScope,
};
use dfs_proto::{
    AccessKey, AccountRequest, AccountResponse, AdminRequest, AdminResponse, ByteRange,
    ClientRequest, ClientResponse, ControlRequest, FileLocation, Held, KeyActions, KeyInfo,
    KeyScope, LeaseOp, LeaseTarget, LockInfo, LockPage, LockQuery, LockResponse, LockScope,
    LockToken, NewKey, NodeAddress, Op, RangeMode, RateLimits, StatTag, TokenInfo, TokenRole,
    UserChange,
};
use dfs_root::{CaChange, RootCommand};

const LEASE: LeaseId = LeaseId([5; 16]);
const TTL_MS: u64 = 60_000;
const TXN: TxnId = TxnId(9);

/// Returns the token of the sample shard's lock.
pub(crate) fn lock_token() -> LockToken {
    let scope = LockScope::Name;
    let dir = FileId::ROOT;
    LockToken {
        path: path("/locked"),
        target: LeaseTarget::Lock { scope, dir },
        id: LEASE,
        fence: 1,
    }
}

fn acquire(at: &str, scope: LockScope) -> LeaseOp {
    let path = path(at);
    let id = LEASE;
    let ttl_ms = TTL_MS;
    LeaseOp::Acquire {
        path,
        scope,
        id,
        ttl_ms,
    }
}

fn set_range(fence: Option<u64>, start: u64, mode: Option<RangeMode>) -> LeaseOp {
    LeaseOp::SetRange {
        path: path("/f"),
        file: etag(1).id,
        id: LeaseId([6; 16]),
        fence,
        range: ByteRange { start, end: 100 },
        mode,
        ttl_ms: TTL_MS,
    }
}

/// Returns the operations that give the sample shard its lock and its advisory lock.
pub(crate) fn sample_leases() -> [Op; 2] {
    let range = set_range(None, 0, Some(RangeMode::Shared));
    [acquire("/locked", LockScope::Name), range].map(|op| Op::Lease(Box::new(op)))
}

/// Returns lease operations of each kind, for the sample shard.
pub(crate) fn lease_ops() -> Vec<Op> {
    let token = lock_token();
    let ttl_ms = TTL_MS;
    let scope = LockScope::Entries;
    let ops = [
        acquire("/d/e", scope),
        set_range(Some(2), 50, Some(RangeMode::Exclusive)),
        set_range(Some(2), 70, None),
        LeaseOp::Renew { token, ttl_ms },
        LeaseOp::Check(lock_token()),
        LeaseOp::Release(lock_token()),
        LeaseOp::Shrink {
            token: lock_token(),
            ranges: vec![(ByteRange::EXPANDED, RangeMode::Shared)],
        },
        LeaseOp::ForceRelease {
            path: path("/d/e"),
            scope,
        },
    ];
    ops.map(|op| Op::Lease(Box::new(op))).into()
}

pub(crate) fn access_key() -> AccessKey {
    AccessKey {
        id: "DFS0123456789ABCDEF0".into(),
        sealed_secret: Bytes::from_static(&[1; 69]),
        scope: KeyScope {
            prefix: path("/d"),
            actions: KeyActions::READ_ONLY,
            admin: false,
            expires: Some(WallTime(90_000)),
        },
        created: WallTime(5),
        parent: None,
        identity: None,
    }
}

pub(crate) fn rate_limits() -> RateLimits {
    RateLimits {
        requests_per_second: 100,
        bytes_per_second: 1 << 20,
    }
}

fn user_change() -> UserChange {
    UserChange {
        name: "admin".into(),
        groups: vec!["admin".into()],
        add_groups: vec!["admin".into()],
        remove_groups: Vec::new(),
        requests_per_second: Some(100),
        bytes_per_second: None,
    }
}

fn settings() -> dfs_proto::StoredSettings {
    let mut settings = dfs_proto::StoredSettings::default();
    let setting = dfs_core::config::cluster::Setting::OfflineAfter;
    settings.0.set(setting, Some(9_000));
    settings
}

pub(crate) fn account_commands() -> Vec<RootCommand> {
    let name = "staff".to_owned();
    let gid = Some(Gid(50));
    let user = "admin".to_owned();
    let key = Box::new(access_key());
    let id = key.id.clone();
    let owner = Some(user.clone());
    let start = CaChange::Start {
        target: TrustedCa {
            generation: CaGeneration(1),
            certificate: Bytes::from_static(b"ca"),
            cross_certificate: Bytes::from_static(b"cross"),
        },
        sealed_target: Bytes::from_static(b"sealed"),
        signer: CaGeneration::FIRST,
        is_compromised: true,
        operator_key: Some([4; 32]),
    };
    vec![
        RootCommand::Ca {
            change: Box::new(start),
            node: NodeId(1),
            time: WallTime(5),
        },
        RootCommand::SetUser(user_change()),
        RootCommand::AddGroup { name, gid },
        RootCommand::RemoveGroup(Gid(0)),
        RootCommand::RemoveToken(5),
        RootCommand::AddAccessKey {
            ca: CaGeneration::FIRST,
            user,
            key,
        },
        RootCommand::RemoveAccessKey { id, owner },
        RootCommand::SetSettings {
            old: Default::default(),
            new: settings(),
        },
    ]
}

pub(crate) fn watch_requests() -> Vec<WatchRequest> {
    let after = Revision(1);
    let child = GroupId(2);
    let root = FileId(3);
    let queries = [
        (
            "/",
            WatchQuery::Poll {
                after,
                wait_ms: 500,
            },
        ),
        ("/d", WatchQuery::CatchUp { after }),
        ("/f", WatchQuery::Position(Point::Revision(after))),
        ("/d", WatchQuery::Position(Point::Reattachment(TXN))),
        ("/d/e", WatchQuery::Position(Point::Merge { child, root })),
    ];
    let request = |(at, query)| WatchRequest {
        scope: WatchScope {
            path: path(at),
            recursive: true,
        },
        shard: GroupId::FIRST,
        query,
    };
    queries.map(request).into()
}

pub(crate) fn position() -> Position {
    Position {
        revision: Revision(2),
        role: Role::Inner,
        children: vec![GroupId(4)],
        is_current: true,
    }
}

/// Returns a page with one item of each kind.
pub(crate) fn change_page() -> ChangePage {
    let shard = GroupId(2);
    let id = FileId(5);
    let kind = Kind::Dir;
    let from = path("/d/a");
    let exchange = false;
    let has_entries = true;
    let last = Revision(2);
    let children = vec![GroupId(4)];
    let rows = [
        (
            Some(EventKind::Update {
                version: FileVersion(2),
            }),
            None,
            None,
        ),
        (
            None,
            None,
            Some(Boundary::Split {
                shard,
                takes_over: false,
            }),
        ),
        (Some(EventKind::Remove), Some(Pairing::Source(id)), None),
        (
            Some(EventKind::Create { kind, has_entries }),
            Some(Pairing::Arrival),
            None,
        ),
        (None, None, Some(Boundary::Merged { shard, last })),
        (
            Some(EventKind::Rename {
                from,
                kind,
                exchange,
            }),
            None,
            None,
        ),
        (None, None, Some(Boundary::Reattached { children })),
        (None, None, Some(Boundary::Ended(WatchEnd::Removed))),
    ];
    let mut items = Vec::new();
    for (revision, (kind, pairing, boundary)) in (1..).map(Revision).zip(rows) {
        let joins = matches!(kind, Some(EventKind::Rename { .. })).then_some(GroupId(3));
        items.push(Item {
            revision,
            time: time(),
            txn: Some(TXN),
            change: kind.map(|kind| EntryChange {
                path: path("/d/b"),
                id,
                kind,
                author: dfs_core::types::Uid(7),
                object: ObjectChange::DeleteMarker(None),
            }),
            pairing,
            leaves: Vec::new(),
            joins: Vec::from_iter(joins),
            boundary,
        });
    }
    ChangePage {
        after: Revision(0),
        upto: Revision(8),
        items,
        is_complete: true,
    }
}

pub(crate) fn requests() -> Vec<ClientRequest> {
    let shard = GroupId::FIRST;
    let scope = LockScope::Name;
    let new_key = NewKey {
        nonce: [3; 16],
        user: Some("ann".into()),
        prefix: DfsPath::root(),
        actions: KeyActions::READ_ONLY,
        ttl_ms: Some(TTL_MS),
    };
    let id = access_key().id;
    let secret = SecretKey::new("0a".repeat(20));
    let name = "staff".to_owned();
    let gid = None;
    let mut requests = vec![
        ClientRequest::Replicas { shard },
        ClientRequest::Stat {
            path: path("/f"),
            known: Some(StatTag([1; 16])),
        },
        ClientRequest::List {
            path: path("/d"),
            after: None,
            limit: 9,
            attrs: true,
            known: None,
            with_position: true,
        },
        ClientRequest::Locks {
            paths: vec![(path("/locked"), scope)],
        },
        ClientRequest::Lock(LockQuery::List {
            shard: GroupId::FIRST,
            top: path("/"),
            from: Some(vec![0x50, 1].into()),
        }),
        ClientRequest::Admin(AdminRequest::Control(ControlRequest::Top(TopQuery {
            window_ms: 100,
            depth: Some(1),
        }))),
        ClientRequest::Admin(AdminRequest::Ca(CaRequest::RotateCompromised {
            operator_key: Some([4; 32]),
        })),
        ClientRequest::Account(AccountRequest::Reissue(Bytes::from_static(b"request"))),
        ClientRequest::Lock(LockQuery::Wait {
            op: acquire("/f", scope),
            waited_ms: 3,
        }),
        ClientRequest::Lock(LockQuery::Blocker(set_range(
            None,
            0,
            Some(RangeMode::Exclusive),
        ))),
        ClientRequest::Lock(LockQuery::Locate {
            shard,
            file: FileId(2),
            id: LEASE,
        }),
        ClientRequest::Account(AccountRequest::CreateKey(new_key)),
        ClientRequest::Account(AccountRequest::CheckKey { id, secret }),
        ClientRequest::Admin(AdminRequest::SetUser(user_change())),
        ClientRequest::Admin(AdminRequest::AddGroup { name, gid }),
        ClientRequest::Admin(AdminRequest::Diagnose(NodeId(2))),
    ];
    requests.extend(watch_requests().into_iter().map(ClientRequest::Watch));
    requests
}

pub(crate) fn token_info() -> TokenInfo {
    TokenInfo {
        id: 5,
        role: TokenRole::User {
            name: "ann".into(),
            group: None,
            admin: false,
        },
        expires_in_ms: TTL_MS,
        used: false,
    }
}

fn node_facts() -> dfs_proto::NodeFacts {
    dfs_proto::NodeFacts {
        version: "0.19.0".into(),
        started: WallTime(1),
        finished: WallTime(2),
        machine: dfs_proto::MachineFacts::default(),
        links: vec![(NodeId(2), dfs_proto::Reach::SmallMtu(576))],
        no_quorum: None,
        encryption: Default::default(),
        extensions: Default::default(),
    }
}

pub(crate) fn responses() -> Vec<ClientResponse> {
    let node = NodeAddress {
        node: NodeId(2),
        address: "127.0.0.1:7400".into(),
    };
    let lock = LockInfo {
        holder: USER,
        fence: 1,
        remaining_ms: TTL_MS,
        held: Held::Range(ByteRange::ALL, RangeMode::Shared),
    };
    let key = KeyInfo::new("ann", &access_key());
    let secret = SecretKey::new("0a");
    let page = change_page();
    let leader = Some(node.clone());
    let dir = DirTag {
        id: FileId::ROOT,
        version: DirVersion(3),
    };
    vec![
        ClientResponse::Delegation(DelegationResponse::Renewed(TreeValidator([7; 16]))),
        ClientResponse::Failed(Reason::Watch(WatchEnd::Trimmed).at(path("/d"))),
        ClientResponse::Replicas(vec![node.clone()]),
        ClientResponse::Watch(WatchResponse::Changes { page, leader }),
        ClientResponse::Watch(WatchResponse::Elsewhere(vec![node])),
        ClientResponse::List {
            dir,
            entries: Vec::new(),
            more: false,
            time: WallTime(9),
            position: Some((GroupId::FIRST, position())),
            validator: Some(dir),
        },
        ClientResponse::Locks(vec![None, Some(lock)]),
        ClientResponse::Lock(LockResponse::List(LockPage {
            leases: vec![(path("/f"), Vec::new())],
            ..LockPage::default()
        })),
        ClientResponse::Lock(LockResponse::Blocked(Reason::NoSuchLease)),
        ClientResponse::Lock(LockResponse::Location(Some(FileLocation::Renamed(path(
            "/g",
        ))))),
        ClientResponse::Account(AccountResponse::KeyCreated(Box::new(key), secret)),
        ClientResponse::Admin(AdminResponse::RateLimits(vec![(USER, rate_limits())])),
        ClientResponse::Admin(AdminResponse::Tokens(vec![token_info()])),
        ClientResponse::Admin(AdminResponse::Diagnosis(Box::new(node_facts()))),
        ClientResponse::Admin(AdminResponse::Control(dfs_proto::ControlResponse::Impact(
            Box::default(),
        ))),
    ]
}

pub(crate) fn delegation_requests() -> Vec<ClientRequest> {
    let holder = HolderId([6; 16]);
    vec![ClientRequest::Delegation(DelegationRequest::Acquire {
        path: path("/d"),
        id: LEASE,
        holder,
        mode: DelegationMode::Write,
    })]
}
