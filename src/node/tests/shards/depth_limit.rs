//! No request may make the tree deeper than the longest valid path.

use crate::tests::run;
use crate::tests::support::ops::rename;
use crate::tests::support::user::User;
use dfs_core::error::{Code, Reason};
use dfs_shard::testing::mkdir_all;

#[test]
fn a_rename_that_exceeds_the_depth_limit_is_rejected() {
    run(async {
        let mut ann = User::start(6).await;
        let bottom = "/d".repeat(99);
        for name in ["/a", "/b", "/c"] {
            ann.change(mkdir_all(&format!("{name}{bottom}"))).await;
        }
        let into = |from: &str, to: &str| rename(from, &format!("{to}{bottom}{from}"));
        ann.change(into("/a", "/b")).await;
        let rejected = ann.try_change(into("/b", "/c")).await.unwrap_err();
        assert_eq!(rejected.code, Code::Usage, "{rejected}");
        ann.stop();
    });
}

#[test]
fn a_shard_boundary_does_not_hide_the_depth_of_a_tree() {
    run(async {
        let mut ann = User::start(6).await;
        let deep = "/d".repeat(250);
        for dir in [&deep, "/x/1/2/3/4/5/6/7/8", "/s/y/1/2/3/4/5"] {
            ann.change(mkdir_all(dir)).await;
        }
        ann.split("/x/1").await;
        ann.split("/s").await;
        for from in ["/x", "/x/1", "/s/y"] {
            let moved = ann.try_change(rename(from, &format!("{deep}/x"))).await;
            assert_eq!(moved.unwrap_err().reason, Some(Reason::TooDeep), "{from}");
        }
        // No shard has stayed frozen.
        ann.change(rename("/x", "/d/x")).await;
        ann.stop();
    });
}
