//! No request may make the tree deeper than the longest valid path.

use crate::tests::run;
use crate::tests::support::ops::rename;
use crate::tests::support::user::User;
use dfs_core::error::Code;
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
