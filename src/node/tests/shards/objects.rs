//! Buckets and hidden directories that have shards in them. The bucket is `/b`.

use crate::tests::support::user::{User, eventually};
use crate::tests::{bob, run};
use bytes::Bytes;
use dfs_core::error::{Code, Reason};
use dfs_core::types::Precondition::{self, Absent, Any, Supersede};
use dfs_core::types::{DirOrigin, Replacement, Xattrs};
use dfs_proto::ObjectStep::{DeleteBucket, DeleteDirMarker};
use dfs_proto::{AttrChanges, NewLock, ObjectOp, ObjectStep, Op, PutObject, Removal};
use dfs_shard::read::{self, LookupResult};
use dfs_shard::testing::{mkdir, path, remove, rename, set_attrs, undelete};

fn on_key(at: &str, step: ObjectStep) -> Op {
    ObjectOp::new(&path("/b"), &path(at), step).into()
}

fn put(at: &str) -> Op {
    let object = PutObject {
        precondition: Supersede,
        data: Bytes::from("text").into(),
        hash: None,
        xattrs: Xattrs::default(),
        checksum: None,
        lock: NewLock::default(),
        imported_from: None,
        acl: None,
    };
    on_key(at, ObjectStep::Put(object))
}

fn delete(at: &str) -> Op {
    let precondition = Any;
    let version = None;
    on_key(
        at,
        ObjectStep::Delete {
            precondition,
            version,
        },
    )
}

fn rename_object(from: &str, to: &str, source: Precondition) -> Op {
    let bucket_depth = 1;
    let target = Absent;
    rename(
        from,
        to,
        Replacement::Object {
            bucket_depth,
            source,
            target,
        },
    )
}

/// Starts a node with the object `/b/d/e/g/f`, and splits off these directories.
async fn start(seed: u64, shards: &[&str]) -> User {
    let mut user = User::start(seed).await;
    user.change(mkdir("/b")).await;
    user.change(put("/b/d/e/g/f")).await;
    for root in shards {
        user.split(root).await;
    }
    user
}

async fn rejection(user: &mut User, op: Op) -> Option<Reason> {
    user.try_change(op).await.unwrap_err().reason
}

#[test]
fn a_directory_is_replaced_only_if_its_shards_hold_no_keys() {
    run(async {
        for shards in [
            &["/b/d", "/b/d/e/g"][..],
            &["/b/d/e", "/b/d/e/g"],
            &["/b", "/b/d/e/g"],
        ] {
            let mut user = start(1, shards).await;
            user.change(put("/b/source")).await;
            for op in [put("/b/d"), rename_object("/b/source", "/b/d", Any)] {
                assert_eq!(rejection(&mut user, op).await, Some(Reason::IsDir));
            }
            user.change(delete("/b/d/e/g/f")).await;
            let marker = ObjectStep::PutDirMarker {
                precondition: Absent,
                xattrs: Xattrs::default(),
                acl: None,
            };
            user.change(on_key("/b/d/e/g", marker)).await;
            assert_eq!(rejection(&mut user, put("/b/d")).await, Some(Reason::IsDir));
            user.change(on_key("/b/d/e/g", DeleteDirMarker)).await;
            user.change(put("/b/d")).await;
            assert_eq!(user.open("/b/d").await.file.size, 4);
            user.stop();
        }
    });
}

#[test]
fn a_bucket_is_deleted_only_if_its_shards_hold_no_keys() {
    run(async {
        for shards in [&["/b", "/b/d/e"], &["/b/d", "/b/d/e/g"]] {
            let mut user = start(2, shards).await;
            let not_empty = Some(Reason::NotEmpty { entries: 1 });
            assert_eq!(
                rejection(&mut user, on_key("/b", DeleteBucket)).await,
                not_empty
            );
            user.change(delete("/b/d/e/g/f")).await;

            user.change(set_attrs("/", AttrChanges::mode(0o1777))).await;
            let ann = std::mem::replace(&mut user.caller, bob());
            let denied = rejection(&mut user, on_key("/b", DeleteBucket)).await;
            assert_eq!(denied, Some(Reason::StickyDir));
            user.caller = ann;

            user.change(on_key("/b", DeleteBucket)).await;
            let gone = Some(Reason::NoSuchAncestor { depth: 1 });
            assert_eq!(rejection(&mut user, put("/b/f")).await, gone);
            user.stop();
        }
    });
}

#[test]
fn a_request_that_removes_a_tree_and_puts_its_name_ends() {
    run(async {
        let mut user = start(3, &["/b/d/e"]).await;
        let request = user.next_request(vec![remove("/b/d", Removal::Tree), put("/b/d")]);
        let results = user.mutate(&request, &[]).await.unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        user.stop();
    });
}

#[test]
fn a_request_cannot_move_a_shard_and_then_replace_it_with_an_object() {
    run(async {
        let mut user = start(7, &["/b/d"]).await;
        user.change(put("/b/source")).await;
        for first in [rename("/b/d", "/b/x", Replacement::Never), undelete("/b/x")] {
            for second in [put("/b/x"), rename_object("/b/source", "/b/x", Any)] {
                let request = user.next_request(vec![first.clone(), second]);
                let error = user.mutate(&request, &[]).await.unwrap_err();
                assert_eq!(error.code, Code::Usage);
            }
        }
        user.stop();
    });
}

#[test]
fn an_object_is_renamed_between_shards_if_its_condition_holds() {
    run(async {
        let mut user = start(4, &["/b/d/e"]).await;
        let old = user.open("/b/d/e/g/f").await.file.etag();
        let current = user.change(put("/b/d/e/g/f")).await.etag;
        let moved = |etag| rename_object("/b/d/e/g/f", "/b/x/y/f", Precondition::Matches(etag));
        let mismatch = Some(Reason::VersionMismatch { current });
        assert_eq!(rejection(&mut user, moved(old)).await, mismatch);
        let directory = rename_object("/b/d/e/g", "/b/x", Any);
        assert_eq!(
            rejection(&mut user, directory).await,
            Some(Reason::NoSuchEntry)
        );
        user.change(moved(current)).await;
        assert_eq!(user.open("/b/x/y/f").await.file.etag(), current);
        user.stop();
    });
}

#[test]
fn maintenance_prunes_implicit_directories_but_not_a_renamed_shard() {
    run(async {
        let mut user = start(5, &["/b/d"]).await;
        user.change(rename_object("/b/d/e/g/f", "/b/f", Any)).await;
        user.change(rename("/b/d", "/moved", Replacement::Never))
            .await;
        let shard = user.shard_of(&path("/moved"));
        let shard = user.process.node.replicas.shard(shard).unwrap();
        let is_pruned = async || {
            let found = read::lookup(&shard.machine.view().unwrap(), &path("/moved"));
            matches!(found, Ok(LookupResult::Dir { record, .. })
                if record.stats.entries == 0 && record.origin == DirOrigin::Plain)
        };
        eventually(200, is_pruned).await;
        user.stop();
    });
}

/// The first attempt may be what has filled the disk, and its sender must learn that it was applied.
#[test]
fn a_full_leader_gives_a_retry_its_cached_reply() {
    run(async {
        let mut user = start(6, &[]).await;
        let request = user.next_request(vec![put("/b/f")]);
        let first = user.mutate(&request, &[]).await.unwrap();
        user.process.node.storage.set_low_on_space(true);
        assert_eq!(user.mutate(&request, &[]).await, Ok(first));
        user.process.node.storage.set_low_on_space(true);
        let rejected = user.try_change(put("/b/g")).await.unwrap_err();
        assert_eq!(rejected.code, Code::NoSpace);
        user.stop();
    });
}
