//! The operations on objects.

use super::values::{ETAG, S3_CHECKSUM, extents, xattrs};
use super::{golden, golden_variants};
use crate::testing::path;
use dfs_core::types::{
    ChunkHash, ErasedVersions, Extensions, ImportedFrom, Precondition, Timestamp, UploadId,
    VersionId,
};
use dfs_proto::{Data, ObjectOp, ObjectStep, Op, PutObject, VersionStep};

pub fn op() -> Op {
    ObjectOp::new(&path("/a"), &path("/a/b"), ObjectStep::DeleteDirMarker).into()
}

#[test]
fn object_encoding_is_stable() {
    let precondition = Precondition::Supersede;
    let source = ImportedFrom {
        modified: Timestamp::new(1, 3).unwrap(),
        etag_hash: 4,
    };
    let steps = vec![
        ObjectStep::Reserve {
            upload: UploadId([1; 16]),
            precondition,
        },
        ObjectStep::Put(PutObject {
            precondition,
            data: Data {
                staged: None,
                extents: extents(),
            },
            hash: Some(ChunkHash::of(b"a")),
            xattrs: xattrs(),
            checksum: Some(S3_CHECKSUM),
            lock: super::versioning::lock(),
            imported_from: Some(source),
            acl: None,
        }),
        ObjectStep::Delete {
            precondition,
            version: Some(ETAG),
        },
        ObjectStep::PutDirMarker {
            precondition,
            xattrs: xattrs(),
            acl: None,
        },
        ObjectStep::DeleteDirMarker,
        ObjectStep::DeleteBucket,
        ObjectStep::Version(Some(VersionId::Null), VersionStep::SetLegalHold(true)),
        ObjectStep::MakeImplicit(Some(ETAG.id)),
    ];
    golden_variants("object-steps", steps);
    let mut extensions = Extensions::default();
    extensions.set(&source);
    golden("imported-from", &extensions);
    let mut extensions = Extensions::default();
    extensions.set(&ErasedVersions(vec![(2, 3), (5, 8)]));
    golden("erased-versions", &extensions);
}
