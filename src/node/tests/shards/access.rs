//! Permissions that a leader checks before it proposes a request. Ann is an administrator.

use crate::tests::support::ops::{rename, reserve};
use crate::tests::support::user::User;
use crate::tests::{bob, run};
use dfs_core::error::Reason;
use dfs_core::types::Replacement;
use dfs_proto::{AttrChanges, Op, Removal};
use dfs_shard::testing::{self, mkdir, mkdir_all, remove, set_attrs};

fn chmod(at: &str, mode: u16) -> Op {
    set_attrs(at, AttrChanges::mode(mode))
}

/// Returns bob, after ann has created these directories and shards.
async fn start(seed: u64, dirs: &[(&str, u16)], shards: &[&str]) -> User {
    let mut user = User::start(seed).await;
    for (dir, mode) in dirs {
        user.change(mkdir_all(dir)).await;
        user.change(chmod(dir, *mode)).await;
        if dir.ends_with("/big") {
            // A directory with an upload moves only as a shard, like a large one.
            user.change(reserve(1, &format!("{dir}/f"))).await;
        }
    }
    for root in shards {
        user.split(root).await;
    }
    user.caller = bob();
    user
}

/// Runs an atomic batch, and returns why it failed.
async fn failure(user: &mut User, ops: Vec<Op>) -> Option<Reason> {
    let mut request = user.next_request(ops);
    request.atomic = true;
    match user.mutate(&request, &[]).await {
        Ok(results) => {
            let mut reasons = results.iter().filter_map(|it| Some(it.err()?.reason));
            reasons.find(|reason| *reason != Reason::NotExecuted)
        }
        Err(error) => Some(error.reason.unwrap_or_else(|| panic!("{error}"))),
    }
}

#[test]
fn a_rename_that_is_denied_splits_nothing_off() {
    run(async {
        let dirs = [
            ("/mine", 0o777),
            ("/open", 0o777),
            ("/open/big", 0o777),
            ("/closed/big", 0o777),
            ("/private", 0o700),
            ("/private/big", 0o777),
            ("/shut", 0o755),
        ];
        let mut bob = start(1, &dirs, &["/mine", "/shut"]).await;
        let first = || mkdir("/mine/new");
        let unchanged = AttrChanges::default;
        let exchange = testing::rename("/mine/own", "/private/big", Replacement::Exchange);
        let no_write = Reason::NoParentWritePermission;
        let no_search = Reason::NoSearchPermission { depth: 1 };
        bob.change(mkdir("/mine/own")).await;
        for (ops, reason) in [
            // The source is the coordinator, or a participant.
            (vec![rename("/closed/big", "/mine/big")], no_write),
            (vec![first(), rename("/closed/big", "/mine/big")], no_write),
            // The target denies.
            (vec![rename("/open/big", "/shut/big")], no_write),
            // An earlier operation might have changed the verdict.
            (
                vec![
                    set_attrs("/", unchanged()),
                    rename("/private/big", "/mine/big"),
                ],
                no_search,
            ),
            (vec![first(), exchange], no_search),
        ] {
            assert_eq!(
                failure(&mut bob, ops.clone()).await,
                Some(reason),
                "{ops:?}"
            );
            assert_eq!(bob.process.node.replicas.shards().len(), 3, "{ops:?}");
        }
        assert_eq!(
            failure(&mut bob, vec![rename("/open/big", "/mine/big")]).await,
            None
        );
        assert_eq!(bob.process.node.replicas.shards().len(), 4);
        bob.stop();
    });
}

#[test]
fn a_sticky_directory_protects_the_root_of_a_shard() {
    run(async {
        let dirs = [("/t", 0o777), ("/t/s", 0o1777), ("/t/s/ann/d", 0o755)];
        let mut bob = start(2, &dirs, &["/t/s/ann"]).await;
        // The shard would keep its path, in a directory of bob.
        let swap = vec![
            rename("/t/s", "/t/old"),
            mkdir("/t/s"),
            rename("/t/old/ann", "/t/s/ann"),
        ];
        for ops in [swap, vec![remove("/t/s/ann", Removal::EmptyDir)]] {
            assert_eq!(failure(&mut bob, ops).await, Some(Reason::StickyDir));
        }
        bob.stop();
    });
}
