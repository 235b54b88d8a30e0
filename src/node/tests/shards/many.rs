//! What keeps many shards cheap: quiescence, and one GC query for all of them.

use crate::tests::support::ops::embedded;
use crate::tests::support::user::{User, eventually};
use crate::tests::{CHUNK_BYTES, run, sample};
use dfs_core::types::{ChunkHash, GroupId};
use dfs_shard::testing::mkdir;

#[test]
fn a_quiesced_shard_is_reported_again_once_it_changes() {
    run(async {
        let mut user = User::start(1).await;
        user.change(mkdir("/a")).await;
        let shard = user.split("/a").await;
        let node = user.process.node.clone();
        for entries in 1..3 {
            // Only the root group stays awake.
            eventually(30, async || node.replicas.awake().len() == 1).await;
            user.change(mkdir(&format!("/a/{entries}"))).await;
            eventually(5, async || {
                node.cluster.location(shard).unwrap().entries == entries
            })
            .await;
        }
        let count = || user.process.root().read(|view| dfs_root::shard_count(view));
        eventually(30, async || count() == Ok(Some(1))).await;
        user.stop();
    });
}

#[test]
fn one_gc_query_passes_a_barrier_in_each_shard() {
    run(async {
        let mut user = User::start(2).await;
        let content = sample(1, 2 * CHUNK_BYTES);
        user.change(mkdir("/a")).await;
        let child = user.split("/a").await;
        user.change(embedded("/a/f", &content)).await;
        let node = user.process.node.clone();
        eventually(30, async || node.replicas.awake().len() == 1).await;
        let last =
            || [GroupId::FIRST, child].map(|it| node.replicas.raft(it).unwrap().status().last);
        let before = last();
        let shards = vec![GroupId::FIRST, child, GroupId(99)];
        let chunks = vec![
            ChunkHash::of(&content[..CHUNK_BYTES]).into(),
            ChunkHash::of(b"").into(),
        ];
        let found = node.repair.check_led_shards(shards, chunks).await;
        assert_eq!(found.referenced, [true, false]);
        assert_eq!(
            found.responded,
            [(GroupId::FIRST, vec![child]), (child, Vec::new())]
        );
        assert_eq!(last(), before.map(|index| index + 1));
        user.stop();
    });
}
