//! What a shard stores for mounts.

use super::golden;
use super::values::{ETAG, time};
use crate::testing::hard_link;
use dfs_core::types::{ClusterIncarnation, Extensions, FileId, FileVersion, Generation, Gid, Uid};
use dfs_proto::{Effect, Op, PosixAttrs, PosixOptions};

const GENERATION: Generation = Generation {
    version: FileVersion(7),
    incarnation: ClusterIncarnation(8),
};

pub fn op() -> Op {
    hard_link("/a", "/b").posix(PosixOptions {
        dir: Some(FileId(1)),
        to_dir: Some(FileId(2)),
        entry: Some(FileId(3)),
        to_entry: Some(FileId(4)),
        keeps_generation: true,
        discards: Some(ETAG),
        touch: false,
        is_command: true,
        permissions: Some((0o640, dfs_core::types::Uid(5), dfs_core::types::Gid(6))),
    })
}

pub fn attrs() -> Effect {
    Effect::Attrs(PosixAttrs {
        ctime: time(1),
        mtime: time(2),
        uid: Uid(3),
        gid: Gid(4),
        mode: 5,
        size: 6,
        generation: GENERATION,
    })
}

#[test]
fn generation_encoding_is_stable() {
    let mut extensions = Extensions::default();
    extensions.set(&GENERATION);
    golden("generation", &extensions);
}
