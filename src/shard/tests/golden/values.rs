//! The value types that records and operations contain.

use super::{golden, golden_variants};
use bytes::Bytes;
use dfs_core::types::{
    AccessTime, Attrs, BlobId, ChangedRanges, ChunkHash, ChunkId, ChunkRange, ClusterIncarnation,
    Compression, Content, Device, DirOrigin, ETag, Extensions, Extent, FileId, FileInfo,
    FileVersion, Gid, Kind, MultipartUpload, Name, OverwriteRule, PageId, PageRef, Pages, Policy,
    Redundancy, RewriteInfo, S3Checksum, Special, Timestamp, Uid, UploadId, Xattrs,
};
use dfs_proto::AllowLowerTolerance;

pub const ETAG: ETag = ETag {
    id: FileId(1),
    version: FileVersion(2),
    incarnation: ClusterIncarnation(3),
};
pub const S3_CHECKSUM: S3Checksum = S3Checksum {
    md5: [5; 16],
    parts: 6,
};
pub const CHUNK: ChunkId = ChunkId {
    hash: ChunkHash([0xcc; 32]),
    redundancy: Redundancy { data: 1, parity: 2 },
};
pub const PAGE: PageRef = PageRef {
    id: PageId(1),
    bytes: 2,
    hole_bytes: 3,
    extents: 4,
    chunks: 5,
};
pub const POLICY: Policy = Policy {
    versioning: None,
    ceilings: dfs_core::types::Ceilings::NONE,
    keep_versions: Some(1),
    keep_for_ms: Some(2),
    versions_max: Some(3),
    trash_ms: Some(4),
    chunk_bytes: Some(5),
    inline_bytes: Some(6),
    upload_ttl_ms: Some(7),
    overwrite: Some(OverwriteRule::Conditional),
    redundancy: Some(CHUNK.redundancy),
    coding: dfs_core::types::Coding {
        bytes_min: Some(8),
        after_ms: Some(9),
    },
    compression: Some(Compression::Zstd),
};

pub fn name(text: &str) -> Name {
    Name::parse(text).unwrap()
}

pub fn time(seconds: i64) -> Timestamp {
    Timestamp::new(seconds, 999).unwrap()
}

pub fn extensions() -> Extensions {
    let mut fields = Extensions::default();
    fields.set(&AccessTime(time(-1)));
    fields
}

pub fn xattrs() -> Xattrs {
    Xattrs([("user.a".into(), Bytes::from("value"))].into())
}

pub fn extents() -> Vec<Extent> {
    let range = ChunkRange {
        chunk: CHUNK,
        chunk_len: 3,
        offset: 4,
        len: 5,
    };
    vec![
        Extent::Hole(1),
        Extent::Chunk(range),
        Extent::Inline("text".into()),
    ]
}

pub fn attrs() -> Attrs {
    Attrs {
        id: FileId(1),
        uid: Uid(2),
        gid: Gid(3),
        mode: 0o644,
        created: time(4),
        ctime: time(5),
        mtime: time(-6),
        xattrs: Some(BlobId(7)),
        extensions: extensions(),
    }
}

pub fn file() -> FileInfo {
    FileInfo {
        attrs: attrs(),
        version: FileVersion(1),
        incarnation: ClusterIncarnation(2),
        attr_changes: 3,
        author: Uid(4),
        rewritten: Some(time(5)),
        size: 6,
        content_hash: Some(ChunkHash([7; 32])),
        content: Content::Inline(BlobId(8)),
    }
}

#[test]
fn attribute_encoding_is_stable() {
    let ctime = attrs().created;
    let mtime = attrs().created;
    golden(
        "attrs",
        &[
            attrs(),
            Attrs {
                ctime,
                mtime,
                ..attrs()
            },
        ],
    );
    golden("xattrs", &xattrs());
    use Kind::{BlockDevice, CharDevice, DeleteMarker, Dir, Fifo, File, Socket, Symlink};
    golden_variants(
        "kinds",
        vec![
            File,
            Dir,
            Symlink,
            Fifo,
            Socket,
            CharDevice,
            BlockDevice,
            DeleteMarker,
        ],
    );
    golden_variants(
        "dir-origins",
        vec![DirOrigin::Plain, DirOrigin::Implicit, DirOrigin::Marker],
    );
}

#[test]
fn extension_tags_are_stable() {
    let mut fields = extensions();
    fields.set(&S3_CHECKSUM);
    fields.set(&MultipartUpload(UploadId([7; 16])));
    fields.set(&ChangedRanges(vec![(8, 9)]));
    fields.set(&RewriteInfo {
        original: ETAG,
        by_admin: true,
        compression: Compression::Zstd,
    });
    fields.set(&AllowLowerTolerance);
    golden("extensions", &fields);
}

#[test]
fn policy_encoding_is_stable() {
    golden("policy", &POLICY);
    golden_variants(
        "overwrite-rules",
        vec![OverwriteRule::Supersede, OverwriteRule::Conditional],
    );
    golden_variants("compressions", vec![Compression::Off, Compression::Zstd]);
}

#[test]
fn content_encoding_is_stable() {
    golden_variants("extents", extents());
    let index = Pages::Index {
        id: BlobId(1),
        hole_bytes: 2,
        chunks: 3,
    };
    golden_variants("pages", vec![Pages::One(PAGE), index]);
    let device = Device { major: 1, minor: 2 };
    let specials = vec![
        Special::Symlink("target".into()),
        Special::Fifo,
        Special::Socket,
        Special::CharDevice(device),
        Special::BlockDevice(device),
    ];
    golden_variants("specials", specials);
    let contents = vec![
        Content::Empty,
        Content::Inline(BlobId(1)),
        Content::Paged(index),
        Content::Special(Special::Fifo),
        Content::DeleteMarker,
    ];
    golden_variants("contents", contents);
}
