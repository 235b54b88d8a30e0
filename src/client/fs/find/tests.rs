//! Tests of positions in both sources of a search: shards and listings.

use super::*;
use crate::testing::TestCluster;
use dfs_core::types::Precondition::Absent;
use dfs_proto::{Filter, FindPosition};
use dfs_shard::testing::path;

#[tokio::test(start_paused = true)]
async fn shards_and_listings_give_the_same_result_from_any_position() {
    let all = ["a", "a/0", "a/b", "a/b/x", "a/c", "a.x", "b"];
    for sends_find in [false, true] {
        let cluster = TestCluster::one();
        for dir in ["/t", "/t/a", "/t/a/b"] {
            cluster.state().shard.mkdir(dir);
        }
        for file in ["/t/a/0", "/t/a/b/x", "/t/a/c", "/t/a.x", "/t/b"] {
            cluster.state().shard.put(file, "", Absent);
        }
        let client = cluster.client(None).await;
        let position = |text| FindPosition::parse(text).unwrap();
        for from in all.into_iter().chain(["", "\u{1}", "a/0/z", "a/a/z", "z"]) {
            let request = FindRequest {
                from: position(from),
                limit: 2,
                ..FindRequest::new(path("/t"), Filter::default())
            };
            let level = ReadLevel::Linearizable;
            let mut search = client.fs().find(request, level).unwrap();
            if !sends_find {
                let listings = ListingSearch::new(&client, &search.request, level, &search.matcher);
                search.source = Source::Listings(listings.into());
            }
            let mut found = Vec::new();
            while let Some(step) = search.try_next().await.unwrap() {
                if let FindStep::Match(at, _) = step {
                    found.push(at.as_str().replace("/t/", ""));
                }
            }
            let expected = all.into_iter().filter(|at| position(at) >= position(from));
            assert_eq!(found, Vec::from_iter(expected), "{sends_find} {from}");
            assert_eq!(search.scanned(), found.len() as u64);
        }
        assert_eq!(cluster.counts().calls.contains_key("Find"), sends_find);
    }
}
