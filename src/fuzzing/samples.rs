//! Well-formed values from which the targets build their seed inputs.

use bytes::Bytes;
use dfs_access::User;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{
    AccessTime, Attrs, BlobId, ChunkHash, ChunkRange, ClusterIncarnation, Content, Device, DfsPath,
    ETag, Extensions, Extent, FileId, FileInfo, FileVersion, Gid, Inode, Name, NodeId, OpSeq,
    PageId, PageRef, Pages, Policy, Precondition, QuotaChange, Replacement, SessionId, SessionSlot,
    ShardTime, Special, Timestamp, Uid, UploadId, WallTime, Xattrs,
};
use dfs_proto::{
    AttrChanges, Body, Data, Edit, EntryRef, Incarnation, Mutation, NodeInfo, NodeState, Op,
    Removal, Staged, Target, UploadRef, Write, XattrChange,
};
use dfs_shard::schema::command::{Principal, Request};

/// The user of all requests.
pub(crate) const USER: Uid = Uid(1_000);
/// The session of all requests.
pub(crate) const SESSION: SessionId = SessionId([7; 16]);
/// Length of a [`chunk`].
pub(crate) const CHUNK_BYTES: u64 = 2 * GROUP_BYTES;

pub(crate) fn path(text: &str) -> DfsPath {
    DfsPath::parse(text).expect("a valid constant path")
}

pub(crate) fn name(text: &str) -> Name {
    Name::parse(text).expect("a valid constant name")
}

pub(crate) fn time() -> Timestamp {
    WallTime(-1_250).into()
}

pub(crate) fn chunk(salt: u8) -> ChunkRange {
    ChunkRange::entire(ChunkHash([salt; 32]), CHUNK_BYTES as u32)
}

/// Returns the ETag of `/f`, the first file of the sample shard.
pub(crate) fn etag(version: u64) -> ETag {
    ETag {
        id: FileId::ROOT.next(),
        version: FileVersion(version),
        incarnation: ClusterIncarnation(0),
    }
}

pub(crate) fn xattrs() -> Xattrs {
    Xattrs([("user.a".to_owned(), Bytes::from_static(b"b"))].into())
}

/// Returns the upload of `/open` in the sample shard.
pub(crate) fn upload() -> UploadRef {
    UploadRef {
        entry: EntryRef {
            dir: Inode::ROOT,
            name: name("open"),
        },
        id: UploadId([8; 16]),
    }
}

pub(crate) fn staged_upload() -> [Op; 2] {
    [
        Op::Reserve {
            path: path("/open"),
            upload: upload().id,
            precondition: Precondition::Absent,
            posix: None,
        },
        Op::Stage {
            upload: upload(),
            offset: 0,
            extents: vec![Extent::Chunk(chunk(3))],
        },
    ]
}

pub(crate) fn write(at: &str, body: Body, precondition: Precondition) -> Op {
    Op::Write(Box::new(Write {
        target: Target::Path(path(at)),
        precondition,
        attrs: AttrChanges::default(),
        body,
        skip_if_equal: false,
        posix: None,
    }))
}

pub(crate) fn put(at: &str, text: &str, precondition: Precondition) -> Op {
    let body = Body::Replace {
        data: Bytes::copy_from_slice(text.as_bytes()).into(),
        hash: Some(ChunkHash::of(text.as_bytes())),
        checksum: None,
    };
    write(at, body, precondition)
}

pub(crate) fn data(extents: Vec<Extent>) -> Data {
    Data {
        staged: None,
        extents,
    }
}

pub(crate) fn remove(at: &str, what: Removal, purge: bool) -> Op {
    Op::Remove {
        path: path(at),
        what,
        precondition: Precondition::Any,
        purge,
        posix: None,
    }
}

/// Returns operations of each kind, on paths that exist in the sample shard.
pub(crate) fn ops() -> Vec<Op> {
    [content_ops(), namespace_ops()].concat()
}

fn content_ops() -> Vec<Op> {
    let absent = Precondition::Absent;
    let staged = Staged {
        upload: upload().id,
        size: CHUNK_BYTES,
        hole_bytes: 0,
    };
    let commit = Write {
        target: Target::Entry(upload().entry),
        precondition: absent,
        attrs: AttrChanges::mode(0o600),
        body: Body::Replace {
            data: Data {
                staged: Some(staged),
                extents: vec![Extent::Hole(9)],
            },
            hash: None,
            checksum: None,
        },
        skip_if_equal: true,
        posix: None,
    };
    let edits = vec![
        Edit::Write {
            offset: GROUP_BYTES,
            data: data(vec![Extent::Chunk(chunk(4))]),
        },
        Edit::Truncate(3 * GROUP_BYTES),
    ];
    let append = Body::Edit(vec![Edit::Append(Bytes::from_static(b"more").into())]);
    let device = Special::CharDevice(Device { major: 1, minor: 3 });
    vec![
        put("/d/new", "text", absent),
        put("/f", "over", Precondition::Matches(etag(2))),
        put("/d/h", "unseen", Precondition::Supersede),
        write("/c", append, Precondition::Any),
        write("/f", Body::Edit(edits), Precondition::Matches(etag(2))),
        write(
            "/link",
            Body::Special(Special::Symlink("../f".into())),
            absent,
        ),
        write("/null", Body::Special(device), absent),
        Op::Reserve {
            path: path("/u"),
            upload: UploadId([3; 16]),
            precondition: absent,
            posix: None,
        },
        Op::Stage {
            upload: upload(),
            offset: 0,
            extents: vec![Extent::Chunk(chunk(1))],
        },
        Op::Write(Box::new(commit)),
        Op::Abort(upload()),
    ]
}

fn namespace_ops() -> Vec<Op> {
    let rename = |from, to, replace| Op::Rename {
        from: path(from),
        to: path(to),
        replace,
        posix: None,
    };
    let attrs = AttrChanges {
        gid: Some(Gid(50)),
        mtime: Some(time()),
        atime: Some(time()),
        xattrs: Some(Box::new(XattrChange::Replace(xattrs()))),
        ..AttrChanges::mode(0o700)
    };
    let policy = Policy {
        keep_versions: Some(0),
        keep_for_ms: Some(0),
        ..Policy::default()
    };
    vec![
        Op::Mkdir {
            path: path("/d/e/f"),
            parents: true,
            attrs: attrs.clone(),
            posix: None,
        },
        Op::SetAttrs {
            path: path("/f"),
            precondition: Precondition::Is(etag(2).id),
            attrs,
            posix: None,
        },
        Op::SetDocument {
            path: path("/d"),
            kind: dfs_access::DocumentKind::Acl,
            text: Some("public-read".into()),
        },
        Op::Administer {
            path: path("/d"),
            step: Box::new(dfs_proto::AdminStep::SetCeilings {
                set: dfs_access::Ceilings::NONE,
                reset: true,
            }),
        },
        Op::SetQuota {
            path: path("/d"),
            change: QuotaChange {
                bytes: Some(Some(1 << 30)),
                entries: None,
            },
        },
        Op::SetPolicy {
            path: path("/d"),
            set: Box::new(policy),
            reset: true,
        },
        Op::Check {
            path: path("/f"),
            precondition: Precondition::Any,
            posix: None,
        },
        Op::Undelete {
            path: path("/gone"),
        },
        rename("/c", "/d/e", Replacement::Exchange),
        rename("/d/h", "/f", Replacement::Matching(etag(2))),
        rename("/f", "/d/g", Replacement::Posix),
        remove("/f", Removal::File, true),
        remove("/d", Removal::Tree, false),
    ]
}

pub(crate) fn request_of(seq: u64, ops: Vec<Op>) -> Request {
    Request {
        mutation: Mutation {
            session: SESSION,
            slot: SessionSlot(1),
            seq: OpSeq(seq),
            first_contact: ShardTime(1),
            digest: seq,
            atomic: false,
            ops,
            extensions: Extensions::default(),
        },
        user: Principal::from(User {
            uid: USER,
            gid: Gid(1_000),
            groups: vec![Gid(50)],
            admin: true,
        }),
        pinned_at: Some(ShardTime(1)),
        cross_shard: Default::default(),
    }
}

pub(crate) fn pages() -> Pages {
    Pages::One(PageRef {
        id: PageId(6),
        bytes: CHUNK_BYTES,
        hole_bytes: 0,
        extents: 1,
        chunks: 1,
    })
}

pub(crate) fn file() -> FileInfo {
    let mut extensions = Extensions::default();
    extensions.set(&AccessTime(time()));
    FileInfo {
        attrs: Attrs {
            id: FileId(5),
            uid: USER,
            gid: Gid(50),
            mode: 0o644,
            created: time(),
            ctime: Timestamp::default(),
            mtime: time(),
            xattrs: Some(BlobId(7)),
            extensions,
        },
        version: FileVersion(2),
        incarnation: ClusterIncarnation(1),
        attr_changes: 1,
        author: USER,
        rewritten: Some(time()),
        size: CHUNK_BYTES,
        content_hash: Some(ChunkHash([8; 32])),
        content: Content::Paged(pages()),
    }
}

/// Returns node 1 in the incarnation `start`.
pub(crate) fn node(start: u64) -> NodeInfo {
    NodeInfo {
        node: NodeId(1),
        address: "127.0.0.1:1".into(),
        zone: "z".into(),
        rack: "r".into(),
        incarnation: Incarnation {
            start,
            nonce: start,
        },
        version: "0".into(),
        weight: 1,
        state: NodeState::Member,
        extensions: Extensions::default(),
    }
}

/// Returns Raft messages as literal bytes, because their types are private to `raft`.
pub(crate) fn raft_messages() -> Vec<Vec<u8>> {
    let append: &[u8] = &[
        2, 9, 1, 3, 0, 2, 1, 1, 1, 2, 1, 4, 1, 2, 1, 5, 4, 2, 1, 1, b'x', 1, 2, 1, 4, 0,
    ];
    let vote: &[u8] = &[2, 9, 1, 3, 1, 2, 1, 0, 1, 2, 1, 4, 0, 0];
    let members: &[u8] = &[
        2, 0, 1, 3, 2, 7, 2, 2, 1, 2, 2, 1, 3, 3, 1, 11, 2, 12, 3, 13,
    ];
    let entry: &[u8] = &[2, 2, 2, 2, 1, 2, 2, 1, 3, 3, 1, 11, 2, 12, 3, 13];
    let read_index: &[u8] = &[2, 9, 1, 3, 7, 0];
    let index: &[u8] = &[2, 6, 2, 1, 5];
    [
        append,
        vote,
        members,
        entry,
        &[2, 3, 2, 1],
        &[2, 0, 0],
        read_index,
        index,
    ]
    .map(<[u8]>::to_vec)
    .into()
}
