//! Short forms of the requests and operations that the tests send.

use bytes::Bytes;
use dfs_core::types::{
    ChunkHash, ChunkRange, Extent, OpSeq, Precondition, Replacement, SessionId, SessionSlot,
    ShardTime, UploadId,
};
use dfs_proto::{Body, Data, Mutation, Op, Removal, Target, Write};
use dfs_shard::testing::path;

/// Returns a request in the first slot of the one session that all tests use.
pub fn mutation(seq: u64, ops: Vec<Op>) -> Mutation {
    Mutation {
        session: SessionId([7; 16]),
        slot: SessionSlot(0),
        seq: OpSeq(seq),
        first_contact: ShardTime(0),
        digest: seq,
        atomic: false,
        ops,
        extensions: Default::default(),
    }
}

/// Returns an extent for each of these chunks.
pub fn extents_of(chunks: &[Bytes]) -> Vec<Extent> {
    let entire = |bytes: &Bytes| ChunkRange::entire(ChunkHash::of(bytes), bytes.len() as u32);
    chunks.iter().map(entire).map(Extent::Chunk).collect()
}

pub fn write(at: &str, precondition: Precondition, body: Body) -> Op {
    Op::Write(Box::new(Write {
        target: Target::Path(path(at)),
        precondition,
        attrs: Default::default(),
        body,
        skip_if_equal: false,
        posix: None,
    }))
}

/// Creates or replaces a file with these extents.
pub fn replace(at: &str, extents: Vec<Extent>) -> Op {
    let data = Data {
        staged: None,
        extents,
    };
    write(
        at,
        Precondition::Supersede,
        Body::Replace {
            data,
            hash: None,
            checksum: None,
        },
    )
}

/// Creates or replaces a file with embedded content.
pub fn embedded(at: &str, content: &Bytes) -> Op {
    let data = content.clone().into();
    let hash = Some(ChunkHash::of(content));
    write(
        at,
        Precondition::Supersede,
        Body::Replace {
            data,
            hash,
            checksum: None,
        },
    )
}

pub fn reserve(upload: u8, at: &str) -> Op {
    Op::Reserve {
        path: path(at),
        upload: UploadId([upload; 16]),
        precondition: Precondition::Any,
        posix: None,
    }
}

pub fn rename(from: &str, to: &str) -> Op {
    Op::Rename {
        from: path(from),
        to: path(to),
        replace: Replacement::Never,
        posix: None,
    }
}

/// Erases a file or a tree, without keeping it in the trash.
pub fn purge(at: &str) -> Op {
    Op::Remove {
        path: path(at),
        what: Removal::Tree,
        precondition: Precondition::Any,
        purge: true,
        posix: None,
    }
}
