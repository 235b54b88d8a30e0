//! Tests of the order, the failures and the round trips of a walk.

use super::prefetch::PAGE_AGE_MAX;
use super::*;
use crate::testing::TestCluster;
use crate::tests::{path, put};
use crate::{Client, Excludes, GetOptions, NoProgress, PutOptions};
use dfs_core::limits::DEPTH_MAX;
use dfs_core::types::{FileId, Precondition};
use dfs_proto::Removal;
use dfs_shard::testing::{mkdir, remove};
use std::time::Duration;
use tokio::time::Instant;

const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Creates a tree in `/d/t` with these numbers of subdirectories at each level.
async fn cluster_with(fan_outs: &[usize]) -> (TestCluster, Client) {
    let cluster = TestCluster::one();
    let mut level = vec!["/d/t".to_owned()];
    cluster.state().shard.mkdir("/d/t");
    for count in fan_outs {
        let below = |dir| (0..*count).map(move |n| format!("{dir}/{n:04}"));
        level = level.iter().flat_map(below).collect();
        // In batches, because the test shard checks all its records after each request.
        for dirs in level.chunks(256) {
            let shard = &mut cluster.state().shard;
            let request = shard.request(dirs.iter().map(|dir| mkdir(dir)).collect());
            assert!(shard.send(request).iter().all(Result::is_ok));
        }
    }
    let client = cluster.client(None).await;
    cluster.set_latency(ROUND_TRIP / 2);
    cluster.counts();
    (cluster, client)
}

fn start_walk(client: &Client) -> TreeWalk {
    client.fs().walk(path("/d/t"), WalkOptions::default())
}

fn round_trips(since: Instant) -> u128 {
    since.elapsed().as_millis() / ROUND_TRIP.as_millis()
}

fn listings(cluster: &TestCluster) -> usize {
    cluster.counts().calls["List"] as usize
}

/// Finishes a walk with a pause after each page, and returns the directories that it has listed.
async fn walk(mut walk: TreeWalk, pause: Duration) -> Vec<String> {
    let mut listed = Vec::new();
    while let Some(step) = walk.try_next().await.unwrap() {
        if step != WalkStep::Page {
            continue;
        }
        walk.prefetcher.assert_bounded();
        let dir = walk.dir().to_string();
        if !listed.contains(&dir) {
            listed.push(dir);
        }
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    listed
}

/// Renders the rest of a walk: the depth and short path of each entry, with a dot if it is the
/// last, and `<` at the end of a directory.
async fn render(mut walk: TreeWalk) -> Result<String> {
    let mut words = Vec::new();
    while let Some(step) = walk.try_next().await? {
        match step {
            WalkStep::Page => {}
            WalkStep::Entry(entry) => {
                let end = if entry.is_last { "." } else { "" };
                words.push(format!("{}{}{end}", entry.depth, entry.path));
            }
            WalkStep::Leave(_) => words.push("<".into()),
            WalkStep::Failed(_) => words.push("failed".into()),
        }
    }
    Ok(words.join(" ").replace("/d/t", "").replace("/000", "/"))
}

#[tokio::test(start_paused = true)]
async fn a_walk_is_depth_first_in_name_order_and_leaves_each_directory() {
    let (cluster, client) = cluster_with(&[2, 1]).await;
    cluster
        .state()
        .shard
        .put("/d/t/0000/f", "", Precondition::Absent);
    let steps = render(start_walk(&client)).await.unwrap();
    assert_eq!(steps, "1/0 2/0/0 < 2/0/f. < 1/1. 2/1/0. < <");
    let missing = client.fs().walk(path("/d/none"), WalkOptions::default());
    assert_eq!(render(missing).await.unwrap_err().code, Code::NotFound);
}

#[tokio::test(start_paused = true)]
async fn pruned_entries_are_not_entered() {
    let (_cluster, client) = cluster_with(&[3, 1]).await;
    let mut walk = start_walk(&client);
    assert_eq!(walk.next().await, Some(WalkStep::Page));
    walk.page().pop_back();
    walk.next().await;
    walk.prune();
    assert_eq!(render(walk).await.unwrap(), "1/1. 2/1/0. < <");
}

#[tokio::test(start_paused = true)]
async fn a_walk_on_demand_sees_removed_and_replaced_directories_as_empty() {
    let (cluster, client) = cluster_with(&[3, 1]).await;
    let options = WalkOptions {
        on_demand: true,
        ..WalkOptions::default()
    };
    let mut walk = client.fs().walk(path("/d/t"), options);
    walk.next().await;
    tokio::time::sleep(2 * ROUND_TRIP).await;
    for dir in ["/d/t/0000", "/d/t/0001"] {
        cluster.state().shard.op(remove(dir, Removal::Tree));
    }
    cluster
        .state()
        .shard
        .put("/d/t/0001", "", Precondition::Absent);
    assert_eq!(render(walk).await.unwrap(), "1/0 < 1/1 < 1/2. 2/2/0. < <");
}

#[tokio::test(start_paused = true)]
async fn only_a_denied_listing_below_the_root_is_skipped() {
    let (_cluster, client) = cluster_with(&[1]).await;
    let denied = || Reason::NoReadPermission.at("/d/t");
    let mut walk = start_walk(&client);
    assert!(walk.skip_unreadable(denied()).is_err());
    while walk.ancestors.is_empty() {
        walk.next().await.unwrap();
    }
    let skipped = walk.skip_unreadable(denied()).unwrap();
    assert_eq!(skipped, Some(WalkStep::Failed(denied().into())));
    assert!(walk.skip_unreadable(Error::unavailable("down")).is_err());
}

#[tokio::test(start_paused = true)]
async fn a_walk_continues_after_a_file_that_no_path_reaches() {
    let (_cluster, client) = cluster_with(&[]).await;
    let mut walk = client
        .fs()
        .walk(path(&"/d".repeat(DEPTH_MAX)), WalkOptions::default());
    walk.current.has_more = false;
    for name in ["a", "b"] {
        let info = EntryInfo::Bare {
            id: FileId(9),
            kind: Kind::File,
        };
        walk.page().push_back((Name::parse(name).unwrap(), info));
    }
    assert_eq!(render(walk).await.unwrap(), "failed failed");
}

#[tokio::test(start_paused = true)]
async fn a_small_tree_takes_one_round_trip_for_each_level() {
    let (cluster, client) = cluster_with(&[5, 5]).await;
    let start = Instant::now();
    let dirs = walk(start_walk(&client), Duration::ZERO).await;
    assert!(dirs.is_sorted());
    assert_eq!((dirs.len(), listings(&cluster)), (31, 31));
    assert_eq!(round_trips(start), 3);
}

#[tokio::test(start_paused = true)]
async fn large_trees_are_read_ahead_within_the_bound() {
    for (fan_outs, count) in [(&[1_100][..], 1_101), (&[6, 6, 6, 6], 1_555)] {
        let (cluster, client) = cluster_with(fan_outs).await;
        let start = Instant::now();
        let dirs = walk(start_walk(&client), Duration::ZERO).await;
        assert!(dirs.is_sorted() && dirs.len() == count);
        let requests = listings(&cluster);
        let trips = round_trips(start);
        assert!(requests < count * 5 / 4 && trips < 60, "{requests} {trips}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sorted_directory_is_one_page_and_is_read_ahead_in_its_order() {
    let (cluster, client) = cluster_with(&[1_100]).await;
    let options = WalkOptions {
        sort: Some(<[_]>::reverse),
        ..WalkOptions::default()
    };
    let start = Instant::now();
    let dirs = walk(client.fs().walk(path("/d/t"), options), Duration::ZERO).await;
    assert!(dirs[1..].iter().rev().is_sorted());
    assert_eq!((dirs.len(), listings(&cluster)), (1_101, 1_102));
    assert!(round_trips(start) < 30);
}

#[tokio::test(start_paused = true)]
async fn directories_that_the_walk_leaves_out_are_not_listed() {
    let (cluster, client) = cluster_with(&[2, 2]).await;
    let options = WalkOptions {
        depth_max: Some(2),
        excludes: Excludes::parse(&["/0001".into(), "0000/0001".into()]).unwrap(),
        ..WalkOptions::default()
    };
    let steps = render(client.fs().walk(path("/d/t"), options))
        .await
        .unwrap();
    assert_eq!(steps, "1/0. 2/0/0. < <");
    tokio::time::sleep(ROUND_TRIP).await;
    assert_eq!(listings(&cluster), 2);
}

/// Invariant 1 of `Prefetcher`.
#[tokio::test(start_paused = true)]
async fn an_old_page_is_read_again() {
    let (cluster, client) = cluster_with(&[3]).await;
    let mut pages = start_walk(&client).prefetcher;
    pages.page(path("/d/t"), None).await.unwrap();
    tokio::time::sleep(PAGE_AGE_MAX + ROUND_TRIP).await;
    cluster.state().shard.op(remove("/d/t/0001", Removal::Tree));
    tokio::time::sleep(ROUND_TRIP).await;
    // The walk skips the first directory. The error of the second does not affect the third.
    let gone = pages.page(path("/d/t/0001"), None).await;
    assert_eq!(gone.unwrap_err().code, Code::NotFound);
    pages.page(path("/d/t/0002"), None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn pages_that_were_long_on_their_way_are_not_read_again() {
    let (cluster, client) = cluster_with(&[20]).await;
    // The page of an empty directory has a few dozen bytes.
    cluster.set_bandwidth(5);
    let start = Instant::now();
    walk(start_walk(&client), Duration::ZERO).await;
    assert!(start.elapsed() > 2 * PAGE_AGE_MAX);
    assert_eq!(listings(&cluster), 21);
}

#[tokio::test(start_paused = true)]
async fn a_slow_walk_reads_less_far_ahead() {
    let (cluster, client) = cluster_with(&[200]).await;
    walk(start_walk(&client), 2 * PAGE_AGE_MAX).await;
    let requests = listings(&cluster);
    assert!(requests < 3 * 200, "{requests}");
}

#[tokio::test(start_paused = true)]
async fn downloads_and_copies_of_a_tree_do_not_wait_for_each_directory() {
    let (_cluster, client) = cluster_with(&[5, 5]).await;
    let from = path("/d/t");
    let options = PutOptions::default();
    let file = put(&client, b"x", "/d/t/0004/0004/f", &options);
    file.await.unwrap();
    let local = tempfile::tempdir().unwrap();
    let get = GetOptions::default();
    let start = Instant::now();
    let got = client
        .files()
        .get_tree(from, local.path(), &get, &NoProgress)
        .await;
    assert_eq!((got.unwrap().files, round_trips(start)), (1, 5));
    let start = Instant::now();
    let copied = client
        .files()
        .copy_tree(from, path("/d/u"), &options, &NoProgress);
    assert_eq!(copied.await.unwrap().files, 1);
    assert!(round_trips(start) <= 9, "{}", round_trips(start));
}
