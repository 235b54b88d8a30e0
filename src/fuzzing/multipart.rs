//! Well-formed operations and messages of multipart uploads, as seeds of several targets.

use crate::samples::{USER, chunk, data, path, time};
use dfs_core::types::{Extent, Precondition, UploadId, Xattrs};
use dfs_proto::{
    ClientRequest, ClientResponse, Completion, MultipartInfo, MultipartOp, MultipartQuery,
    MultipartResponse, MultipartStep, NewLock, Op, PartDigests, PartInfo, PartsPage, UploadsPage,
};

const ID: UploadId = UploadId([8; 16]);
const KEY: &str = "/d/parts";

fn op(step: MultipartStep) -> Op {
    let path = path(KEY);
    let upload = ID;
    Op::Multipart(Box::new(MultipartOp { path, upload, step }))
}

/// Returns the operations that give the sample shard its multipart upload.
pub(crate) fn sample_upload() -> [Op; 2] {
    let create = MultipartStep::Create {
        bucket_depth: 1,
        xattrs: Xattrs::default(),
    };
    let put = MultipartStep::PutPart {
        number: 1,
        data: data(vec![Extent::Chunk(chunk(3))]),
        digests: PartDigests::default(),
    };
    [op(create), op(put)]
}

pub(crate) fn ops() -> Vec<Op> {
    let reservation = UploadId([9; 16]);
    let completion = Completion {
        parts: vec![(1, [0; 16])],
        md5: [1; 16],
        precondition: Precondition::Supersede,
        xattrs: Xattrs::default(),
        acl: None,
    };
    let complete = MultipartStep::Complete(completion, NewLock::default());
    let reserve = MultipartStep::ReservePart { reservation };
    let later = [reserve, complete, MultipartStep::Abort].map(op);
    sample_upload().into_iter().chain(later).collect()
}

pub(crate) fn requests() -> Vec<ClientRequest> {
    let parts = MultipartQuery::Parts {
        path: path(KEY),
        upload: ID,
        after: 0,
        limit: 9,
    };
    let dir = path("/d");
    let from = Some(vec![8, 0].into());
    let queries = [parts, MultipartQuery::Uploads { dir, from }];
    queries.map(ClientRequest::Multipart).into()
}

pub(crate) fn responses() -> Vec<ClientResponse> {
    let parts = MultipartResponse::Parts(PartsPage {
        user: USER,
        xattrs: Xattrs::default(),
        parts: vec![PartInfo {
            number: 1,
            size: 2,
            digests: PartDigests::default(),
            modified: time(),
        }],
        more: true,
    });
    let uploads = MultipartResponse::Uploads(UploadsPage {
        uploads: vec![MultipartInfo {
            path: path(KEY),
            id: ID,
            user: USER,
            created: time(),
        }],
        next: None,
        child_shards: vec![path("/d/e")],
    });
    [parts, uploads].map(ClientResponse::Multipart).into()
}
