//! Requests that exceed the work budget. The leader divides them, and the client does not notice.

use crate::meta::write::user_scoped_session;
use crate::tests::run;
use crate::tests::support::ops::rename;
use crate::tests::support::user::User;
use dfs_core::types::{GroupId, Precondition, SessionSlot};
use dfs_proto::{AttrChanges, Mutation, Op, XattrChange, is_deferred, was_redirected};
use dfs_shard::schema::command::Request;
use dfs_shard::testing::{mkdir, put, set_attrs};
use futures::future::join_all;

/// Returns operations that can succeed only once and in order. About 200 fit in the budget, because
/// each copies 60 KB of extended attributes.
fn costly_ops(dir: &str, pairs: usize) -> Vec<Op> {
    let change = |change| {
        let changes = AttrChanges {
            xattrs: Some(Box::new(change)),
            ..AttrChanges::default()
        };
        set_attrs(dir, changes)
    };
    let set = |name: &str, len| XattrChange::Set {
        name: name.into(),
        value: vec![0; len].into(),
    };
    let mut ops = vec![mkdir(dir), change(set("user.large", 60_000))];
    for _ in 0..pairs {
        ops.extend([set("user.a", 0), XattrChange::Remove("user.a".into())].map(change));
    }
    ops
}

#[test]
fn a_costly_request_with_renames_between_shards_is_divided() {
    run(async {
        let mut user = User::start(1).await;
        user.change(mkdir("/s")).await;
        user.split("/s").await;
        for name in ["/first", "/last"] {
            user.change(put(name, "text", Precondition::Absent)).await;
        }
        let mut ops = vec![rename("/first", "/s/first")];
        ops.extend(costly_ops("/d", 150));
        ops.push(rename("/last", "/s/last"));
        let request = user.next_request(ops);
        let results = user.mutate(&request, &[]).await.unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert_eq!(user.mutate(&request, &[]).await.unwrap(), results);
        for name in ["/first", "/last"] {
            user.open(&format!("/s{name}")).await;
            assert!(user.try_open(name).await.is_err());
        }
        user.stop();
    });
}

/// Applies only the first part of a request, as a leader does that then fails. Returns the request
/// and the number of executed operations.
async fn abandoned_request(user: &mut User) -> (Mutation, usize) {
    user.change(mkdir("/ready")).await;
    let request = user.next_request(costly_ops("/d", 100));
    let logged = Request {
        mutation: Mutation {
            session: user_scoped_session(&user.caller, request.session),
            ..request.clone()
        },
        user: user.caller.principal(),
        pinned_at: None,
        cross_shard: Default::default(),
    };
    let shard = user.process.node.replicas.shard(GroupId::FIRST).unwrap();
    let leadership = shard.proposer.leadership();
    let proposed = shard
        .proposer
        .propose(leadership, logged, 0, 0, Default::default());
    let (results, _) = proposed.await.unwrap();
    (request, results.iter().position(is_deferred).unwrap())
}

#[test]
fn a_split_between_two_parts_redirects_exactly_the_rest() {
    run(async {
        let mut user = User::start(4).await;
        let (request, executed) = abandoned_request(&mut user).await;
        user.split("/d").await;
        let results = user.mutate(&request, &[]).await.unwrap();
        assert!(results[..executed].iter().all(Result::is_ok));
        assert!(was_redirected(&results[executed..]));
        let rest = user.next_request(request.ops[executed..].to_vec());
        let results = user.mutate(&rest, &[]).await.unwrap();
        assert!(results.iter().all(Result::is_ok));
        user.stop();
    });
}

#[test]
fn a_retry_continues_a_request_that_was_abandoned_between_its_parts() {
    run(async {
        let mut user = User::start(2).await;
        let (request, _) = abandoned_request(&mut user).await;
        // Two retries overlap.
        for results in join_all([0, 1].map(|_| user.mutate(&request, &[]))).await {
            assert!(results.unwrap().iter().all(Result::is_ok));
        }
        user.stop();
    });
}

#[test]
fn requests_beyond_a_users_share_of_an_entry_are_proposed_again() {
    run(async {
        let mut user = User::start(3).await;
        user.change(mkdir("/ready")).await;
        let requests = Vec::from_iter((0..12).map(|slot| {
            let mut request = user.next_request(costly_ops(&format!("/{slot}"), 20));
            request.slot = SessionSlot(slot);
            request
        }));
        let meta = &user.process.node.meta;
        let ack = dfs_core::types::Ack::All;
        let send = |request| meta.mutate(&user.caller, GroupId::FIRST, request, &[], ack);
        for response in join_all(requests.into_iter().map(send)).await {
            let Ok(dfs_proto::ClientResponse::Mutated { results, .. }) = response else {
                panic!("{response:?}");
            };
            assert!(results.iter().all(Result::is_ok));
        }
        user.stop();
    });
}
