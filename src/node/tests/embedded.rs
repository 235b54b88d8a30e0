//! Embedded content: sent inside its request, and stored inline or as chunks.

use crate::chunk::write::ReplicateOptions;
use crate::tests::support::ops::{embedded, purge, rename, reserve, write};
use crate::tests::support::peers::{FastPeer, add_peers};
use crate::tests::support::user::User;
use crate::tests::{CHUNK_BYTES, INLINE_BYTES, TestProcess, run, sample};
use bytes::Bytes;
use dfs_core::error::{Code, Reason};
use dfs_core::limits::REQUEST_EXTENTS_MAX;
use dfs_core::types::{ChunkHash, Content, Extent, GroupId, Policy, Precondition};
use dfs_env::sim::SimDisk;
use dfs_proto::{Body, Data, Edit, Effect, Op};
use dfs_shard::testing::{mkdir, path};
use std::sync::Arc;
use std::time::Duration;

fn set_sizes(at: &str, inline_bytes: u64, chunk_bytes: u64) -> Op {
    Op::SetPolicy {
        path: path(at),
        set: Box::new(Policy {
            inline_bytes: Some(inline_bytes),
            chunk_bytes: Some(chunk_bytes),
            ..Policy::default()
        }),
        reset: false,
    }
}

fn append(at: &str, data: Bytes) -> Op {
    write(
        at,
        Precondition::Any,
        Body::Edit(vec![Edit::Append(data.into())]),
    )
}

#[test]
fn content_over_the_inline_limit_is_cut_into_chunks() {
    run(async {
        let mut ann = User::start(1).await;
        for (len, chunks) in [
            (INLINE_BYTES, 0),
            (INLINE_BYTES + 1, 2),
            (3 * CHUNK_BYTES, 3),
        ] {
            let at = format!("/{len}");
            let data = sample(len as u64, len);
            ann.change(embedded(&at, &data)).await;
            let opened = ann.open(&at).await;
            assert_eq!(opened.file.chunks(), chunks, "{len} bytes");
            assert_eq!(opened.file.hash(), Some(ChunkHash::of(&data)));
            assert_eq!(ann.bytes_of(&opened.first).await.unwrap(), data);
        }
        ann.stop();
    });
}

#[test]
fn an_append_becomes_a_chunk_once_the_file_outgrows_the_inline_limit() {
    run(async {
        let mut ann = User::start(1).await;
        let data = sample(1, INLINE_BYTES + 1);
        ann.change(append("/f", data.slice(..100))).await;
        ann.change(append("/f", data.slice(100..INLINE_BYTES)))
            .await;
        assert!(matches!(
            ann.open("/f").await.file.content,
            Content::Inline(_)
        ));
        ann.change(append("/f", data.slice(INLINE_BYTES..))).await;
        let opened = ann.open("/f").await;
        assert_eq!(opened.file.chunks(), 1);
        assert_eq!(ann.bytes_of(&opened.first).await.unwrap(), data);
        ann.stop();
    });
}

#[test]
fn the_inline_limit_of_a_path_changes_at_once_with_a_policy_a_rename_or_a_removal() {
    run(async {
        let mut ann = User::start(1).await;
        let changes = [
            (vec![mkdir("/a"), mkdir("/a/d")], 0),
            (vec![set_sizes("/a", 0, 8_192)], 1),
            (vec![rename("/a", "/b"), mkdir("/a"), mkdir("/a/d")], 0),
            (vec![rename("/a", "/c"), rename("/b", "/a")], 1),
            (vec![set_sizes("/a/d", 4_096, 8_192)], 0),
            (vec![purge("/a/d"), mkdir("/a/d")], 1),
        ];
        for (step, (ops, chunks)) in changes.into_iter().enumerate() {
            for op in ops {
                ann.change(op).await;
            }
            for name in ["first", "second"] {
                let at = format!("/a/d/{step}-{name}");
                ann.change(embedded(&at, &sample(1, 1_000))).await;
                assert_eq!(ann.open(&at).await.file.chunks(), chunks, "{at}");
            }
        }
        ann.stop();
    });
}

#[test]
fn the_inline_limit_changes_at_once_in_a_child_shard() {
    run(async {
        let mut ann = User::start(1).await;
        for dir in ["/a", "/a/child"] {
            ann.change(mkdir(dir)).await;
        }
        ann.split("/a/child").await;
        for (inline_bytes, chunks) in [(4_096, 0), (0, 1), (2_048, 0), (500, 1)] {
            ann.change(set_sizes("/a", inline_bytes, 8_192)).await;
            for name in ["child/a", "child/b"] {
                let at = format!("/a/{name}{inline_bytes}");
                ann.change(embedded(&at, &sample(1, 1_000))).await;
                assert_eq!(ann.open(&at).await.file.chunks(), chunks, "{at}");
            }
        }
        ann.stop();
    });
}

#[test]
fn a_retry_gets_its_first_result_even_if_it_is_cut_differently() {
    run(async {
        let mut ann = User::start(1).await;
        let mut request = ann.next_request(vec![embedded("/f", &sample(1, 1_000))]);
        request.slot.0 += 1;
        let first = ann.mutate(&request, &[]).await.unwrap();
        ann.change(set_sizes("/", 0, 8_192)).await;
        assert_eq!(ann.mutate(&request, &[]).await.unwrap(), first);
        assert!(first[0].is_ok(), "{first:?}");
        ann.stop();
    });
}

#[test]
fn a_node_without_the_first_shard_follows_the_policy_of_the_root_directory() {
    run(async {
        let mut ann = User::start(1).await;
        ann.change(mkdir("/a")).await;
        ann.split("/a").await;
        ann.change(set_sizes("/", 100, 8_192)).await;
        // The child has applied the change once it serves requests again.
        ann.change(mkdir("/a/b")).await;
        let first = ann.process.shard().raft.status().replica;
        let replicas = &ann.process.node.replicas;
        replicas.remove(GroupId::FIRST, first).await.unwrap();
        assert!(replicas.local_shard(GroupId::FIRST).is_none());
        for (at, len, chunks) in [("/a/b/0", 100, 0), ("/a/b/1", 101, 1), ("/a/b/2", 8_193, 2)] {
            let effect = ann.change(embedded(at, &sample(1, len))).await.effect;
            let size = len as u64;
            let new_version = true;
            assert_eq!(
                effect,
                Effect::Written {
                    size,
                    chunks,
                    new_version
                }
            );
        }
        let effect = ann.change(reserve(1, "/a/large")).await.effect;
        assert!(
            matches!(
                effect,
                Effect::Reserved {
                    chunk_bytes: 8_192,
                    ..
                }
            ),
            "{effect:?}"
        );
        ann.stop();
    });
}

#[test]
fn content_with_a_wrong_hash_creates_no_file() {
    run(async {
        let mut ann = User::start(1).await;
        ann.change(set_sizes("/", 100, CHUNK_BYTES as u64)).await;
        for len in [100, 101, CHUNK_BYTES + 1] {
            let body = Body::Replace {
                data: sample(1, len).into(),
                hash: Some(ChunkHash::of(b"other")),
                checksum: None,
            };
            let rejected = ann
                .try_change(write("/f", Precondition::Absent, body))
                .await;
            assert!(
                rejected.unwrap_err().is(Reason::HashMismatch),
                "{len} bytes"
            );
        }
        assert_eq!(ann.try_open("/f").await.unwrap_err().code, Code::NotFound);
        ann.stop();
    });
}

/// No replica could decode the log entry.
#[test]
fn a_request_with_too_many_extents_after_cutting_is_not_proposed() {
    run(async {
        let mut ann = User::start(1).await;
        let mut extents = vec![Extent::Hole(1); REQUEST_EXTENTS_MAX - 1];
        extents.push(Extent::Inline(sample(1, 2 * CHUNK_BYTES)));
        let data = Data {
            staged: None,
            extents,
        };
        let op = write(
            "/f",
            Precondition::Absent,
            Body::Replace {
                data,
                hash: None,
                checksum: None,
            },
        );
        let rejected = ann.try_change(op).await.unwrap_err();
        assert_eq!(rejected.code, Code::Usage, "{rejected}");
        assert!(!rejected.may_have_happened);
        ann.change(mkdir("/d")).await;
        ann.stop();
    });
}

/// Runs in real time, because the peers do.
#[tokio::test]
async fn a_slow_or_full_leader_disk_does_not_block_embedded_writes() {
    let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
    let others = add_peers(&process, Arc::new(FastPeer)).await;
    process
        .handles
        .disk
        .set_sync_latency(Duration::from_secs(60));
    for (salt, is_full) in [(1, false), (2, true)] {
        process.node.storage.set_low_on_space(is_full);
        let data = sample(salt, INLINE_BYTES + 1);
        let placed = process.node.chunks.replicate(
            ChunkHash::of(&data).into(),
            data,
            ReplicateOptions::default(),
        );
        let placed = tokio::time::timeout(Duration::from_secs(5), placed).await;
        assert_eq!(placed, Ok(Ok(())), "full: {is_full}");
    }
    drop(others);
    process.stop();
}
