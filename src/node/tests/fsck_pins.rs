//! Counting the copies of a chunk does not pin it.

use crate::tests::support::script_client::{Client, send};
use crate::tests::{CHUNK_BYTES, INLINE_BYTES, TestProcess, run};
use dfs_core::types::{ChunkHash, DfsPath, Precondition};
use dfs_env::sim::SimDisk;
use dfs_proto::ChunkCheck;
use dfs_shard::testing::put;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Fsck queries every referenced chunk. If that pinned them, a nightly run would retain a day's
/// garbage.
#[test]
fn fsck_does_not_pin_the_chunks_that_it_counts() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(52)).await.unwrap();
        let text = "x".repeat(2 * INLINE_BYTES);
        let hash = ChunkHash::of(&text.as_bytes()[..CHUNK_BYTES]);
        let request = Client::default().request(3, &[put("/f", &text, Precondition::Absent)]);
        let done = send(&process, &request).await.unwrap();
        assert!(done[0].is_ok(), "{done:?}");
        tokio::time::sleep(2 * MINUTE).await;
        let pins = &process.node.chunks.pins();
        let clock = &process.node.env.clock;
        let is_old = || pins.is_old(&hash.into(), clock.now(), MINUTE);
        assert!(is_old());
        let report = process
            .node
            .status
            .fsck(DfsPath::root(), false)
            .await
            .unwrap();
        assert_eq!(report.problems, Vec::<String>::new());
        assert!(is_old(), "fsck must not pin the chunk");
        // A node that is about to delete its own copy does pin it.
        let pinned = process
            .node
            .chunks
            .confirm_locally(vec![hash.into()], ChunkCheck::Present)
            .await;
        assert_eq!(pinned.unwrap(), [Some(CHUNK_BYTES as u64)]);
        assert!(!is_old());
        process.assert_no_failures();
        process.stop();
    });
}
