//! The operations and rows of multipart uploads.

use super::values::{extents, name, time, xattrs};
use super::{golden, golden_variants};
use crate::schema::multipart::{MultipartKeys, PartDetails, UploadDetails};
use crate::testing::path;
use dfs_core::types::{Extensions, Inode, Precondition, UploadId};
use dfs_proto::{Completion, Data, MultipartOp, MultipartStep, PartDigests};

fn digests() -> PartDigests {
    PartDigests {
        md5: [3; 16],
        checksum: vec![4, 5].into(),
    }
}

#[test]
fn multipart_operation_encoding_is_stable() {
    let completion = Completion {
        parts: vec![(1, [6; 16])],
        md5: [7; 16],
        precondition: Precondition::Supersede,
        xattrs: xattrs(),
        acl: None,
    };
    let steps = vec![
        MultipartStep::Create {
            bucket_depth: 2,
            xattrs: xattrs(),
        },
        MultipartStep::ReservePart {
            reservation: UploadId([2; 16]),
        },
        MultipartStep::PutPart {
            number: 300,
            data: Data {
                staged: None,
                extents: extents(),
            },
            digests: digests(),
        },
        MultipartStep::Complete(completion, super::versioning::lock()),
        MultipartStep::Abort,
    ];
    golden_variants("multipart-steps", steps);
    let op = MultipartOp {
        path: path("/a"),
        upload: UploadId([1; 16]),
        step: MultipartStep::Abort,
    };
    golden("multipart-op", &op);
}

#[test]
fn multipart_row_encoding_is_stable() {
    let mut fields = Extensions::default();
    fields.set(&UploadDetails {
        created: time(1),
        xattrs: xattrs(),
    });
    fields.set(&PartDetails {
        modified: time(2),
        digests: digests(),
    });
    let keys = MultipartKeys::new(Inode(1), &name("n"), UploadId([2; 16]));
    golden("multipart-rows", &(keys.part(300), keys.upload(), fields));
}
