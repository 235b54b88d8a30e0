//! The bounds on a request before it reaches the log, and requests whose client has gone.

use crate::caller::Cancellation;
use crate::tests::run;
use crate::tests::support::ops::{mutation, replace, reserve};
use crate::tests::support::user::User;
use bytes::Bytes;
use dfs_core::error::{Code, Result};
use dfs_core::limits::{
    ATOMIC_BATCH_OPS_MAX, BATCH_ITEMS_MAX, HAVE_HASHES_MAX, READ_NAMES_MAX, REQUEST_EXTENTS_MAX,
    REQUEST_LIST_BYTES_MAX, SMALL_REQUEST_BYTES_MAX,
};
use dfs_core::types::{Ack, ChunkHash, ChunkRange, Extent, GroupId, Xattrs};
use dfs_proto::{
    AdminRequest, AttrChanges, ClientRequest, ClientResponse, LockScope, Op, Proof, RequestId,
    Scope, XattrChange,
};
use dfs_shard::schema::command::Request;
use dfs_shard::testing::{mkdir, mkdir_all, path, set_attrs};

fn decoded(request: &ClientRequest) -> Result<()> {
    ClientRequest::decode(&request.encode()).map(drop)
}

fn mutate(ops: Vec<Op>, proofs: Vec<Proof>) -> ClientRequest {
    ClientRequest::Mutate {
        shard: GroupId::FIRST,
        mutation: mutation(1, ops),
        proofs,
        ack: Ack::Quorum,
    }
}

#[test]
fn a_request_that_would_expand_is_rejected_with_its_bound() {
    let holes = replace("/f", vec![Extent::Hole(1); REQUEST_EXTENTS_MAX]);
    let names = (0..10_000).map(|number| (number.to_string(), Bytes::new()));
    let xattrs = AttrChanges {
        xattrs: Some(Box::new(XattrChange::Replace(Xattrs(names.collect())))),
        ..AttrChanges::default()
    };
    let repeated = |op, count| mutate(vec![op; count], Vec::new());
    let plan = AdminRequest::Plan(vec![0; SMALL_REQUEST_BYTES_MAX]);
    for (request, bound) in [
        (repeated(holes, 16), REQUEST_LIST_BYTES_MAX),
        (
            repeated(set_attrs("/f", xattrs), 10),
            REQUEST_LIST_BYTES_MAX,
        ),
        (
            repeated(Op::Skip, ATOMIC_BATCH_OPS_MAX + 1),
            ATOMIC_BATCH_OPS_MAX,
        ),
        (ClientRequest::Admin(plan), SMALL_REQUEST_BYTES_MAX),
    ] {
        let error = decoded(&request).unwrap_err();
        assert_eq!(error.code, Code::Usage);
        assert!(error.message.contains(&bound.to_string()), "{error}");
    }
}

#[test]
fn the_largest_valid_requests_are_decoded() {
    run(async {
        let user = User::start(1).await;
        let range = ChunkRange::entire(ChunkHash::of(b"a"), 1);
        let signer = user.process.node.cluster.signer(user.caller.uid);
        let proof: Proof = signer.sign(range).unwrap();
        let mut ops = vec![mkdir("/d"); ATOMIC_BATCH_OPS_MAX];
        ops[0] = replace("/f", vec![Extent::Chunk(range); REQUEST_EXTENTS_MAX]);
        let batch = mutate(ops, vec![proof; REQUEST_EXTENTS_MAX]);
        let long = path(&"/a-long-name".repeat(100));
        let paths = vec![long.clone(); BATCH_ITEMS_MAX];
        for request in [
            batch,
            ClientRequest::Known(vec![range.chunk; HAVE_HASHES_MAX]),
            ClientRequest::Confirm {
                proofs: vec![proof; HAVE_HASHES_MAX],
                ack: Ack::All,
            },
            ClientRequest::Resolve {
                files: vec![(long.clone(), None); BATCH_ITEMS_MAX],
                as_owner: false,
            },
            ClientRequest::Locks {
                paths: vec![(long, LockScope::Name); BATCH_ITEMS_MAX],
            },
            ClientRequest::OpStatus {
                requests: Vec::new(),
                scope: Scope::Paths(paths.clone()),
            },
            ClientRequest::StatMany { paths },
        ] {
            decoded(&request).unwrap();
        }
        user.stop();
    });
}

#[test]
fn a_read_of_many_deep_paths_serves_the_first_ones() {
    run(async {
        let user = User::start(2).await;
        let deep = path(&"/d".repeat(128));
        for request in [
            ClientRequest::StatMany {
                paths: vec![deep.clone(); 200],
            },
            ClientRequest::Resolve {
                files: vec![(deep.clone(), None); 200],
                as_owner: false,
            },
            ClientRequest::Locks {
                paths: vec![(deep, LockScope::Name); 200],
            },
        ] {
            let served = match user.call(request).await.unwrap() {
                ClientResponse::StatMany(all) if all.len() == 200 => {
                    let codes = all.into_iter().map(|result| result.unwrap_err().code);
                    codes.filter(|code| *code != Code::Busy).count()
                }
                ClientResponse::Resolved(first) => first.len(),
                ClientResponse::Locks(first) => first.len(),
                other => panic!("{other:?}"),
            };
            assert_eq!(served, READ_NAMES_MAX / 128);
        }
        user.stop();
    });
}

#[test]
fn deep_uploads_are_listed_in_shorter_pages() {
    run(async {
        let mut user = User::start(3).await;
        let dir = "/d".repeat(100);
        user.change(mkdir_all(&dir)).await;
        for number in 0..100 {
            user.change(reserve(number, &format!("{dir}/{number}")))
                .await;
        }
        let mut pages = Vec::new();
        let mut from = None;
        while pages.is_empty() || from.is_some() {
            let meta = &user.process.node.meta;
            let page = meta.list_unfinished(&user.caller, GroupId::FIRST, path("/"), from);
            let page = page.await.unwrap();
            pages.push(page.uploads.len());
            from = page.next;
        }
        assert!(pages.len() > 1);
        assert_eq!(pages.iter().sum::<usize>(), 100);
        user.stop();
    });
}

#[test]
fn a_lookup_does_not_multiply_a_large_reply() {
    run(async {
        let mut user = User::start(4).await;
        let request = user.next_request(vec![mkdir("/d"); 100]);
        user.mutate(&request, &[]).await.unwrap();
        let lookup = |count| ClientRequest::OpStatus {
            requests: vec![RequestId::from(&request); count],
            scope: Scope::Paths(vec![path("/d")]),
        };
        user.call(lookup(2)).await.unwrap();
        let error = user.call(lookup(BATCH_ITEMS_MAX)).await.unwrap_err();
        assert!(error.message.contains("32768 operations"), "{error}");
        user.stop();
    });
}

#[test]
fn a_change_that_is_cancelled_in_the_queue_is_not_proposed() {
    run(async {
        let mut user = User::start(5).await;
        let shard = user.process.shard();
        let request = Request {
            mutation: user.next_request(vec![mkdir("/d")]),
            user: user.caller.principal(),
            pinned_at: None,
            cross_shard: Default::default(),
        };
        let cancellation = Cancellation::armed();
        let proposer = &shard.proposer;
        let proposing =
            proposer.propose(proposer.leadership(), request, 100, 0, cancellation.clone());
        let (result, ()) = futures::join!(proposing, async { cancellation.cancel() });
        assert!(!result.unwrap_err().may_have_happened);
        // It fails if the name is taken.
        user.change(mkdir("/d")).await;
        user.stop();
    });
}
