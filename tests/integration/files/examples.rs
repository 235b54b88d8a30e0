//! Runs the code of `examples/coordination/` against a real node. Its modules are compiled into
//! this program, so the test needs no other.

#[path = "../../../examples/coordination/counter.rs"]
mod counter;
#[path = "../../../examples/coordination/election.rs"]
#[expect(dead_code, reason = "`run` never returns")]
mod election;

use crate::files::handle::connect;
use crate::support::Node;
use dfs_client::Code;
use dfs_client::types::DfsPath;
use futures::future::join_all;

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_increments_return_every_number_once() {
    let node = Node::start();
    let client = connect(&node).await;
    let path = DfsPath::parse("/counter").unwrap();
    let counts = join_all((0..12).map(|_| counter::increment(&client, &path))).await;
    let mut counts: Vec<u64> = counts.into_iter().map(Result::unwrap).collect();
    counts.sort();
    assert_eq!(counts, Vec::from_iter(1..=12));
    assert_eq!(node.dfs(&["cat", "/counter"]).ok(), "12\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_cannot_overwrite_its_successor() {
    let node = Node::start();
    let client = connect(&node).await;
    let path = DfsPath::parse("/leader").unwrap();
    let ann = election::campaign(&client, &path, "ann").await.unwrap();
    let depose = async {
        assert!(node.dfs(&["cat", "/leader"]).ok().starts_with("ann "));
        client.locks().force_release(&path).await.unwrap();
    };
    let (bob, ()) = tokio::join!(election::campaign(&client, &path, "bob"), depose);
    let bob = bob.unwrap();
    assert!(bob.fence() > ann.fence());
    let late = election::announce(&ann, &path, "ann").await.unwrap_err();
    assert_eq!(late.code, Code::Locked, "{late}");
    let announced = node.dfs(&["cat", "/leader"]).ok();
    assert_eq!(announced, format!("bob {}\n", bob.fence()));
    assert_eq!(ann.lost().await.code, Code::Locked);
}
